//! CLIENT and its subcommands.

use std::net::SocketAddr;

use engine::args::Args;
use engine::number::parse_i64;
use engine::reply::Protocol;

use super::pause::client_pause;
use crate::clients::Clients;
use crate::clients::listings::Listing;
use crate::connection::filter::{ClientFilter, flags_of};
use crate::connection::session::{SessionChange, SessionFlag};
use crate::connection::subscriptions::Kind;
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, ReplyMode, Transaction};
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse, Requester};
use crate::replica::Replication;

pub(crate) fn client_command(
    context: &Context,
    replication: &Replication,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    subcommand: &str,
    args: Args<'_>,
) {
    match subcommand {
        "id" => {
            let id = connection.client_id as i64;
            connection.reply(|reply| reply.integer(id));
        }
        "getname" => {
            let name = connection.name.clone();
            let name = (!name.is_empty()).then_some(name);
            connection.reply(|reply| reply.bulk_or_null(name.as_deref()));
        }
        "setname" => {
            let result = set_name(connection, args.at(2));
            connection.reply_result(result);
        }
        "setinfo" => {
            let result = set_info(connection, args.at(2), args.at(3));
            connection.reply_result(result);
        }
        "capa" => {
            if (2..args.len()).any(|at| args.is(at, "redirect")) {
                connection.change_session(SessionChange::Flag(SessionFlag::AcceptsRedirects, true));
            }
            connection.reply_ok();
        }
        "info" => {
            let mut line = client_line(context, connection, true);
            if let Some(at) = line.rfind(" tot-net-in=").filter(|_| rejects_totals(connection)) {
                line.truncate(at);
            }
            line.push('\n');
            connection.reply(|reply| reply.verbatim(&line));
        }
        "list" => {
            match ClientFilter::of_list(context.known_to_filters(), connection.client_id, args) {
                Ok(filter) => {
                    let request = CoreRequest::Clients(filter);
                    fan_outs.ask(request, ReplyKind::ClientList);
                }
                Err(text) => connection.reply(|reply| reply.error(&text)),
            }
        }
        "pause" => client_pause(context, fan_outs, connection, args),
        "unpause" => fan_outs.ask(CoreRequest::Unpause, ReplyKind::Ok),
        "drain" if args.is(2, "on") || args.is(2, "off") => {
            super::audit::audit_admin_command(context, connection, args.iter_from(0));
            fan_outs.ask(CoreRequest::ClientDrain(args.is(2, "on")), ReplyKind::Ok);
        }
        "drain" => connection.reply(|reply| reply.error("ERR syntax error")),
        "kill" => client_kill(context, fan_outs, connection, args),
        "no-evict" => set_client_flag(connection, args, SessionFlag::NoEvict),
        "no-touch" => set_client_flag(connection, args, SessionFlag::NoTouch),
        "rollback" => set_client_flag(connection, args, SessionFlag::RollsBack),
        "reply" => client_reply(connection, args),
        "unblock" => client_unblock(fan_outs, connection, args),
        // Otherwise clients get the unknown-subcommand error, as from Redis.
        "maint_notifications"
            if replication.leadership.routes_by_slot()
                && context.config.discovery.has_move_notices =>
        {
            set_client_flag(connection, args, SessionFlag::HearsMoves)
        }
        _ => {
            let name = String::from_utf8_lossy(args.at(1));
            let text = format!("ERR unknown subcommand '{name}'. Try CLIENT HELP.");
            connection.reply(|reply| reply.error(&text));
        }
    }
}

fn set_client_flag(connection: &mut Connection, args: Args<'_>, flag: SessionFlag) {
    let on = args.is(2, "on");
    if !on && !args.is(2, "off") {
        return connection.reply(|reply| reply.error("ERR syntax error"));
    }
    connection.change_session(SessionChange::Flag(flag, on));
    connection.reply_ok();
}

fn client_reply(connection: &mut Connection, args: Args<'_>) {
    match (ReplyMode::parse(args.at(2)), connection.reply_mode) {
        (None, _) => connection.reply(|reply| reply.error("ERR syntax error")),
        // A SKIP inside a transaction applies to the command after EXEC, and ON does not undo it.
        (Some(ReplyMode::On), ReplyMode::SkipNext) => connection.reply_ok(),
        (Some(ReplyMode::On), _) => {
            connection.reply_mode = ReplyMode::On;
            connection.reply_ok();
        }
        (Some(_), ReplyMode::Off) => {}
        (Some(mode), _) => connection.reply_mode = mode,
    }
}

