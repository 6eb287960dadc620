//! Runs commands on Quoring exactly once across restarts and failovers (ADR 46).
//!
//! A batch is a transaction that also writes its number into a marker key.
//!
//! Invariant: a batch is sent only after an acknowledged WATCH of the marker and MULTI. So after
//! another write to the marker, a batch in doubt can no longer run, and the marker tells if it has.
//! An error rolls the batch back, so the marker also tells that a lost reply had none.

use std::num::NonZeroU32;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use base::refusal::rollback_in;
use engine::args::Args;
use engine::rdb_file::aof;
use engine::types::bloom;

use crate::ctl::client::{Link, Refusal, Server, Value, encode, is_transient, unless_transient};
use crate::ctl::failover::Failover;
pub(crate) use crate::ctl::unfinished::MIGRATION as MARKER;

/// A transaction of this size takes the server some milliseconds.
const BATCH_BYTES: usize = 256 * 1024;
/// A longer transaction of the source is split, to stay below a cluster's bound.
const TRANSACTION_BYTES_MAX: usize = 8 << 20;
const NAME_BYTES_MAX: usize = 100;

/// Each shard of a Redis Cluster deletes the same library, and Redis propagates additions that a
/// full filter or counter has refused.
const EXPECTED_ERRORS: [&str; 4] =
    ["ERR Library not found", bloom::FULL, "CMS: INCRBY overflow", "CMS: INCRBY underflow"];

const ROLLBACK_ON: [&str; 3] = ["CLIENT", "ROLLBACK", "ON"];

pub(super) struct Target {
    pub(super) failover: Failover,
    /// False if the cluster's version or the user's rights lack CLIENT ROLLBACK.
    rolls_back: bool,
    /// The database of the marker. Connections have it selected between batches.
    pub(super) home: usize,
    /// `None` after a failure.
    link: Option<Link>,
    run_id: u64,
    open_batch: Batch,
    in_flight: Option<Batch>,
    sent_count: u64,
    /// An earlier run has left the marker, and its part of the data.
    was_unfinished: bool,
    pub megabytes_per_second: Option<NonZeroU32>,
    /// While set, commands go into one batch.
    pub keeps_together: bool,
}

#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    count: usize,
    /// The database that its last SELECT names.
    database: Option<usize>,
    /// It has an expected error, and was sent again without a rollback.
    is_unguarded: bool,
}

impl Target {
    pub(super) fn open(server: &Server, home: usize) -> Result<Target> {
        let mut target = Target {
            failover: Failover::open(server)?.allowing_lossy_restarts(),
            rolls_back: false,
            home,
            link: None,
            run_id: storage::archive::random_hasher().hash(b"run"),
            open_batch: Batch::default(),
            in_flight: None,
            sent_count: 0,
            was_unfinished: false,
            megabytes_per_second: None,
            keeps_together: false,
        };
        let stamp = target.marker_value(0);
        let link = retry(&mut target.failover, home, |mut link| {
            let before = link.ask(&["SET", MARKER, &stamp, "GET"])?.text();
            target.was_unfinished |= before.is_ok_and(|before| before != stamp);
            target.rolls_back = unless_transient(link.ask(&ROLLBACK_ON))?.is_ok();
            begin_transaction(&mut link).map(|()| link)
        })?;
        Ok(Target { link: Some(link), ..target })
    }

    pub(super) fn send(&mut self, database: usize, args: &[&[u8]]) -> Result<()> {
        if self.open_batch.count == 0 {
            // Delete the marker first, since a SWAPDB in the batch would move it. `flush` sets it
            // again.
            self.open_batch.database = Some(self.home);
            self.open_batch.push(self.home, &["DEL", MARKER]);
        }
        self.open_batch.push(database, args);
        self.flush_if_full()
    }

    pub(crate) fn flush_if_full(&mut self) -> Result<()> {
        let bytes_max = if self.keeps_together { TRANSACTION_BYTES_MAX } else { BATCH_BYTES };
        if self.open_batch.bytes.len() < bytes_max { Ok(()) } else { self.flush() }
    }

    /// Waits until all commands have run.
    pub(super) fn finish(&mut self) -> Result<()> {
        self.flush()?;
        self.await_in_flight()
    }

    /// Runs a command at the leader, after all that was sent. It may run more than once.
    pub(super) fn query(&mut self, database: usize, args: &[&str]) -> Result<Value> {
        self.finish()?;
        retry(&mut self.failover, database, |mut link| {
            link.ask(&["MULTI"])?;
            // The key routes the transaction to the leader.
            link.ask(&["EXISTS", MARKER])?;
            link.ask(args)?;
            let [_, reply] = link.ask(&["EXEC"])?.pair()?;
            reply.checked()
        })
    }

    pub(crate) fn is_untouched(&self) -> bool {
        self.sent_count == 0 && !self.was_unfinished
    }

    fn marker_value(&self, batch_number: u64) -> String {
        format!("{:016x} {batch_number}", self.run_id)
    }

    /// The next batch is filled while the server runs this one.
    fn flush(&mut self) -> Result<()> {
        if self.open_batch.count == 0 {
            return Ok(());
        }
        self.await_in_flight()?;
        let mut batch = std::mem::take(&mut self.open_batch);
        self.sent_count += 1;
        batch.push(self.home, &["SET", MARKER, &self.marker_value(self.sent_count)]);
        encode(&mut batch.bytes, &["EXEC"]);
        if let Some(rate) = self.megabytes_per_second {
            std::thread::sleep(Duration::from_micros(batch.bytes.len() as u64) / rate.get());
        }
        // A broken connection shows again when the replies are read.
        let _ = self.link.as_mut().context("the target has failed")?.write(&batch.bytes);
        self.in_flight = Some(batch);
        Ok(())
    }

