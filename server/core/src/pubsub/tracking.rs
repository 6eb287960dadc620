//! CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO.

use base::limits::{TRACKING_PREFIX_BYTES_MAX, TRACKING_PREFIXES_MAX};
use engine::args::Args;
use engine::command::parse::integer;
use engine::error::{CommandError, CommandResult, SYNTAX, c_text};
use engine::keyspace::Shards;

use super::Pubsub;
use crate::clients::Clients;
use crate::connection::Connection;
use crate::connection::listener::{Mode, ObserverState, Tracking, client_at};
use crate::connection::subscriptions::Name;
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

    fn set_tracking(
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

#[derive(Default)]
struct Options<'a> {
    redirect: Option<u64>,
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    no_loop: bool,
    prefixes: Vec<&'a [u8]>,
}

/// The new options, which are `None` for OFF, and the id after REDIRECT.
fn parse_tracking(
    args: Args<'_>,
    old: Option<&Tracking>,
) -> Result<(Option<Tracking>, Option<u64>), CommandError> {
    let (mut options, mut remaining_args) = (Options::default(), args.iter_from(3));
    while let Some(option) = remaining_args.next() {
        match option.to_ascii_lowercase().as_slice() {
            b"bcast" => options.broadcast = true,
            b"optin" => options.opt_in = true,
            b"optout" => options.opt_out = true,
            b"noloop" => options.no_loop = true,
            b"prefix" => options.prefixes.push(remaining_args.next().ok_or(SYNTAX)?),
            b"redirect" => {
                let id = integer(remaining_args.next().ok_or(SYNTAX)?)?;
                if options.redirect.replace(id as u64).is_some() {
                    let error = "ERR A client can only redirect to a single other client";
                    return Err(CommandError::new(error));
                }
            }
            _ => return Err(SYNTAX),
        }
    }
    if !args.is(2, "on") {
        return args.is(2, "off").then_some((None, None)).ok_or(SYNTAX);
    }
    let mode = options.mode(old.map(|old| old.mode)).map_err(CommandError::new)?;
    let mut prefixes = old.map(|old| old.prefixes.clone()).unwrap_or_default();
    check_prefixes(&prefixes, &options.prefixes)?;
    if options.broadcast && options.prefixes.is_empty() {
        options.prefixes.push(b"");
    }
    prefixes.extend(options.prefixes.into_iter().map(Name::from));
    prefixes.sort();
    prefixes.dedup();
    let tracking = Tracking { mode, no_loop: options.no_loop, redirect: None, prefixes };
    Ok((Some(tracking), options.redirect))
}

impl Options<'_> {
    fn mode(&self, old: Option<Mode>) -> Result<Mode, &'static str> {
        if !self.broadcast && !self.prefixes.is_empty() {
            return Err("ERR PREFIX option requires BCAST mode to be enabled");
        }
        if old.is_some_and(|old| (old == Mode::Broadcast) != self.broadcast) {
            return Err("ERR You can't switch BCAST mode on/off before disabling tracking for \
                        this client, and then re-enabling it with a different mode.");
        }
        match (self.opt_in, self.opt_out) {
            (false, false) if self.broadcast => Ok(Mode::Broadcast),
            _ if self.broadcast => Err("ERR OPTIN and OPTOUT are not compatible with BCAST"),
            (false, false) => Ok(Mode::Default),
            (true, true) => Err("ERR You can't specify both OPTIN mode and OPTOUT mode"),
            (true, false) if old != Some(Mode::OptOut) => Ok(Mode::OptIn),
            (false, true) if old != Some(Mode::OptIn) => Ok(Mode::OptOut),
            _ => Err("ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this \
                      client, and then re-enabling it with a different mode."),
        }
    }
}

fn check_prefixes(old: &[Name], new: &[&[u8]]) -> CommandResult {
    let old = || old.iter().map(|prefix| (&**prefix, "an existing"));
    let given = |first| new[first..].iter().map(|prefix| (*prefix, "another provided"));
    let bytes: usize = old().chain(given(0)).map(|(prefix, _)| prefix.len()).sum();
    let count = old().len() + new.len();
    if count > TRACKING_PREFIXES_MAX || bytes > TRACKING_PREFIX_BYTES_MAX {
        return Err(CommandError::from_text(format!(
            "ERR a client has at most {TRACKING_PREFIXES_MAX} prefixes of \
             {TRACKING_PREFIX_BYTES_MAX} bytes together, and this one would have {count} of {bytes}"
        )));
    }
    for (index, prefix) in new.iter().enumerate() {
        let mut others = old().chain(given(index + 1));
        let overlap =
            others.find(|(other, _)| other.starts_with(prefix) || prefix.starts_with(other));
        if let Some((other, kind)) = overlap {
            let middle = format!("' overlaps with {kind} prefix '");
            let end = b"'. Prefixes for a single client must not overlap.";
            let parts = [b"ERR Prefix '", c_text(prefix), middle.as_bytes(), c_text(other), end];
            return Err(CommandError::from_text(parts.concat()));
        }
    }
    Ok(())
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
