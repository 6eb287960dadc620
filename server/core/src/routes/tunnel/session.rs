//! Internal commands that transfer a proxied client's session state from follower to leader.
//!
//! A follower that becomes leader replays its queued commands locally, under the state that the
//! connection has.

use std::net::SocketAddr;
use std::sync::Arc;

use base::acl::user::DEFAULT;
use base::machine::io::Now;
use engine::args::Args;
use engine::classes::Classes;
use engine::number::parse_i64;
use engine::reply::Protocol;
use faults::Fault;
use replication::ids::Term;

use super::state::Tunnels;
use crate::connection::session::{SessionChange, SessionFlag};
use crate::connection::tunnel::outcome::{Origin, sender_of};
use crate::connection::tunnel::words::{
    CLIENT, END, GO_ON, KEEP, MODE, ORIGIN, SAY, SESSION, write_command,
};
use crate::connection::{Connection, ReplyMode};
use crate::context::Context;
use crate::core::Core;

/// Encodes the client's ID, addresses and age, sent once per connection to the leader.
pub(crate) fn write_client(out: &mut Vec<u8>, connection: &Connection, now: Now) {
    let (id, peer) = (connection.client_id.to_string(), connection.peer.to_string());
    let local = connection.local.to_string();
    let age_ms = (now.mono_ns.saturating_sub(connection.created_ns) / 1_000_000).to_string();
    let args = [CLIENT, id.as_bytes(), peer.as_bytes(), local.as_bytes(), age_ms.as_bytes()];
    write_command(out, args.into_iter());
}

/// Encodes the session state for the client's next command.
pub(crate) fn session_of(connection: &Connection) -> Vec<u8> {
    let mut out = Vec::new();
    let db = connection.db.to_string();
    let protocol: &[u8] = if connection.protocol == Protocol::Resp3 { b"3" } else { b"2" };
    let flags = [
        (connection.no_evict, b'e'),
        (connection.no_touch, b't'),
        (connection.session_flags.rolls_back, b'u'),
        (connection.session_flags.accepts_redirects, b'r'),
        (connection.session_flags.has_killed_at_follower, b'k'),
    ];
    let flags: Vec<u8> = flags.iter().filter_map(|&(is_set, it)| is_set.then_some(it)).collect();
    let flags: &[u8] = if flags.is_empty() { b"-" } else { &flags };
    // The scope (a per-core port's shard range) comes first.
    let scope = connection.scope.map_or(String::new(), |(first, end)| format!("{first}:{end}:"));
    let classes = match connection.listening.classes {
        Classes(0) => String::new(),
        Classes(bits) => bits.to_string(),
    };
    let flags = &[scope.as_bytes(), flags, classes.as_bytes()].concat();
    let (name, version) = (&connection.library_name[..], &connection.library_version[..]);
    let args = [SESSION, db.as_bytes(), protocol, &connection.name, name, version, flags];
    let (user, mut args) = (connection.login.user(), args.to_vec());
    let generation = user.generation.to_string();
    if user.name != DEFAULT || user.is_limited() {
        args.extend([&user.name, generation.as_bytes()]);
    }
    write_command(&mut out, args.into_iter());
    out
}

/// Encodes the end of a replay, which restores the client's reply mode, and a transaction that was
/// set aside for the replay. Without a mode, the one that the replay has set stays.
pub(crate) fn write_end(out: &mut Vec<u8>, mode: Option<ReplyMode>) {
    let mode: &[u8] = match mode {
        Some(ReplyMode::On | ReplyMode::Skipping) => b"on",
        Some(ReplyMode::Off) => b"off",
        Some(ReplyMode::SkipNext) => b"skip",
        None => b"same",
    };
    write_command(out, [END, mode].into_iter());
}

/// Whether this is an internal command from a follower or a replay. Clients cannot send these.
pub(crate) fn is_inner(connection: &Connection, args: Args<'_>) -> bool {
    args.at(0).first() == Some(&0) && (connection.is_tunnelled() || connection.replays_own())
}