    fn await_in_flight(&mut self) -> Result<()> {
        let Some(mut batch) = self.in_flight.take() else { return Ok(()) };
        let mut link = self.link.take().context("the target has failed")?;
        match batch.read_replies(&mut link).and_then(|()| begin_transaction(&mut link)) {
            Err(error) if is_transient(&error) => {
                eprintln!("target: {}; connecting again", error.root_cause());
                drop(link);
                link = self.recover(&mut batch)?;
            }
            outcome => outcome?,
        }
        self.link = Some(link);
        Ok(())
    }

    fn recover(&mut self, batch: &mut Batch) -> Result<Link> {
        let before = self.marker_value(self.sent_count - 1);
        let after = self.marker_value(self.sent_count);
        let link = retry(&mut self.failover, self.home, |mut link| {
            if self.rolls_back {
                link.ask(&ROLLBACK_ON)?;
            }
            link.ask(&["APPEND", MARKER, " "])?;
            link.ask(&["WATCH", MARKER])?;
            let found = link.ask(&["GET", MARKER])?.text()?;
            link.ask(&["MULTI"])?;
            if found.trim_end() != after {
                ensure!(
                    found.trim_end() == before && batch.count > 0,
                    "the target has lost writes, or another client has changed {MARKER}"
                );
                batch.is_unguarded = false;
                link.write(&batch.bytes)?;
                batch.read_replies(&mut link)?;
                begin_transaction(&mut link)?;
            }
            Ok(link)
        })?;
        ensure!(!batch.is_unguarded, "the target's reply was lost, and may have had errors");
        if batch.count > 0 && !self.rolls_back {
            eprintln!(
                "warning: the replies to {} commands were lost. They ran once, but the target \
                 refuses CLIENT ROLLBACK, so some may have failed",
                batch.count
            );
        }
        Ok(link)
    }
}

/// The name and the first argument of a command, for errors.
pub(super) fn describe(args: Args<'_>) -> String {
    let show = |word: &[u8]| word[..word.len().min(NAME_BYTES_MAX)].escape_ascii().to_string();
    args.iter_from(0).take(2).map(show).collect::<Vec<_>>().join(" ")
}

fn begin_transaction(link: &mut Link) -> Result<()> {
    link.send(&["WATCH", MARKER])?;
    link.send(&["MULTI"])?;
    (0..2).try_for_each(|_| link.read()?.checked().map(drop))
}

impl Batch {
    fn push(&mut self, database: usize, args: &[impl AsRef<[u8]>]) {
        if self.database.replace(database) != Some(database) {
            encode(&mut self.bytes, &["SELECT", &database.to_string()]);
            self.count += 1;
        }
        encode(&mut self.bytes, args);
        self.count += 1;
    }

    /// Empties the batch if all its commands have succeeded.
    fn read_replies(&mut self, link: &mut Link) -> Result<()> {
        for index in 0..self.count {
            link.read()?.checked().with_context(|| self.describe_failure(index))?;
        }
        let reply = link.read()?;
        if let Some((index, why)) = parse_rollback(&reply).filter(|it| it.0 < self.count) {
            let is_expected = EXPECTED_ERRORS.contains(&why) && !self.is_unguarded;
            ensure!(is_expected, "{}: {why}", self.describe_failure(index));
            return self.run_unguarded(link);
        }
        let replies = reply.checked().context("the target refuses a transaction")?;
        ensure!(replies != Value::Null, std::io::Error::other("the watch has ended"));
        for (index, reply) in replies.items()?.into_iter().enumerate() {
            // BF.MADD reports a failure as its last element.
            let reply = match reply {
                Value::Array(mut items) => items.pop(),
                reply => Some(reply),
            };
            if let Some(Value::Error(Refusal(why))) = reply
                && !EXPECTED_ERRORS.contains(&&*why)
            {
                return Err(anyhow!("{}: {why}", self.describe_failure(index)));
            }
        }
        *self = Batch::default();
        Ok(())
    }

    fn run_unguarded(&mut self, link: &mut Link) -> Result<()> {
        link.ask(&["CLIENT", "ROLLBACK", "OFF"])?;
        begin_transaction(link)?;
        self.is_unguarded = true;
        link.write(&self.bytes)?;
        self.read_replies(link)?;
        link.ask(&ROLLBACK_ON).map(drop)
    }

    fn describe_failure(&self, index: usize) -> String {
        let mut start = 0;
        let mut end = 0;
        let mut ranges = Vec::new();
        for _ in 0..=index {
            start = end;
            end += aof::command(&self.bytes[start..], &mut ranges).unwrap_or_default();
        }
        format!("the target refuses {}", describe(Args::new(&self.bytes[start..], &ranges)))
    }
}

/// The index of the command that has rolled a transaction back, and its error.
fn parse_rollback(reply: &Value) -> Option<(usize, &str)> {
    let Value::Error(Refusal(text)) = reply else { return None };
    let (number, why) = rollback_in(text)?;
    Some((number.checked_sub(1)?, why))
}

/// Tries new connections until the work succeeds or fails permanently.
fn retry<T>(
    failover: &mut Failover,
    database: usize,
    mut work: impl FnMut(Link) -> Result<T>,
) -> Result<T> {
    let attempt = |server: &Server| {
        let mut link = Link::open(server)?;
        if database != 0 {
            link.ask(&["SELECT", &database.to_string()])?;
        }
        work(link)
    };
    failover.retry(attempt).context("target")
}
