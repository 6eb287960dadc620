//! The replica's side of PSYNC, on a thread of its own. It writes all that arrives to files and
//! never waits for the target, so the source's output buffer stays small.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::feed::lock;
use super::shard::{self, Outage, SOURCE_RESTARTED, Shard};
use crate::ctl::client::{Link, Refusal, UNEXPECTED, check_silence, escape_controls};
use crate::ctl::import::source::Source;
use crate::ctl::import::stores::{spool_error, spool_file};

/// Spool space is freed in units of this size.
const SEGMENT_BYTES: u64 = 64 << 20;
const ACK_EVERY: Duration = Duration::from_millis(100);
/// The resolution of arrival times.
const ARRIVAL_STEP: Duration = Duration::from_millis(100);
/// Limit on full resyncs, each of which costs the source a fork.
const SNAPSHOTS_MAX: usize = 5;

/// What was received from the source and not yet replayed, buffered in temporary files.
#[derive(Default)]
pub(super) struct Spool {
    /// The snapshot and the offset at which the stream resumes. Precedes the segments.
    pub snapshot: Option<(Source, u64)>,
    /// Files of the stream, and their unread parts.
    segments: VecDeque<(Arc<File>, Range<u64>)>,
    /// Offsets of the stream, and when they arrived.
    arrivals: VecDeque<(u64, Instant)>,
    pub replication_id: Option<String>,
    pub offset: u64,
    pub snapshot_bytes: u64,
    pub is_streaming: bool,
    pub failure: Option<anyhow::Error>,
}

struct Receiver {
    shard: Shard,
    /// The values of `--psync-command`.
    psync: Vec<String>,
    directory: PathBuf,
    spool: Arc<Mutex<Spool>>,
    outage: Outage,
    snapshot_count: usize,
}

/// The thread ends at a failure, or with the process.
pub(super) fn start(shard: Shard, psync: Vec<String>, directory: PathBuf) -> Arc<Mutex<Spool>> {
    let (shared, outage) = (Arc::<Mutex<Spool>>::default(), Outage::default());
    let spool = shared.clone();
    let mut receiver = Receiver { shard, psync, directory, spool, outage, snapshot_count: 0 };
    std::thread::spawn(move || {
        let Err(error) = receiver.run();
        lock(&receiver.spool).failure = Some(error);
    });
    shared
}

impl Spool {
    /// When the bytes at `offset` arrived, and at most how many came then. Forgets earlier times.
    pub(crate) fn arrival(&mut self, offset: u64) -> (Option<Instant>, u64) {
        while self.arrivals.get(1).is_some_and(|(start, _)| *start <= offset) {
            self.arrivals.pop_front();
        }
        let len = self.arrivals.get(1).map_or(u64::MAX, |(start, _)| start - offset);
        (self.arrivals.front().map(|(_, at)| *at), len)
    }

    /// The location of the stream's next bytes.
    pub(super) fn take(&mut self, bytes_max: u64) -> Option<(Arc<File>, Range<u64>)> {
        if self.segments.len() > 1 && self.segments[0].1.is_empty() {
            self.segments.pop_front();
        }
        let (file, unread) = self.segments.front_mut()?;
        let taken = unread.start..unread.end.min(unread.start + bytes_max);
        unread.start = taken.end;
        (!taken.is_empty()).then(|| (file.clone(), taken))
    }
}

impl Receiver {
    fn run(&mut self) -> Result<Infallible> {
        loop {
            let Err(error) = self.synchronize().and_then(|link| self.receive_stream(link));
            lock(&self.spool).is_streaming = false;
            self.outage.wait_or_fail(&self.shard, error)?;
        }
    }

    fn synchronize(&mut self) -> Result<Link> {
        let mut link = self.shard.connect()?;
        // Valkey chooses the snapshot's format by the version. Other servers refuse that option.
        for option in [["capa", "eof"], ["capa", "psync2"], ["version", "9.0.0"]] {
            link.send(&["REPLCONF", option[0], option[1]])?;
            link.read()?;
        }
        let (id, next) = match &*lock(&self.spool) {
            Spool { replication_id: Some(id), offset, .. } => (id.clone(), *offset as i64 + 1),
            _ => ("?".into(), -1),
        };
        if std::mem::take(&mut self.shard.has_restarted) && next > 0 {
            // A snapshot of an orderly stop continues the stream.
            let info = shard::info(&mut link, "replication")?;
            let continues = info.text("master_replid2").is_ok_and(|it| it == id)
                && info.number("second_repl_offset").is_ok_and(|it| it as i64 >= next);
            ensure!(continues, SOURCE_RESTARTED);
        }
        link.send(&[self.psync_name(), &id, &next.to_string()])?;
        let reply = String::from_utf8_lossy(&link.line()?).into_owned();
        if let Some(why) = reply.strip_prefix('-') {
            return Err(Refusal(escape_controls(why)))
                .context("PSYNC fails (see --psync-command and --scan)");
        }
        self.outage.end();
        match reply.split(' ').collect::<Vec<_>>()[..] {
            ["+CONTINUE"] => {}
            ["+CONTINUE", id] => lock(&self.spool).replication_id = Some(id.into()),
            ["+FULLRESYNC", id, offset, ..] => {
                let snapshot = self.receive_snapshot(&link.line()?, &mut link)?;
                self.restart(id.into(), offset.parse()?, snapshot);
            }
            // After `rename-command`, Redis answers as it answers SYNC.
            _ => {
                let snapshot = self.receive_snapshot(reply.as_bytes(), &mut link)?;
                self.restart(
                    snapshot.property("repl-id")?,
                    snapshot.property("repl-offset")?,
                    snapshot,
                );
            }
        }
        lock(&self.spool).is_streaming = true;
        Ok(link)
    }

