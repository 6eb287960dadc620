//! SCRIPT and its subcommands.

use engine::args::Args;
use engine::command::spec::CommandSpec;
use engine::error::{CommandError, CommandResult};
use replication::group::NodeId;

use super::source::parse_sha;
use super::{NO_SCRIPT, Scripts};
use crate::connection::Connection;
use crate::context::Context;
use crate::crossing::inquiries::{Inquiries, Purpose};
use crate::mesh::question::Question;
use crate::mesh::scripts::{ScriptNews, Source};

impl Scripts {
    pub fn command(
        &mut self,
        context: &mut Context,
        inquiries: &mut Inquiries,
        connection: &mut Connection,
        name: &str,
        args: Args<'_>,
    ) {
        if let Err(CommandError(text)) =
            self.try_command(context, inquiries, connection, name, args)
        {
            connection.reply(|reply| reply.error(text));
        }
    }

    /// A follower caches the scripts that it proxies: the leader may fail before sharing them.
    pub fn note_passed_on(
        &mut self,
        context: &mut Context,
        leader: Option<NodeId>,
        spec: &CommandSpec,
        args: Args<'_>,
    ) {
        let source = leader.map_or(Source::Client, Source::Node);
        let news = match spec.name {
            "eval" | "eval_ro" if self.find(spec, args).is_none() => {
                self.compile(args.at(1)).ok().map(|it| self.loaded(context, it, false, source))
            }
            name => self.change_of(context, (name, source), args).ok().flatten(),
        };
        match news {
            // The leader orders the flush among the loads of other nodes.
            Some(ScriptNews::Flushed { .. }) => {
                self.tell(context, ScriptNews::Flushed { stamp: None })
            }
            Some(news) => self.tell(context, news),
            None => {}
        }
    }

    /// The change that a subcommand makes to the cache.
    fn change_of(
        &self,
        context: &Context,
        (name, source): (&str, Source),
        args: Args<'_>,
    ) -> Result<Option<ScriptNews>, CommandError> {
        let has_mode = args.len() == 3 && (args.is(2, "sync") || args.is(2, "async"));
        match name {
            "load" => Ok(Some(self.loaded(context, self.compile(args.at(2))?, true, source))),
            "flush" if args.len() == 2 || has_mode => {
                Ok(Some(ScriptNews::Flushed { stamp: Some(self.cache.next_stamp(context.now)) }))
            }
            "flush" => Err(CommandError::new("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
            _ => Ok(None),
        }
    }

    fn try_command(
        &mut self,
        context: &mut Context,
        inquiries: &mut Inquiries,
        connection: &mut Connection,
        name: &str,
        args: Args<'_>,
    ) -> CommandResult {
        let find = |word| self.cache.get(&parse_sha(word)?);
        match (self.change_of(context, (name, Source::Client), args)?, name) {
            (Some(news), _) => {
                connection.reply(|reply| match &news {
                    ScriptNews::Cached { script, .. } => reply.bulk(&script.sha),
                    _ => reply.ok(),
                });
                // The update is sent to the other cores before the reply.
                self.tell(context, news);
            }
            (_, "kill") => inquiries.ask(Question::KillScripts, Purpose::KillScripts),
            (_, "exists") => connection.reply(|reply| {
                reply.array(args.len() - 2);
                args.iter_from(2).for_each(|word| reply.flag(find(word).is_some()));
            }),
            (_, "show") => {
                let cached = find(args.at(2)).ok_or(NO_SCRIPT)?;
                connection.reply(|reply| reply.bulk(&cached.script.source));
            }
            _ if args.is(2, "no") => connection.reply_ok(),
            _ => {
                return Err(CommandError::new(
                    "ERR There is no debugger for scripts: use redis.log",
                ));
            }
        }
        Ok(())
    }
}
