//! FUNCTION and its subcommands.

use std::collections::{BTreeMap, BTreeSet};

use base::acl::password::Hash;
use engine::args::Args;
use engine::command::glob::matches;
use engine::command::table::unknown_or_arity;
use engine::error::{CommandError, CommandResult};
use engine::rdb_file::libraries;
use engine::reply::Reply;
use engine::system::library::Library;
use engine::system::{Bytes, Edit};

use super::Scripts;
use super::source::error_with_detail;
use super::top_level::{TopLevelHost, check, split_head};
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse};

/// How existing libraries are treated.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RestorePolicy {
    Append,
    Replace,
    Flush,
}

impl Scripts {
    /// Returns the edits of the system keyspace. The reply is valid only if they are applied.
    ///
    /// Cluster clients send a change to each master, and the ports of a node's cores share their
    /// libraries. So a change that `may_repeat` is no error if it is already applied.
    pub(crate) fn function_command(
        &mut self,
        context: &Context,
        fan_outs: &mut FanOuts,
        (name, may_repeat): (&str, bool),
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<Vec<Edit>, CommandError> {
        self.follow(context);
        match name {
            "load" => return self.load(context, args, may_repeat, reply),
            "restore" => return self.restore(context, args, may_repeat).inspect(|_| reply.ok()),
            "flush" => return self.flush(context, args).inspect(|_| reply.ok()),
            "delete" => {
                return self.delete(context, args.at(2), may_repeat).inspect(|_| reply.ok());
            }
            "list" => self.list(args, reply)?,
            "dump" => reply.bulk(&libraries::dump(context.system.records())),
            "kill" => fan_outs.ask(CoreRequest::KillScripts, ReplyKind::KillScripts),
            _ => fan_outs.ask(CoreRequest::RunningFunction, ReplyKind::FunctionStats),
        }
        Ok(Vec::new())
    }

    /// FUNCTION STATS names the call that has run longest.
    pub(crate) fn write_stats(&self, reply: &mut Reply<'_>, responses: &[CoreResponse]) {
        let running = responses.iter().filter_map(|answer| match answer {
            CoreResponse::Function(running) => Some(running),
            _ => None,
        });
        reply.map(2);
        reply.bulk(b"running_script");
        match running.max_by_key(|running| running.duration_ms) {
            None => reply.null(),
            Some(running) => {
                reply.map(3);
                [b"name", &running.name[..], b"command"].iter().for_each(|field| reply.bulk(field));
                reply.array(running.command.as_args().len());
                running.command.as_args().iter_from(0).for_each(|field| reply.bulk(field));
                reply.bulk(b"duration_ms");
                reply.integer(running.duration_ms as i64);
            }
        }
        reply.bulk(b"engines");
        reply.map(1);
        reply.bulk(b"LUA");
        reply.map(2);
        reply.bulk(b"libraries_count");
        reply.count(self.libraries.records.len());
        reply.bulk(b"functions_count");
        reply.count(self.libraries.function_count());
    }

    fn load(
        &mut self,
        context: &Context,
        args: Args<'_>,
        may_repeat: bool,
        reply: &mut Reply<'_>,
    ) -> Result<Vec<Edit>, CommandError> {
        let last = args.len() - 1;
        if let Some(index) = (2..last).find(|index| !args.is(*index, "replace")) {
            return Err(error_with_detail("Unknown option given: ", args.at(index)));
        }
        let (name, _) = split_head(args.at(last))?;
        let is_repeated = may_repeat && self.has_source(args.at(last));
        if last == 2 && !is_repeated && self.libraries.records.contains_key(&name) {
            return Err(already_exists_error("Library ", &[b"'", &name[..], b"'"].concat()));
        }
        reply.bulk(&name);
        self.plan_library_edits(context, [args.at(last)], RestorePolicy::Replace)
    }

    fn restore(
        &mut self,
        context: &Context,
        args: Args<'_>,
        may_repeat: bool,
    ) -> Result<Vec<Edit>, CommandError> {
        let policy = match args.len() {
            3 => RestorePolicy::Append,
            4 if args.is(3, "append") => RestorePolicy::Append,
            4 if args.is(3, "replace") => RestorePolicy::Replace,
            4 if args.is(3, "flush") => RestorePolicy::Flush,
            4 => {
                return Err(CommandError::new(
                    "ERR Wrong restore policy given, value should be either FLUSH, APPEND or \
                     REPLACE.",
                ));
            }
            _ => return Err(unknown_or_arity(args)),
        };
        let mut sources = libraries::sources(args.at(2))?;
        if may_repeat && policy == RestorePolicy::Append {
            sources.retain(|source| !self.has_source(source));
        }
        self.plan_library_edits(context, sources.iter().map(|source| &source[..]), policy)
    }

    /// Only the node's record of recent changes tells a repetition from an unknown library.
    fn delete(
        &self,
        context: &Context,
        name: &[u8],
        may_repeat: bool,
    ) -> Result<Vec<Edit>, CommandError> {
        let (totals, digest) = (&context.shared.totals, Hash::of(&[b"library ", name].concat()));
        if !self.libraries.records.contains_key(name) {
            check(may_repeat && totals.has_user_change(digest), "ERR Library not found")?;
            return Ok(Vec::new());
        }
        if may_repeat {
            totals.record_user_change(digest);
        }
        Ok(vec![(name.into(), None)])
    }

    /// Whether a library with exactly this source is loaded.
    fn has_source(&self, source: &[u8]) -> bool {
        let record =
            split_head(source).ok().and_then(|(name, _)| self.libraries.records.get(&name));
        record.and_then(|record| Library::decode(record)).is_some_and(|it| it.source == source)
    }

    fn flush(&mut self, context: &Context, args: Args<'_>) -> Result<Vec<Edit>, CommandError> {
        match args.len() {
            4.. => Err(unknown_or_arity(args)),
            3 if !args.is(2, "sync") && !args.is(2, "async") => {
                Err(CommandError::new("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"))
            }
            _ => self.plan_library_edits(context, [], RestorePolicy::Flush),
        }
    }

    /// Runs each library's top-level code to get its functions, and checks all names.
    fn plan_library_edits<'a>(
        &mut self,
        context: &Context,
        sources: impl IntoIterator<Item = &'a [u8]>,
        policy: RestorePolicy,
    ) -> Result<Vec<Edit>, CommandError> {
        let mut host = TopLevelHost::new(context, &mut self.log);
        let (mut edits, mut declared) = (BTreeMap::<Bytes, Option<Bytes>>::new(), Vec::new());
        for source in sources {
            let (name, _) = split_head(source)?;
            if edits.contains_key(&name)
                || policy == RestorePolicy::Append && self.libraries.records.contains_key(&name)
            {
                return Err(already_exists_error("Library ", &name));
            }
            let sandbox = self.sandbox.get_or_insert_default();
            let (functions, loaded): (Vec<_>, Vec<_>) =
                host.run(sandbox, source)?.into_iter().unzip();
            for function in loaded {
                sandbox.unload(function);
            }
            check(!functions.is_empty(), "ERR No functions registered")?;
            let library = Library { source, functions };
            edits.insert(name, Some(library.encode().into()));
            declared.extend(library.functions.into_iter().map(|function| function.name));
        }
        for name in self.libraries.records.keys().filter(|_| policy == RestorePolicy::Flush) {
            edits.entry(name.clone()).or_default();
        }
        let mut seen = BTreeSet::new();
        for name in declared {
            let conflicts =
                self.libraries.get(&name).is_some_and(|old| !edits.contains_key(&old.library));
            if conflicts || !seen.insert(name.to_ascii_lowercase()) {
                return Err(already_exists_error("Function ", &name));
            }
        }
        Ok(edits.into_iter().collect())
    }