fn client_unblock(fan_outs: &mut FanOuts, connection: &mut Connection, args: Args<'_>) {
    let error = match args.len() {
        3 => false,
        4 if args.is(3, "timeout") => false,
        4 if args.is(3, "error") => true,
        _ => {
            return connection.reply(|reply| {
                reply.error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
            });
        }
    };
    let Some(client_id) = parse_i64(args.at(2)) else {
        return connection.reply(|reply| {
            reply.error("ERR value is not an integer or out of range");
        });
    };
    let request = CoreRequest::Unblock { client_id: client_id as u64, error };
    fan_outs.ask(request, ReplyKind::Count);
}

fn client_kill(
    context: &Context,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    args: Args<'_>,
) {
    let reply_kind = if args.len() == 3 { ReplyKind::KillOne } else { ReplyKind::Count };
    match ClientFilter::from_kill_command(context.known_to_filters(), connection, args) {
        Ok(filter) => {
            let filter = filter.for_all_nodes(connection.client_id, args);
            fan_outs.ask(CoreRequest::KillClients(filter), reply_kind)
        }
        Err(text) => connection.reply(|reply| reply.error(&text)),
    }
}

/// This core's lines of CLIENT LIST. With many clients, [`continue_listing`] produces them later.
pub(crate) fn list_clients(
    context: &Context,
    clients: &mut Clients,
    requester: Requester,
    caller: Option<&Connection>,
    filter: &ClientFilter,
) -> CoreResponse {
    let listed_caller = caller.filter(|it| filter.fits(it, context.now));
    let lines = listed_caller
        .map(|it| (it.client_id, client_line(context, it, true)))
        .into_iter()
        .collect();
    let (filter, caller) = (filter.clone(), caller.map(|it| it.id));
    let mut listing = Listing { asker: requester, filter, asking: caller, next_place: 0, lines };
    if clients.connections.len() > context.clients_per_turn() {
        clients.listings.push_back(listing);
        return CoreResponse::Later;
    }
    list_batch(context, clients, &mut listing, usize::MAX);
    CoreResponse::Clients(listing.lines)
}

/// Advances the oldest listing by one batch. Returns its answer once complete.
pub(crate) fn continue_listing(
    context: &Context,
    clients: &mut Clients,
) -> Option<(Requester, CoreResponse)> {
    let mut listing = clients.listings.pop_front()?;
    if list_batch(context, clients, &mut listing, context.clients_per_turn()) {
        clients.listings.push_front(listing);
        return None;
    }
    Some((listing.asker, CoreResponse::Clients(listing.lines)))
}

/// Lists the next batch of clients. Returns whether more remain.
fn list_batch(context: &Context, clients: &Clients, listing: &mut Listing, count: usize) -> bool {
    let (batch, has_more) = clients.connections.piece(listing.next_place, count);
    let Listing { filter, asking: caller, lines, .. } = listing;
    let matching = batch.filter(|it| Some(it.id) != *caller && filter.fits(it, context.now));
    lines.extend(matching.map(|it| (it.client_id, client_line(context, it, false))));
    listing.next_place = listing.next_place.saturating_add(count);
    has_more
}

