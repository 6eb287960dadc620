//! MIGRATE. Only the calling client waits for the target (`docs/adr/0041`).
//!
//! The command runs three times, each time while this core holds the shards of its keys:
//! 1. It reads and watches the keys, and waits until the values are released (cannot be lost).
//! 2. It starts the exchange with the target, and waits for the result.
//! 3. It deletes the keys that the target has confirmed and that have not changed.
//!
//! Large values are serialized on a worker thread, before the run that needs them.

use std::collections::BTreeMap;

use base::machine::exchange::{
    Commands, DumpedKey, Exchange, Failure, Outcome, RestoreBatch, Target,
};
use engine::args::{Args, OwnedArgs};
use engine::command::migrate::Migrate;
use engine::error::CommandError;
use engine::keyspace::{Space, ValueRef};

use super::transaction::unwatch_keys;
use crate::clients::Clients;
use crate::clients::migrations::{Migration, Migrations, SentKey, Stage};
use crate::clients::waiting_room::WaitingRoom;
use crate::connection::Connection;
use crate::connection::waiting::Waiting;
use crate::connection::watched::WatchedKey;
use crate::context::Context;
use crate::mesh::lead::LeaderEpoch;
use crate::store::Store;

const KEY_CHANGED: CommandError = CommandError::new(
    "ERR a key changed during MIGRATE and was not deleted; the target has its earlier value",
);