    fn list(&self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        let mut options = args.iter_from(2);
        let mut with_code = false;
        let mut pattern = None;
        while let Some(option) = options.next() {
            if !with_code && option.eq_ignore_ascii_case(b"withcode") {
                with_code = true;
            } else if pattern.is_none() && option.eq_ignore_ascii_case(b"libraryname") {
                pattern = options.next().map(<[u8]>::to_ascii_lowercase);
                check(pattern.is_some(), "ERR library name argument was not given")?;
            } else {
                return Err(error_with_detail("Unknown argument ", option));
            }
        }
        let matches_pattern =
            |name: &[u8]| pattern.as_ref().is_none_or(|it| matches(it, &name.to_ascii_lowercase()));
        let listed: Vec<_> =
            (self.libraries.records.iter().filter(|(name, _)| matches_pattern(name)))
                .filter_map(|(name, record)| Some((name, Library::decode(record)?)))
                .collect();
        reply.array(listed.len());
        listed.iter().for_each(|(name, library)| write_library(reply, name, library, with_code));
        Ok(())
    }
}

fn write_library(reply: &mut Reply<'_>, name: &[u8], library: &Library<'_>, with_code: bool) {
    reply.map(3 + usize::from(with_code));
    [b"library_name", name, b"engine", b"LUA", b"functions"]
        .iter()
        .for_each(|field| reply.bulk(field));
    reply.array(library.functions.len());
    for function in &library.functions {
        reply.map(3);
        [b"name", &function.name[..], b"description"].iter().for_each(|field| reply.bulk(field));
        reply.bulk_or_null(function.description.as_deref());
        reply.bulk(b"flags");
        reply.set(function.flag_names().count());
        function.flag_names().for_each(|name| reply.simple(name));
    }
    if with_code {
        reply.bulk(b"library_code");
        reply.bulk(library.source);
    }
}

fn already_exists_error(kind: &str, name: &[u8]) -> CommandError {
    error_with_detail(kind, &[name, b" already exists"].concat())
}
