//! MIGRATE. Only its own client waits for the target (`docs/adr/0041`).
//!
//! The command runs three times, each time with the shards of its keys in hand:
//! 1. It reads and watches the keys, and waits until their values are released.
//! 2. It orders the exchange with the target, and waits for its end.
//! 3. It deletes the keys that the target has confirmed and that have not changed.

use engine::args::{Args, OwnedArgs};
use engine::command::migrate::Migrate;
use engine::error::CommandError;
use engine::keyspace::{Space, ValueRef};
use engine::limits::REPLY_BYTES_MAX;
use engine::rdb;
use engine::reply::{Protocol, Reply};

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
use base::machine::exchange::{Commands, Exchange, Failure, Outcome, Target};

const CHANGED: CommandError = CommandError::new(
    "TRYAGAIN a key changed during MIGRATE and was not deleted; the target has its earlier value",
);

/// The result of one run.
pub(crate) enum Step {
    Wait(Waiting),
    /// A DEL to run, if any keys are to go, and the reply.
    Finish(Option<OwnedArgs>, Result<&'static str, CommandError>),
}

pub(crate) fn step(
    context: &mut Context,
    store: &mut Store,
    waiting: &mut WaitingRoom,
    migrations: &mut Migrations,
    period: LeaderEpoch,
    connection: &Connection,
    args: Args<'_>,
) -> Result<Step, CommandError> {
    let options = Migrate::parse(args)?;
    let (id, begun_at) = (connection.id, (connection.commands_total, period));
    if migrations.by_client.get(&id).is_some_and(|earlier| earlier.begun_at != begun_at) {
        unwatch_keys(context, store, waiting, migrations.forget(id));
    }
    let (keys, stage, reason) = match migrations.by_client.remove(&id) {
        None => {
            let (keys, commands) = pack(context, store, connection.db, &options, args)?;
            if keys.is_empty() {
                return Ok(Step::Finish(None, Ok("NOKEY")));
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
            return Ok(finish(context, store, &options, &keys, outcome));
        }
        Some(_) => unreachable!("a client runs nothing during its exchange"),
    };
    migrations.by_client.insert(id, Migration { begun_at, keys, stage });
    Ok(Step::Wait(reason))
}

/// The exchange is over: the command runs a last time. A server that stops keeps the keys.
pub(crate) fn on_exchanged(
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

/// Makes a RESTORE of each key that exists, and watches it.
fn pack(
    context: &Context,
    store: &mut Store,
    db: u16,
    options: &Migrate,
    args: Args<'_>,
) -> Result<(Vec<SentKey>, Commands), CommandError> {
    let (mut keys, mut commands, now_ms) = (Vec::new(), Commands::default(), context.now.unix_ms);
    let mut space = Space::new(&mut store.shards, &context.settings, db, now_ms);
    for key in options.keys.clone().map(|at| args.at(at)) {
        let Some(entry) = space.read(key) else { continue };
        let (payload, expires_at_ms) = (rdb::dump_portable(entry.value()), entry.expires_at_ms());
        if commands.bytes.len() + payload.len() > REPLY_BYTES_MAX {
            let text = format!("ERR MIGRATE sends {REPLY_BYTES_MAX} bytes at most");
            return Err(CommandError::from_text(text));
        }
        let ttl_ms = expires_at_ms.map_or(0, |at_ms| (at_ms - now_ms).max(1)).to_string();
        let words = [b"RESTORE", key, ttl_ms.as_bytes(), &payload, b"REPLACE"];
        add_command(&mut commands, &words[..4 + usize::from(options.replace)]);
        let is_stream = matches!(entry.value(), ValueRef::Stream(_));
        let stream_checksum = payload.last_chunk().copied().filter(|_| is_stream);
        let watched = WatchedKey { db, key: key.into(), version: 0 };
        keys.push(SentKey { watched, expires_at_ms, stream_checksum });
    }
    for SentKey { watched, .. } in &mut keys {
        if let Some(held) = store.shards.get_mut(store.shards.shard_of(&watched.key)) {
            watched.version = held.watched.watch(db, &watched.key);
        }
    }
    Ok((keys, commands))
}

fn target_of(options: &Migrate, args: Args<'_>) -> Target {
    let mut greeting = Commands::default();
    if !options.credentials.is_empty() {
        let mut words = vec![&b"AUTH"[..]];
        words.extend(options.credentials.clone().map(|at| args.at(at)));
        add_command(&mut greeting, &words);
    }
    add_command(&mut greeting, &[b"SELECT", options.db.to_string().as_bytes()]);
    let [host, port] = [1, 2].map(|at| String::from_utf8_lossy(args.at(at)));
    // As in Redis, an invalid port shows as a failure to connect.
    Target { host: host.into(), port: port.parse().unwrap_or(0), greeting }
}

fn add_command(commands: &mut Commands, words: &[&[u8]]) {
    let mut command = Reply::new(&mut commands.bytes, Protocol::Resp2);
    command.array(words.len());
    words.iter().for_each(|word| command.bulk(word));
    commands.count += 1;
}

fn finish(
    context: &Context,
    store: &mut Store,
    options: &Migrate,
    keys: &[SentKey],
    outcome: Outcome,
) -> Step {
    let (mut delete, mut error) = (None, outcome.failure.map(error_of));
    for (at, sent) in keys.iter().enumerate() {
        let (WatchedKey { db, key, version }, now_ms) = (&sent.watched, context.now.unix_ms);
        let held = store.shards.get_mut(store.shards.shard_of(key));
        let is_untouched = held.is_some_and(|held| held.watched.unwatch(*db, key, *version));
        if options.copy || outcome.confirmed.get(at) != Some(&true) {
            continue;
        }
        let has_same_groups = |value| {
            sent.stream_checksum.is_none_or(|sum| rdb::dump_portable(value).ends_with(&sum))
        };
        let mut space = Space::new(&mut store.shards, &context.settings, *db, now_ms);
        match space.peek(key) {
            Some(entry) if is_untouched && has_same_groups(entry.value()) => {
                delete.get_or_insert_with(|| OwnedArgs::from_words([&b"DEL"[..]])).push(key);
            }
            None if sent.expires_at_ms.is_some_and(|at_ms| now_ms > at_ms) => {}
            _ => error = error.or(Some(CHANGED)),
        }
    }
    Step::Finish(delete, error.map_or(Ok("OK"), Err))
}

fn error_of(failure: Failure) -> CommandError {
    CommandError::new(match failure {
        Failure::Connecting => "IOERR error or timeout connecting to the client",
        Failure::Writing => "IOERR error or timeout writing to target instance",
        Failure::Reading => "IOERR error or timeout reading to target instance",
        Failure::Refused(text) => {
            let before = &b"ERR Target instance replied with error: "[..];
            return CommandError::from_text([before, &text].concat());
        }
    })
}
