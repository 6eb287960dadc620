//! CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO.

use engine::args::Args;
use engine::error::{CommandError, CommandResult, SYNTAX};
use engine::keyspace::Shards;

use super::Pubsub;
use crate::clients::Clients;
use crate::connection::Connection;
use crate::connection::listener::{Mode, ObserverState, Tracking, client_at, parse_tracking};
use crate::connection::tunnel::words::TARGETED;
use crate::context::Context;
use crate::fan_outs::{FanOuts, PendingFanOut, ReplyKind};
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse};

impl Pubsub {
    pub(crate) fn tracking_command(
        &mut self,
        (context, shards, fan_outs): (&mut Context, &mut Shards, &mut FanOuts),
        connection: &mut Connection,
        name: &str,
        args: Args<'_>,
        in_exec: bool,
    ) {
        let state = &mut connection.listening;
        let result = match name {
            "trackinginfo" => return tracking_info(connection),
            "getredir" => {
                let id = state.redirect_id();
                return connection.reply(|reply| reply.integer(id));
            }
            "caching" => client_caching(state, args),
            _ => match parse_tracking(args, state.tracking()) {
                Ok((Some(tracking), Some(id))) => {
                    state.awaits_target = true;
                    let reply_kind = ReplyKind::Redirect { tracking, id, in_exec };
                    return fan_outs.ask(CoreRequest::RedirectTarget(id), reply_kind);
                }
                parsed => parsed.map(|(tracking, _)| {
                    self.set_tracking(context, shards, connection, tracking);
                }),
            },
        };
        connection.reply(|reply| match result {
            Ok(()) => reply.ok(),
            Err(CommandError(text)) => reply.error(text),
        });
    }

    /// Called once all cores have answered a request. Starts tracking if it was a REDIRECT lookup.
    pub(crate) fn on_fan_out_complete(
        &mut self,
        context: &mut Context,
        shards: &mut Shards,
        connection: &mut Connection,
        pending: &mut PendingFanOut,
    ) {
        let ReplyKind::Redirect { tracking, id, in_exec } = &mut pending.purpose else { return };
        connection.listening.awaits_target = false;
        let found =
            pending.responses.iter().find(|response| matches!(response, CoreResponse::Client(_)));
        let Some(CoreResponse::Client(target)) = found else { return };
        let tracking = Tracking { redirect: Some((*id, *target)), ..std::mem::take(tracking) };
        if *in_exec && context.config.cores > 1 {
            // The rest of the transaction has run meanwhile, and its reads were not tracked.
            self.pushes.invalidate(client_at(context.id, connection.id), &tracking, None);
            self.schedule_notices();
        }
        self.set_tracking(context, shards, connection, Some(tracking));
        pending.purpose = ReplyKind::Ok;
    }

    pub(crate) fn info_clients(&self) -> String {
        format!("tracking_clients:{}\r\n", self.listeners.tracker_count())
    }

    /// Takes the counts of all cores' tables.
    pub(crate) fn info_stats(&self, (keys, items): (usize, usize)) -> String {
        format!(
            "tracking_total_keys:{keys}\r\ntracking_total_items:{items}\r\n\
             tracking_total_prefixes:{}\r\n",
            self.listeners.prefix_count()
        )
    }

    pub(crate) fn set_tracking(
        &mut self,
        context: &mut Context,
        shards: &mut Shards,
        connection: &mut Connection,
        tracking: Option<Tracking>,
    ) {
        connection.listening.is_redirect_broken = false;
        self.update_observer(context, shards, connection, |listener| listener.tracking = tracking);
    }
}

pub(crate) const NO_TARGET: &str = "ERR The client ID you want redirect to does not exist";

/// Looks for the target of a redirection among this core's clients, and marks it.
pub(crate) fn find_redirect_target(
    core: u16,
    clients: &mut Clients,
    caller: Option<&mut Connection>,
    id: u64,
) -> CoreResponse {
    if let Some(client) = caller.filter(|caller| caller.client_id == id) {
        client.listening.is_target = true;
        return CoreResponse::Client(client_at(core, client.id));
    }
    let found = clients.connections.iter_mut().find(|it| it.client_id == id && !it.closing);
    let Some(target) = found else { return CoreResponse::Done };
    let conn = target.id;
    target.listening.is_target = true;
    target.listening.is_streamed = true;
    if target.is_tunnelled() && !target.is_subscribed() {
        target.replies.begin().0.extend_from_slice(TARGETED);
        clients.mark_dirty(conn);
    }
    CoreResponse::Client(client_at(core, conn))
}

fn client_caching(state: &mut ObserverState, args: Args<'_>) -> CommandResult {
    let (yes, no) = (args.is(2, "yes"), args.is(2, "no"));
    Err(CommandError::new(match state.tracking().map(|tracking| tracking.mode) {
        None => {
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN \
             or OPTOUT mode enabled"
        }
        Some(mode) if yes && mode != Mode::OptIn => {
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."
        }
        Some(mode) if no && mode != Mode::OptOut => {
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."
        }
        Some(_) if yes || no => {
            state.set_caching(true);
            return Ok(());
        }
        Some(_) => return Err(SYNTAX),
    }))
}

fn tracking_info(connection: &mut Connection) {
    let state = &connection.listening;
    let Tracking { mode, no_loop, prefixes, .. } = state.tracking().cloned().unwrap_or_default();
    let flags = [
        (state.tracking().is_some(), "on"),
        (state.tracking().is_none(), "off"),
        (mode == Mode::Broadcast, "bcast"),
        (mode == Mode::OptIn, "optin"),
        (mode == Mode::OptIn && state.is_caching_given, "caching-yes"),
        (mode == Mode::OptOut, "optout"),
        (mode == Mode::OptOut && state.is_caching_given, "caching-no"),
        (no_loop, "noloop"),
        (state.is_redirect_broken, "broken_redirect"),
    ];
    let (flags, redirect) = (flags.iter().filter(|(is_set, _)| *is_set), state.redirect_id());
    connection.reply(|reply| {
        reply.map(3);
        reply.bulk(b"flags");
        reply.set(flags.clone().count());
        flags.for_each(|(_, flag)| reply.bulk(flag.as_bytes()));
        reply.bulk(b"redirect");
        reply.integer(redirect);
        reply.bulk(b"prefixes");
        reply.array(prefixes.len());
        prefixes.iter().for_each(|prefix| reply.bulk(prefix));
    });
}