/// Executes an internal command.
pub(crate) fn obey(
    Core { context, tunnels, .. }: &Core,
    connection: &mut Connection,
    args: Args<'_>,
) {
    connection.uncount_internal_command();
    let result = match (args.at(0), args.len()) {
        (ORIGIN, 3 | 4) if connection.is_tunnelled() => {
            set_origin(context, tunnels, connection, args)
        }
        (KEEP, 2) if connection.is_tunnelled() => {
            connection.replies.origin.keeps_replies = args.at(1) == b"1";
            Some(())
        }
        (CLIENT, 5) if connection.is_tunnelled() => set_client(connection, args, context.now),
        (SESSION, 7 | 9) if connection.is_tunnelled() => set_session(context, connection, args),
        (SESSION, _) if connection.replays_own() => Some(()),
        (MODE, 2) if connection.replays_own() => {
            connection.reply_mode =
                if args.at(1) == b"on" { ReplyMode::On } else { ReplyMode::Off };
            Some(())
        }
        (SAY, 2) if connection.replays_own() => {
            connection.replies.begin().0.extend_from_slice(args.at(1));
            // A deposed leader finds the unanswered commands by counting replies.
            connection.replies.origin.count += 1;
            Some(())
        }
        (END, 2) if connection.replays_own() => {
            if let Some(transaction) = connection.replays.pop().flatten() {
                connection.transaction = Some(transaction);
            }
            // This command must not use up a SKIP.
            let same = match connection.reply_mode {
                ReplyMode::Skipping => ReplyMode::SkipNext,
                mode => mode,
            };
            connection.reply_mode = ReplyMode::parse(args.at(1)).unwrap_or(same);
            Some(())
        }
        _ => None,
    };
    if result.is_none() {
        // The command is unknown, perhaps from another version, or its user lacks the rights.
        connection.closing = true;
    }
}

/// A follower is asked to try again if it knows another term, or may have given this tunnel up
/// since. None of its commands is running.
fn set_origin(
    context: &Context,
    tunnels: &Tunnels,
    connection: &mut Connection,
    args: Args<'_>,
) -> Option<()> {
    let number = |index| parse_i64(args.get(index)?).and_then(|it| u64::try_from(it).ok());
    let (first_id, term) = (number(1)?, Term(number(2)?));
    connection.replies.origin = Origin { binding: Some((first_id, term)), ..Origin::default() };
    connection.messages.deferred_number = 0;
    let is_fenced = tunnels.fenced.get(&connection.speaker?).is_some_and(|(sender, fenced_ns)| {
        *sender == sender_of(first_id) && number(3).is_some_and(|began_ns| began_ns <= *fenced_ns)
    });
    if term != context.first_shard_term || is_fenced && !Fault::FencedTunnelAccepted.is_injected() {
        connection.farewell = Some(GO_ON);
        connection.closing = true;
    }
    Some(())
}

fn set_client(connection: &mut Connection, args: Args<'_>, now: Now) -> Option<()> {
    let address = |index: usize| -> Option<SocketAddr> {
        std::str::from_utf8(args.at(index)).ok().and_then(|text| text.parse().ok())
    };
    let number =
        |index: usize| parse_i64(args.at(index)).and_then(|number| u64::try_from(number).ok());
    connection.client_id = number(1)?;
    connection.peer = address(2)?;
    connection.local = address(3)?;
    connection.created_ns = now.mono_ns.saturating_sub(number(4)?.saturating_mul(1_000_000));
    Some(())
}

fn set_session(context: &Context, connection: &mut Connection, args: Args<'_>) -> Option<()> {
    let generation = args.get(8).map_or(Some(0), parse_i64)? as u64;
    let user = context.auth.users.get_again(args.get(7).unwrap_or(DEFAULT), generation)?;
    let (protocol, letters) = (args.at(2), args.at(6));
    let number = |text| parse_i64(text).and_then(|number| u16::try_from(number).ok());
    let scope = match letters.split(|byte| *byte == b':').collect::<Vec<_>>()[..] {
        [first, end, _] => Some((number(first)?, number(end)?.min(context.shard_count() as u16))),
        _ => None,
    };
    let digits = letters.rsplit(|byte| !byte.is_ascii_digit()).next();
    if user.name != connection.login.user().name {
        connection.login.account = context.shared.accounts.open(&user.name);
    }
    let changes = [
        SessionChange::Rights(Arc::clone(user)),
        SessionChange::Database(engine::command::parse::possible_database(args.at(1))?),
        SessionChange::Protocol(if protocol == b"3" { Protocol::Resp3 } else { Protocol::Resp2 }),
        SessionChange::Name(args.at(3).to_vec()),
        SessionChange::LibraryName(args.at(4).to_vec()),
        SessionChange::LibraryVersion(args.at(5).to_vec()),
        SessionChange::Scope(scope),
        SessionChange::EventClasses(Classes(digits.and_then(parse_i64).unwrap_or(0) as u32)),
    ];
    let flags = [
        (SessionFlag::NoEvict, b'e'),
        (SessionFlag::NoTouch, b't'),
        (SessionFlag::RollsBack, b'u'),
        (SessionFlag::AcceptsRedirects, b'r'),
        (SessionFlag::HasKilledAtFollower, b'k'),
    ];
    let flags = flags.map(|(flag, letter)| SessionChange::Flag(flag, letters.contains(&letter)));
    changes.into_iter().chain(flags).for_each(|change| connection.change_session(change));
    connection.may_keep_listening().then_some(())
}
