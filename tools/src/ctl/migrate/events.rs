//! A subscription to a shard's keyspace events, on a thread of its own. It keeps each changed name
//! once, so it needs no bound and never drops an event.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::feed::lock;
use super::shard::Shard;
use super::survey::has_command;
use crate::ctl::client::{Link, UNEXPECTED, Value, check_silence};

const PING_EVERY: Duration = Duration::from_secs(5);

/// A write of each class of events: its command, which names its event too, and its arguments.
const PROBES: [(&str, &[&str]); 7] = [
    ("set", &["1"]),
    ("rpush", &["1"]),
    ("sadd", &["1"]),
    ("hset", &["1", "1"]),
    ("zadd", &["1", "1"]),
    ("xadd", &["*", "1", "1"]),
    ("json.set", &["$", "1"]),
];

/// A database and a key.
pub(super) type Name = (usize, Vec<u8>);

#[derive(Default)]
pub(super) struct Events {
    pub changed: HashSet<Name>,
    pub write_count: u64,
    /// The hash of the last event, if that was the expiry of fields. A `del` follows the last one.
    expiring_key: Option<Name>,
    /// Incremented by the consumer. Once `acked_ping` equals it, all earlier events are in
    /// `changed`.
    pub requested_ping: i64,
    /// The number in the last PONG: the value that `requested_ping` had when its PING was sent.
    pub acked_ping: i64,
    pub failure: Option<anyhow::Error>,
}

/// Fails unless the source announces all changes. Managed services forbid this query.
pub(crate) fn check_setting(link: &mut Link, is_trusted: bool) -> Result<()> {
    link.send(&["CONFIG", "GET", "notify-keyspace-events"])?;
    let Ok([_, letters]) = link.read()?.pair() else {
        ensure!(
            is_trusted,
            "the source does not show notify-keyspace-events: set it to EA, and give --trust-events"
        );
        return Ok(());
    };
    let letters = letters.text()?;
    ensure!(
        letters.contains('E') && letters.contains('A'),
        "notify-keyspace-events is \"{letters}\" at the source, and needs the letters E and A"
    );
    Ok(())
}

/// Where the source hides its setting, observes that it announces a write of each class. The probe
/// key exists only within one transaction. The source must not be paused.
pub(crate) fn prove_hidden_setting(shard: &mut Shard) -> Result<()> {
    let mut link = shard.connect()?;
    link.send(&["CONFIG", "GET", "notify-keyspace-events"])?;
    if link.read()?.pair().is_ok() {
        return Ok(());
    }
    let nonce = storage::archive::random_hasher().hash(b"probe");
    let mut keys = (0..).map(|number| format!("quoring-ctl:probe:{nonce:x}:{number}"));
    let key = keys.find(|key| shard.owns(key.as_bytes())).expect("a shard has a slot");
    let mut probes = Vec::new();
    for probe in PROBES {
        if has_command(&mut link, probe.0)? {
            probes.push(probe);
        }
    }
    let mut subscriber = shard.connect()?;
    subscriber.ask(&["PSUBSCRIBE", "__keyevent@*"]).context("PSUBSCRIBE")?;
    write_probes(&mut link, &key, &probes).context(
        "cannot verify the source's keyspace events: allow its user to write quoring-ctl:probe:*",
    )?;
    let seen = events_of(&mut subscriber, &key)?;
    let expected = probes.iter().map(|(name, _)| *name).chain(["del"]);
    let missing = Vec::from_iter(expected.filter(|name| !seen.contains(*name)));
    ensure!(
        missing.is_empty(),
        "the source sends no keyspace event for {}, so changes would be lost. Set \
         notify-keyspace-events to EA there; in MemoryDB or ElastiCache, in a parameter group of \
         your own",
        missing.join(", ")
    );
    Ok(())
}

fn write_probes(link: &mut Link, key: &str, probes: &[(&str, &[&str])]) -> Result<()> {
    link.ask(&["MULTI"])?;
    for (name, arguments) in probes {
        link.ask(&[&[name, key], *arguments].concat())?;
        link.ask(&["DEL", key])?;
    }
    link.ask(&["EXEC"])?.items()?.into_iter().try_for_each(|reply| reply.checked().map(drop))
}

/// The events of a key so far. They precede the reply to a later PING.
fn events_of(subscriber: &mut Link, key: &str) -> Result<HashSet<String>> {
    let mut seen = HashSet::new();
    subscriber.send(&["PING"])?;
    loop {
        let mut message = subscriber.read()?.items()?;
        let (content, subject) = message.pop().zip(message.pop()).context(UNEXPECTED)?;
        match subject.text()?.split_once("__:") {
            Some((_, event)) if content.bytes()? == key.as_bytes() => _ = seen.insert(event.into()),
            Some(_) => {}
            None => return Ok(seen),
        }
    }
}

/// The thread ends at a failure, or when the result is dropped.
pub(super) fn subscribe(mut link: Link) -> Result<Arc<Mutex<Events>>> {
    link.ask(&["PSUBSCRIBE", "__keyevent@*"]).context("PSUBSCRIBE")?;
    let events = Arc::<Mutex<Events>>::default();
    let shared = events.clone();
    std::thread::spawn(move || {
        let outcome = receive_events(link, &events);
        lock(&events).failure = outcome.err();
    });
    Ok(shared)
}

fn receive_events(mut link: Link, events: &Arc<Mutex<Events>>) -> Result<()> {
    let mut sent = 0;
    let mut sent_at = Instant::now();
    let mut last_received = Instant::now();
    while Arc::strong_count(events) > 1 {
        let requested = lock(events).requested_ping;
        if requested != sent || sent_at.elapsed() > PING_EVERY {
            link.send(&["PING", &requested.to_string()])?;
            sent = requested;
            sent_at = Instant::now();
        }
        if link.poll()? {
            let message = link.read()?.items()?;
            lock(events).on_message(message)?;
            last_received = Instant::now();
        }
        check_silence(last_received)?;
    }
    Ok(())
}

impl Events {
    fn on_message(&mut self, mut message: Vec<Value>) -> Result<()> {
        let (content, subject) = message.pop().zip(message.pop()).context(UNEXPECTED)?;
        let subject = subject.text()?;
        if subject == "pong" {
            self.acked_ping = content.number()?;
        } else if let Some(rest) = subject.strip_prefix("__keyevent@")
            && let Some((database, event)) = rest.split_once("__:")
            // This program's DUMP of an absent key causes one.
            && event != "keymiss"
        {
            let name = (database.parse()?, content.bytes()?);
            let is_emptied = self.expiring_key.take().is_some_and(|it| it == name);
            match event {
                "hexpired" | "sexpired" => self.expiring_key = Some(name.clone()),
                "expired" => {}
                "del" if is_emptied => {}
                _ => self.write_count += 1,
            }
            self.changed.insert(name);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_is_a_write_unless_expiry_has_caused_it() {
        for (script, expected) in
            [("expired:a", 0), ("del:a", 1), ("hexpired:a del:a", 0), ("hexpired:a del:b", 1)]
        {
            let mut events = Events::default();
            for (event, key) in script.split(' ').filter_map(|it| it.split_once(':')) {
                let message = [format!("__keyevent@0__:{event}"), key.into()];
                events.on_message(message.map(|it| Value::Text(it.into())).into()).unwrap();
            }
            assert_eq!(events.write_count, expected, "{script}");
        }
    }
}
