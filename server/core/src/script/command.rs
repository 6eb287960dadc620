//! SCRIPT and its subcommands.

use engine::args::Args;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::error::{CommandError, CommandResult};
use replication::group::NodeId;

use super::source::parse_sha;
use super::{NO_SCRIPT, Scripts};
use crate::connection::Connection;
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::routing::fan_out::CoreRequest;
use crate::mesh::scripts::{ScriptMessage, ScriptOrigin};

impl Scripts {
    pub fn command(
        &mut self,
        context: &mut Context,
        fan_outs: &mut FanOuts,
        connection: &mut Connection,
        name: &str,
        args: Args<'_>,
    ) {
        if let Err(CommandError(text)) = self.try_command(context, fan_outs, connection, name, args)
        {
            connection.reply(|reply| reply.error(text));
        }
    }

    /// A follower caches the scripts that it proxies: the leader may fail before sharing them.
    pub(crate) fn cache_forwarded_script(
        &mut self,
        context: &mut Context,
        leader: Option<NodeId>,
        spec: &CommandSpec,
        args: Args<'_>,
    ) {
        let source = leader.map_or(ScriptOrigin::Client, ScriptOrigin::Node);
        let has_source =
            spec.is_script() && !spec.is(Property::CallsBySha) && !spec.is(Property::CallsFunction);
        let update = match () {
            () if has_source && self.find(spec, args).is_none() => {
                self.compile(args.at(1)).ok().map(|it| self.load_update(context, it, false, source))
            }
            () => self.cache_update_for(context, spec.name, source, args).ok().flatten(),
        };
        match update {
            // No timestamp: only the leader orders the flush relative to other nodes' loads.
            Some(ScriptMessage::Flushed { .. }) => {
                self.tell(context, ScriptMessage::Flushed { stamp: None })
            }
            Some(update) => self.tell(context, update),
            None => {}
        }
    }

    /// The change that a subcommand makes to the cache.
    pub(crate) fn cache_update_for(
        &self,
        context: &Context,
        name: &str,
        source: ScriptOrigin,
        args: Args<'_>,
    ) -> Result<Option<ScriptMessage>, CommandError> {
        let has_mode = args.len() == 3 && (args.is(2, "sync") || args.is(2, "async"));
        match name {
            "load" => Ok(Some(self.load_update(context, self.compile(args.at(2))?, true, source))),
            "flush" if args.len() == 2 || has_mode => {
                Ok(Some(ScriptMessage::Flushed { stamp: Some(self.cache.next_stamp(context.now)) }))
            }
            "flush" => Err(CommandError::new("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
            _ => Ok(None),
        }
    }

    fn try_command(
        &mut self,
        context: &mut Context,
        fan_outs: &mut FanOuts,
        connection: &mut Connection,
        name: &str,
        args: Args<'_>,
    ) -> CommandResult {
        let find = |arg| self.cache.get(&parse_sha(arg)?);
        match (self.cache_update_for(context, name, ScriptOrigin::Client, args)?, name) {
            (Some(update), _) => {
                connection.reply(|reply| match &update {
                    ScriptMessage::Cached { script, .. } => reply.bulk(&script.sha),
                    _ => reply.ok(),
                });
                // The update is sent to the other cores before the reply.
                self.tell(context, update);
            }
            (_, "kill") => fan_outs.ask(CoreRequest::KillScripts, ReplyKind::KillScripts),
            (_, "exists") => connection.reply(|reply| {
                reply.array(args.len() - 2);
                args.iter_from(2).for_each(|arg| reply.flag(find(arg).is_some()));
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
