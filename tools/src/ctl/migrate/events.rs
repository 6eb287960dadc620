//! A subscription to a shard's keyspace events, on a thread of its own. It keeps each changed name
//! once, so it needs no bound and never drops an event.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::feed::lock;
use crate::ctl::client::{Link, UNEXPECTED, Value, check_silence};

const PING_EVERY: Duration = Duration::from_secs(5);

/// A database and a key.
pub type Name = (usize, Vec<u8>);

#[derive(Default)]
pub struct Events {
    pub changed: HashSet<Name>,
    pub write_count: u64,
    /// Incremented by the consumer. Once `acked_ping` equals it, all earlier events are in
    /// `changed`.
    pub requested_ping: i64,
    /// The number in the last PONG: the value that `requested_ping` had when its PING was sent.
    pub acked_ping: i64,
    pub failure: Option<anyhow::Error>,
}

/// Fails unless the source announces all changes. Managed services forbid this query.
pub fn check_setting(link: &mut Link, is_trusted: bool) -> Result<()> {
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

/// The thread ends at a failure, or when the result is dropped.
pub fn subscribe(mut link: Link) -> Result<Arc<Mutex<Events>>> {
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
    let (mut sent, mut sent_at, mut last_received) = (0, Instant::now(), Instant::now());
    while Arc::strong_count(events) > 1 {
        let requested = lock(events).requested_ping;
        if requested != sent || sent_at.elapsed() > PING_EVERY {
            link.send(&["PING", &requested.to_string()])?;
            (sent, sent_at) = (requested, Instant::now());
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
            self.changed.insert((database.parse()?, content.bytes()?));
            self.write_count += u64::from(!["expired", "hexpired", "del"].contains(&event));
        }
        Ok(())
    }
}