/// One line of CLIENT LIST, with Redis's field names. `is_caller`: `c` is the requesting client.
pub(crate) fn client_line(context: &Context, c: &Connection, is_caller: bool) -> String {
    let seconds = |since_ns: u64| context.now.mono_ns.saturating_sub(since_ns) / 1_000_000_000;
    // The command in progress is not counted yet.
    let in_progress = u64::from(is_caller || !matches!(c.waiting, Waiting::Nothing));
    let mut line = LineBuilder(Vec::with_capacity(LINE_BYTES));
    line.number("id=", c.client_id).address(" addr=", c.peer).address(" laddr=", c.local);
    line.number(" fd=", c.id.index).text(" name=", &c.name);
    line.number(" age=", seconds(c.created_ns)).number(" idle=", seconds(c.last_active_ns));
    line.text(" flags=", flags_of(c)).number(" db=", c.db);
    for (name, kind) in [" sub=", " psub=", " ssub="].into_iter().zip(Kind::ALL) {
        line.number(name, c.subscription_count(kind));
    }
    line.number(" multi=", c.transaction.as_ref().map_or(-1, |it| it.commands().len() as i64));
    line.number(" watch=", c.watched.len()).number(" qbuf=", c.query.received_bytes());
    line.number(" qbuf-free=", c.query.capacity() - c.query.received_bytes());
    let queued = c.transaction.as_ref().map_or(0, Transaction::memory_bytes);
    line.number(" argv-mem=0 multi-mem=", queued);
    line.number(" rbs=0 rbp=0 obl=0 oll=0 omem=", c.replies.unsent_bytes());
    line.number(" tot-mem=", c.memory_bytes());
    line.text(" events=r cmd=", c.last_command.map_or("NULL", |spec| spec.full_name));
    line.text(" user=", &c.login.user().name).number(" redir=", c.listening.redirect_id());
    line.number(" resp=", if c.protocol == Protocol::Resp3 { 3 } else { 2 });
    line.text(" lib-name=", &c.library_name).text(" lib-ver=", &c.library_version);
    line.number(" tot-net-in=", c.bytes_in).number(" tot-net-out=", c.bytes_out);
    line.number(" tot-cmds=", c.commands_total.saturating_sub(in_progress));
    String::from_utf8(line.0).unwrap_or_else(|it| String::from_utf8_lossy(it.as_bytes()).into())
}

/// Before 9.12, go-redis fails on the fields of CLIENT INFO that Redis 7.4 lacks.
fn rejects_totals(client: &Connection) -> bool {
    let mut numbers = client.library_version.split(|byte| *byte == b'.').map(parse_i64);
    client.library_name.starts_with(b"go-redis")
        && (numbers.next().flatten(), numbers.next().flatten()) < (Some(9), Some(12))
}

/// Enough for a typical line.
const LINE_BYTES: usize = 384;

/// Written without `format!`, which takes twice as long: there may be 10,000 lines.
struct LineBuilder(Vec<u8>);

impl LineBuilder {
    fn text(&mut self, name: &str, value: impl AsRef<[u8]>) -> &mut LineBuilder {
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(value.as_ref());
        self
    }

    fn number(&mut self, name: &str, value: impl itoa::Integer) -> &mut LineBuilder {
        self.text(name, itoa::Buffer::new().format(value))
    }

    fn address(&mut self, name: &str, address: SocketAddr) -> &mut LineBuilder {
        let SocketAddr::V4(address) = address else { return self.text(name, address.to_string()) };
        for (separator, octet) in [name, ".", ".", "."].into_iter().zip(address.ip().octets()) {
            self.number(separator, octet);
        }
        self.number(":", address.port())
    }
}

fn is_printable(text: &[u8]) -> bool {
    text.iter().all(|b| (b'!'..=b'~').contains(b))
}

pub(crate) fn set_name(connection: &mut Connection, name: &[u8]) -> Result<(), String> {
    check_name(name)?;
    connection.change_session(SessionChange::Name(name.to_vec()));
    Ok(())
}

pub(crate) fn check_name(name: &[u8]) -> Result<(), String> {
    if !is_printable(name) {
        return Err(
            "ERR Client names cannot contain spaces, newlines or special characters.".into()
        );
    }
    Ok(())
}

fn set_info(connection: &mut Connection, option: &[u8], value: &[u8]) -> Result<(), String> {
    let change = if option.eq_ignore_ascii_case(b"lib-name") {
        SessionChange::LibraryName(value.to_vec())
    } else if option.eq_ignore_ascii_case(b"lib-ver") {
        SessionChange::LibraryVersion(value.to_vec())
    } else {
        return Err(format!("ERR Unrecognized option '{}'", String::from_utf8_lossy(option)));
    };
    if !is_printable(value) {
        let option = String::from_utf8_lossy(option);
        return Err(format!("ERR {option} cannot contain spaces, newlines or special characters."));
    }
    connection.change_session(change);
    Ok(())
}
