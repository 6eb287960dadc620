//! The audit log's lines for commands that change users, settings and members, and for flushes.
//!
//! Invariant: a line has no password, no hash of one, and no value of a setting.

use base::acl::changes::Changes;
use base::acl::record::Record;
use base::acl::user::sets_passwords;
use engine::args::Args;
use engine::keyspace::Shards;
use engine::system::SYSTEM_SHARD;

use crate::connection::Connection;
use crate::context::Context;
use crate::mesh::events::EventKind;
use crate::replica::events::{EventRecorder, history};

/// Logs the changes of ACL SETUSER, DELUSER or LOAD: the given rules for SETUSER, and the whole
/// user for LOAD.
pub(crate) fn audit_users(
    context: &Context,
    connection: &Connection,
    sub: &str,
    args: Args<'_>,
    changes: &Changes,
) {
    for (name, bytes) in changes.iter().filter_map(|(name, it)| Some((name, it.as_ref()?))) {
        let is_deleted = Record::deletion_in(bytes).is_some();
        let event = if is_deleted { "user-deleted" } else { "user-changed" };
        context.audit_client(event, connection, |line| {
            let line = line.text("command", format!("acl|{sub}")).text("name", name);
            match sub {
                _ if is_deleted => line,
                "setuser" => line.text("rules", redact_passwords(args.iter_from(3))),
                _ => {
                    line.text("rules", redact_passwords(bytes.split(|byte| *byte == b' ').skip(3)))
                }
            }
        });
    }
}

/// Logs an administrative command. `args` must contain no secret.
pub(crate) fn audit_admin_command<'a>(
    context: &Context,
    connection: &Connection,
    args: impl Iterator<Item = &'a [u8]>,
) {
    context.audit_client("order", connection, |line| {
        line.text("command", args.collect::<Vec<_>>().join(&b' '))
    });
}

/// Logs FLUSHALL or FLUSHDB with the number of keys, also to the server log and as an event.
pub(crate) fn record_flush(
    context: &mut Context,
    (events, shards): (&mut EventRecorder, &mut Shards),
    client: Option<&Connection>,
    (command, db, keys): (&str, u64, u64),
) {
    let name = if command == "flushdb" {
        format!("FLUSHDB in database {db}")
    } else {
        command.to_uppercase()
    };
    let origin = client.map_or(String::new(), |client| format!(" for client {}", client.peer));
    let action = format!("ran {name}{origin}; keys deleted: {keys}");
    // With spread leaders, another node may lead the shard that has the history.
    let is_led = !shards.is_hidden(SYSTEM_SHARD.into());
    match shards.get_mut(SYSTEM_SHARD.into()).filter(|_| is_led) {
        Some(shard) => history::record_flush(context, shard, &action),
        None => events.record(context, EventKind::Flush, &action),
    }
    let Some(connection) = client else { return };
    tracing::info!(command, db, keys, client = %connection.peer, "a client flushed a database");
    context.audit_client("flush", connection, |line| {
        line.text("command", command).number("db", db).number("keys", keys)
    });
}

fn redact_passwords<'a>(rules: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mask = |rule: &[u8]| match rule.first() {
        Some(prefix) if sets_passwords(rule) && !prefix.is_ascii_alphabetic() => {
            [&[*prefix][..], b"(redacted)"].concat()
        }
        _ => rule.to_vec(),
    };
    rules.map(mask).collect::<Vec<_>>().join(&b' ')
}