/// The result of one run.
pub(crate) enum MigrateStep {
    Wait(Waiting),
    /// Nothing was done. The run is repeated with the packed values.
    Large,
    /// The DEL to run, if any keys are to be deleted, and the reply.
    Finish(Option<OwnedArgs>, Result<&'static str, CommandError>),
}

pub(crate) fn next_step(
    context: &mut Context,
    store: &mut Store,
    waiting: &mut WaitingRoom,
    migrations: &mut Migrations,
    epoch: LeaderEpoch,
    connection: &Connection,
    (args, mut packed): (Args<'_>, Option<Result<RestoreBatch, CommandError>>),
) -> Result<MigrateStep, CommandError> {
    let options = Migrate::parse(args)?;
    let (id, begun_at) = (connection.id, (connection.commands_total, epoch));
    if migrations.by_client.get(&id).is_some_and(|earlier| earlier.begun_at != begun_at) {
        unwatch_keys(context, store, waiting, migrations.forget(id));
    }
    let mut space =
        Space::new(&mut store.shards, &context.settings, connection.db, context.now.unix_ms);
    if packed.is_none() && needs_values(migrations.by_client.get(&id), &options) {
        let is_cold =
            options.keys.clone().any(|at| space.peek(args.at(at)).is_some_and(|it| it.is_cold()));
        if is_large(context, &space, &options, args) || is_cold {
            return Ok(MigrateStep::Large);
        }
        packed = Some(RestoreBatch::dump(&mut space, args));
    }
    let packed = packed.unwrap_or(Ok(RestoreBatch::default()));
    let (keys, stage, reason) = match migrations.by_client.remove(&id) {
        None => {
            // Reading the keys records the log entries that must be released before sending.
            options.keys.clone().for_each(|index| _ = space.read(args.at(index)));
            let RestoreBatch { keys, commands } = packed?;
            let keys: Vec<_> =
                keys.into_iter().map(|key| watch_sent_key(store, connection.db, key)).collect();
            if keys.is_empty() {
                return Ok(MigrateStep::Finish(None, Ok("NOKEY")));
            }
            let exchange = Exchange {
                client: id,
                target: target_of(&options, args),
                socket: None,
                commands,
                timeout_ms: options.timeout_ms,
                outcome: Outcome::default(),
            };
            (keys, Stage::Packed(Box::new(exchange)), Waiting::for_release(args))
        }
        Some(Migration { keys, stage: Stage::Packed(exchange), .. }) => {
            migrations.send(context, exchange);
            (keys, Stage::Sent(OwnedArgs::copy_of(args)), Waiting::Answer)
        }
        Some(Migration { keys, stage: Stage::Answered(outcome), .. }) => {
            return Ok(finish(
                context,
                store,
                &options,
                &keys,
                packed.unwrap_or_default(),
                outcome,
            ));
        }
        Some(_) => unreachable!("a client runs nothing during its exchange"),
    };
    migrations.by_client.insert(id, Migration { begun_at, keys, stage });
    Ok(MigrateStep::Wait(reason))
}

/// Schedules the command's last run after the exchange. During shutdown the keys are kept.
pub(crate) fn on_exchange_done(
    context: &mut Context,
    clients: &mut Clients,
    waiting: &mut WaitingRoom,
    exchange: Exchange,
) {
    let client = exchange.client;
    if let Some(command) = clients.migrations.on_exchanged(context, exchange)
        && let Some(connection) = clients.connections.get_mut(client)
        && !connection.closing
        && !context.lifecycle.is_draining()
    {
        waiting.enter(connection, Waiting::Release { command });
    }
}

/// Whether this run serializes the values: to send them, or to detect changes to a stream's
/// consumer groups, which a watch misses.
fn needs_values(migration: Option<&Migration>, options: &Migrate) -> bool {
    migration.is_none_or(|Migration { keys, stage, .. }| {
        matches!(stage, Stage::Answered(_))
            && !options.copy
            && keys.iter().any(|key| key.stream_checksum.is_some())
    })
}

fn is_large(context: &Context, space: &Space<'_>, options: &Migrate, args: Args<'_>) -> bool {
    let values = options.keys.clone().filter_map(|index| space.value_of(args.at(index)));
    let elements: usize = values.map(ValueRef::elements).sum();
    (1..=elements).contains(&context.config.large.command_elements)
        && !context.lifecycle.is_draining()
}

fn watch_sent_key(store: &mut Store, db: u16, packed: DumpedKey) -> SentKey {
    let DumpedKey { key, expires_at_ms, stream_checksum } = packed;
    let shard_data = store.shards.get_mut(store.shards.shard_of(&key));
    let version = shard_data.map_or(0, |shard_data| shard_data.watched.watch(db, &key));
    SentKey { watched: WatchedKey { db, key, version }, expires_at_ms, stream_checksum }
}

fn target_of(options: &Migrate, args: Args<'_>) -> Target {
    let mut handshake = Commands::default();
    if !options.credentials.is_empty() {
        let mut auth_args = vec![&b"AUTH"[..]];
        auth_args.extend(options.credentials.clone().map(|index| args.at(index)));
        handshake.add(&auth_args);
    }
    handshake.add(&[b"SELECT", options.db.to_string().as_bytes()]);
    let [host, port] = [1, 2].map(|index| String::from_utf8_lossy(args.at(index)));
    // As in Redis, an invalid port shows as a failure to connect.
    Target { host: host.into(), port: port.parse().unwrap_or(0), greeting: handshake }
}

fn finish(
    context: &Context,
    store: &mut Store,
    options: &Migrate,
    keys: &[SentKey],
    current: RestoreBatch,
    outcome: Outcome,
) -> MigrateStep {
    let checksums: BTreeMap<_, _> =
        current.keys.into_iter().filter_map(|it| Some((it.key, it.stream_checksum?))).collect();
    let (mut del_command, mut error) = (None, outcome.failure.map(error_of));
    for (index, sent) in keys.iter().enumerate() {
        let (WatchedKey { db, key, version }, now_ms) = (&sent.watched, context.now.unix_ms);
        let shard_data = store.shards.get_mut(store.shards.shard_of(key));
        let is_untouched =
            shard_data.is_some_and(|shard_data| shard_data.watched.unwatch(*db, key, *version));
        if options.copy || outcome.confirmed.get(index) != Some(&true) {
            continue;
        }
        let has_same_groups =
            sent.stream_checksum.is_none_or(|checksum| checksums.get(key) == Some(&checksum));
        let mut space = Space::new(&mut store.shards, &context.settings, *db, now_ms);
        match space.peek(key) {
            Some(_) if is_untouched && has_same_groups => {
                del_command.get_or_insert_with(|| OwnedArgs::from_words([&b"DEL"[..]])).push(key);
            }
            None if sent.expires_at_ms.is_some_and(|at_ms| now_ms > at_ms) => {}
            _ => error = error.or(Some(KEY_CHANGED)),
        }
    }
    MigrateStep::Finish(del_command, error.map_or(Ok("OK"), Err))
}

fn error_of(failure: Failure) -> CommandError {
    CommandError::new(match failure {
        Failure::Connecting => "IOERR error or timeout connecting to the client",
        Failure::Writing => "IOERR error or timeout writing to target instance",
        Failure::Reading => "IOERR error or timeout reading to target instance",
        Failure::Refused(text) => {
            let prefix = &b"ERR Target instance replied with error: "[..];
            return CommandError::from_text([prefix, &text].concat());
        }
    })
}