    fn restart(&self, id: String, offset: u64, snapshot: Source) {
        let (snapshot, replication_id) = (Some((snapshot, offset)), Some(id));
        *lock(&self.spool) = Spool { snapshot, replication_id, offset, ..Spool::default() };
    }

    fn psync_name(&self) -> &str {
        let (node, mut names) = (self.shard.name() + "=", self.psync.iter().map(String::as_str));
        let node_specific = names.clone().find_map(|name| name.strip_prefix(&node));
        node_specific.or_else(|| names.find(|name| !name.contains('='))).unwrap_or("PSYNC")
    }

    /// A diskless snapshot has no length. A mark ends it, and nothing follows before an ACK.
    fn receive_snapshot(&mut self, head: &[u8], link: &mut Link) -> Result<Source> {
        self.snapshot_count += 1;
        ensure!(
            self.snapshot_count <= SNAPSHOTS_MAX,
            "{SNAPSHOTS_MAX} snapshots were not enough: raise the source's repl-backlog-size, \
             and its client-output-buffer-limit for replicas"
        );
        let mut file = spool_file(&self.directory)?;
        let mark = head.strip_prefix(b"$EOF:").unwrap_or_default();
        let len = match String::from_utf8_lossy(head).strip_prefix('$') {
            Some(digits) if mark.is_empty() => digits.parse().context(UNEXPECTED)?,
            Some(_) => u64::MAX,
            None => bail!("the source sends no snapshot: {}", head.escape_ascii()),
        };
        let (mut received, mut tail) = (0, Vec::new());
        while received < len && (mark.is_empty() || tail != mark) {
            let bytes = link.bytes()?;
            let count = (len - received).min(bytes.len() as u64) as usize;
            file.write_all(&bytes[..count]).map_err(spool_error)?;
            tail.extend_from_slice(&bytes[count.saturating_sub(mark.len())..count]);
            tail.drain(..tail.len().saturating_sub(mark.len()));
            link.consume(count);
            received += count as u64;
            lock(&self.spool).snapshot_bytes = received;
        }
        file.set_len(received - mark.len() as u64).map_err(spool_error)?;
        Source::of_file(file)
    }

    fn receive_stream(&self, mut link: Link) -> Result<Infallible> {
        let (mut last_received, mut ack_at) = (Instant::now(), Instant::now());
        loop {
            if Instant::now() >= ack_at {
                // With a true offset, WAIT would count this program and FAILOVER might choose it.
                link.send(&["REPLCONF", "ACK", "0"])?;
                ack_at = Instant::now() + ACK_EVERY;
            }
            if link.poll()? {
                let len = self.append(link.bytes()?)?;
                link.consume(len);
                last_received = Instant::now();
            }
            check_silence(last_received)?;
        }
    }

    fn append(&self, bytes: &[u8]) -> Result<usize> {
        let mut spool = lock(&self.spool);
        if spool.segments.back().is_none_or(|(_, unread)| unread.end >= SEGMENT_BYTES) {
            spool.segments.push_back((Arc::new(spool_file(&self.directory)?), 0..0));
        }
        let (file, unread) = spool.segments.back_mut().expect("there is one by now");
        file.write_all_at(bytes, unread.end).map_err(spool_error)?;
        unread.end += bytes.len() as u64;
        if spool.arrivals.back().is_none_or(|(_, at)| at.elapsed() >= ARRIVAL_STEP) {
            let arrival = (spool.offset, Instant::now());
            spool.arrivals.push_back(arrival);
        }
        spool.offset += bytes.len() as u64;
        Ok(bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spooled_bytes_keep_their_arrival_time() {
        let [early, late] = [0, 7].map(|s| Instant::now() + Duration::from_secs(s));
        let mut spool = Spool { arrivals: [(10, early), (50, late)].into(), ..Spool::default() };
        assert_eq!(spool.arrival(49), (Some(early), 1));
        assert_eq!(spool.arrival(50), (Some(late), u64::MAX));
    }
}
