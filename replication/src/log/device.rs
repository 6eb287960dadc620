//! The device under a node's logs, shared by its cores (ADR 85). While it is fast, each core writes
//! its own log and rarely looks here. While it is the limit, it decides when a small write may
//! start, and collects those that would queue in the journal. In a cluster it does so on a fast
//! device too, for writes of less than a block (ADR 105). No I/O of its own.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::buffer::BlockBuffer;
use super::congestion::Congestion;
use super::gathering::{Gathering, Purpose};
use super::journal::{JOURNAL_SEGMENT, JournalHeader, JournalWriter, Piece, RecordRange};
use super::limits::{
    BLOCK_BYTES, CALM_PERIODS, CONGESTION_PERIOD_NS, CORES_PER_CHECKPOINT, FAST_AGAIN_PERCENT,
    GATHERING_NS_MAX, NEXT_WRITE_PART, OVERLAPPING_WRITES_FACTOR, PIECE_BYTES_MAX, SLOW_WRITE_NS,
    YIELDING_BYTES_PER_SECOND_MIN,
};
use super::meter::Meter;
use super::writer::LogOperation;
use crate::ids::Lsn;

/// Set in the id of a write to the journal.
const JOURNAL_ID: u64 = 1 << 63;

pub struct Device {
    is_limited: AtomicBool,
    is_spaced: AtomicBool,
    cores: usize,
    running_checkpoints: AtomicUsize,
    /// The rate of checkpoints is halved so many times, until this time.
    halvings: AtomicU32,
    yields_until_ns: AtomicU64,
    state: Mutex<DeviceState>,
}

pub struct DeviceState {
    meter: Meter,
    congestion: Congestion,
    gathering: Gathering,
    cores: u64,
    slow_write_ns: u64,
    is_slow: bool,
    journal: Option<JournalWriter>,
    /// The core with a small write to its own log in flight, which found the device idle.
    lone_writer: Option<u16>,
    last_write_bytes: usize,
    last_latency_ns: u64,
    /// In a cluster, the time from the end of one small write to the start of the next.
    spacing_ns: Option<u64>,
    next_write_ns: u64,
    /// The core that wakes up for the journal's next write.
    timer_core: Option<u16>,
    journal_writes: u64,
}

/// What a core does for the journal now.
#[derive(Debug)]
pub enum JournalStep {
    Write(LogOperation),
    WakeAt(u64),
}

impl Device {
    /// `journal` describes an empty file. Without one, writes are only spaced.
    pub fn new(cores: usize, journal: Option<JournalHeader>) -> Device {
        let state = DeviceState {
            meter: Meter::default(),
            congestion: Congestion::default(),
            gathering: Gathering::default(),
            cores: cores as u64,
            slow_write_ns: SLOW_WRITE_NS,
            is_slow: false,
            journal: journal.map(|header| JournalWriter::new(header, cores)),
            lone_writer: None,
            last_write_bytes: 0,
            last_latency_ns: 0,
            spacing_ns: None,
            next_write_ns: 0,
            timer_core: None,
            journal_writes: 0,
        };
        Device {
            is_limited: AtomicBool::new(false),
            is_spaced: AtomicBool::new(false),
            cores,
            running_checkpoints: AtomicUsize::new(0),
            halvings: AtomicU32::new(0),
            yields_until_ns: AtomicU64::new(0),
            state: Mutex::new(state),
        }
    }

    /// Sets the usual latency from which the device counts as slow.
    pub fn with_slow_write_ns(self, ns: u64) -> Device {
        self.lock().slow_write_ns = ns;
        self
    }

    pub fn is_journal_write(id: u64) -> bool {
        id & JOURNAL_ID != 0
    }

    /// Whether a core must ask before it starts a write of this size.
    #[inline]
    pub fn schedules(&self, bytes: usize) -> bool {
        self.is_limited() || bytes < BLOCK_BYTES && self.is_spaced.load(Ordering::Relaxed)
    }

    /// Spaces small writes by the round trip to a majority; 0 ends that. A leader's write need only
    /// end before a follower confirms its own, whereas replies wait for the follower's.
    pub fn set_round_trip(&self, round_trip_ns: u64, leads_all_shards: bool) {
        let period_ns = if leads_all_shards { round_trip_ns / 4 * 3 } else { round_trip_ns / 8 };
        let mut state = self.lock();
        let is_spaced = period_ns > 0 && (state.has_journal() || state.is_single_core());
        let idle_ns = period_ns.min(GATHERING_NS_MAX).saturating_sub(state.meter.idle_latency_ns());
        state.spacing_ns = is_spaced.then_some(idle_ns);
        self.is_spaced.store(is_spaced, Ordering::Relaxed);
    }

    /// Whether the device is slow, or rations writes.
    #[inline]
    pub fn is_limited(&self) -> bool {
        self.is_limited.load(Ordering::Relaxed)
    }

    /// A limited device takes one checkpoint at a time, and another one that of a few cores.
    pub fn has_room_for_checkpoint(&self) -> bool {
        let count_max =
            if self.is_limited() { 1 } else { self.cores.div_ceil(CORES_PER_CHECKPOINT) };
        self.running_checkpoints.load(Ordering::Relaxed) < count_max
    }

    /// Whether a log was written in the last second.
    pub fn is_in_use(&self, now_ns: u64) -> bool {
        now_ns < self.yields_until_ns.load(Ordering::Relaxed)
    }

    /// The part of a checkpoint's configured rate that the logs leave to it while they are in use.
    pub fn checkpoint_rate(&self, bytes_per_second: u64) -> u64 {
        let lowered = bytes_per_second >> self.halvings.load(Ordering::Relaxed);
        lowered.max(YIELDING_BYTES_PER_SECOND_MIN).min(bytes_per_second)
    }

    /// Charges a batch of catch-up, cleaning or archiving to the node's budget. Returns when the
    /// caller's next batch may start, which is now unless background work slows the logs.
    pub fn charge_background(&self, now_ns: u64, bytes: u64) -> u64 {
        self.lock().congestion.charge(now_ns, if self.is_in_use(now_ns) { bytes } else { 0 })
    }

    pub fn count_checkpoint(&self, has_begun: bool) {
        match has_begun {
            true => self.running_checkpoints.fetch_add(1, Ordering::Relaxed),
            false => self.running_checkpoints.fetch_sub(1, Ordering::Relaxed),
        };
    }

    pub fn lock(&self) -> MutexGuard<'_, DeviceState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the latency of a write that has just ended, and judges the device anew.
    pub fn record_latency(&self, state: &mut DeviceState, now_ns: u64, latency_ns: u64) {
        state.meter.on_latency(now_ns, latency_ns);
        state.last_latency_ns = latency_ns;
        let is_saving = self.running_checkpoints.load(Ordering::Relaxed) > 0;
        if let Some(halvings) = state.congestion.on_latency(now_ns, latency_ns, is_saving) {
            // Without log writes there is nothing to yield to.
            let until_ns = now_ns + u64::from(CALM_PERIODS) * CONGESTION_PERIOD_NS;
            self.halvings.store(halvings, Ordering::Relaxed);
            self.yields_until_ns.store(until_ns, Ordering::Relaxed);
        }
        let percent = if state.is_slow { FAST_AGAIN_PERCENT } else { 100 };
        state.is_slow = state.meter.usual_latency_ns() >= state.slow_write_ns / 100 * percent;
        let is_limited = state.is_slow && (state.has_journal() || state.is_single_core())
            || state.meter.counts_writes(now_ns);
        if is_limited != self.is_limited() {
            self.is_limited.store(is_limited, Ordering::Relaxed);
        }
    }
}

impl DeviceState {
    pub fn has_journal(&self) -> bool {
        self.journal.is_some()
    }

    pub fn usual_latency_ns(&self) -> u64 {
        self.meter.usual_latency_ns()
    }

    /// Counts a write towards the usual latency. Call before [`Device::record_latency`].
    pub fn on_short_write(&mut self, latency_ns: u64) {
        self.meter.on_short_write(latency_ns);
    }

    pub fn journal_writes(&self) -> u64 {
        self.journal_writes
    }

    /// The least time between two writes; 0 unless the volume is rationed.
    pub fn interval_ns(&self) -> u64 {
        self.meter.interval_ns()
    }

    pub fn is_single_core(&self) -> bool {
        self.cores == 1
    }

    /// Whether a small write of this size should start at once, and would delay no other.
    pub fn is_idle(&mut self, now_ns: u64, bytes: usize) -> bool {
        let is_empty = self.journal.as_ref().is_none_or(|journal| journal.open_bytes() == 0);
        is_empty && self.writes_in_flight() == 0 && self.start_ns(now_ns, bytes) <= now_ns
    }

    /// Whether a small write may start while another is in flight.
    pub fn allows_overlap(&self) -> bool {
        self.meter.idle_latency_ns() >= OVERLAPPING_WRITES_FACTOR * self.slow_write_ns
    }

    /// The earliest start of the next small write, which has this size now.
    pub fn start_ns(&mut self, now_ns: u64, bytes: usize) -> u64 {
        self.gathering.delay(now_ns, bytes).unwrap_or(now_ns).max(self.next_write_ns)
    }

    /// Records that a core is running while its write is half-way to a stall.
    pub fn on_overdue(&mut self, now_ns: u64) {
        self.meter.on_overdue(now_ns);
    }

    /// Records a write to a core's own log that was not reserved.
    pub fn on_own_write(&mut self, now_ns: u64) {
        self.reserve_write(now_ns);
    }

    /// Counts a write, and returns the time at which it may start.
    pub fn reserve_write(&mut self, now_ns: u64) -> u64 {
        let interval_ns = self.meter.interval_ns();
        let at_ns = if interval_ns == 0 { now_ns } else { self.next_write_ns.max(now_ns) };
        // A timer that fires late does not postpone the writes after it.
        let from_ns = self.next_write_ns.max(now_ns.saturating_sub(interval_ns));
        // Large writes do not wait, so their debt is bounded.
        let from_ns = from_ns.min(now_ns + self.cores * interval_ns);
        self.next_write_ns = if interval_ns == 0 { 0 } else { from_ns + interval_ns };
        self.meter.on_write(now_ns);
        at_ns
    }

    /// Makes other small writes gather in the journal until this one has ended.
    pub fn begin_lone_write(&mut self, core: u16, bytes: usize) {
        self.lone_writer = Some(core);
        self.last_write_bytes = bytes;
        self.gathering.end(bytes);
    }

    /// `unsent_bytes` are the core's records that have arrived meanwhile.
    pub fn end_lone_write(&mut self, core: u16, now_ns: u64, unsent_bytes: usize) {
        if self.lone_writer.take_if(|it| *it == core).is_some() {
            self.begin_gathering(now_ns, unsent_bytes);
        }
    }

    /// Adds records to the journal's next write. False if the core must write them itself.
    pub fn offer(&mut self, piece: Piece<'_>, range: RecordRange) -> bool {
        self.journal.as_mut().is_some_and(|journal| journal.offer(piece, range))
    }

    pub fn on_log_written(&mut self, core: u16, written: Lsn) {
        self.journal.iter_mut().for_each(|journal| journal.on_log_written(core, written));
    }

    /// Whether the journal has records that need not wait for the end of a write in flight.
    pub fn may_write_journal(&self) -> bool {
        let bytes = self.journal.as_ref().map_or(0, JournalWriter::open_bytes);
        let may_overlap =
            || self.allows_overlap() && bytes >= self.last_write_bytes / NEXT_WRITE_PART;
        let in_flight = self.writes_in_flight();
        bytes > 0 && (in_flight == 0 || in_flight == 1 && may_overlap())
    }

    /// A core calls this after an offer, after the end of a write, and at the time of `WakeAt`.
    pub fn poll_journal(&mut self, core: u16, now_ns: u64) -> Option<JournalStep> {
        self.timer_core.take_if(|it| *it == core);
        let bytes = self.journal.as_ref().filter(|_| self.may_write_journal())?.open_bytes();
        let start_ns = self.start_ns(now_ns, bytes);
        if now_ns < start_ns {
            let is_timer_core = *self.timer_core.get_or_insert(core) == core;
            return is_timer_core.then_some(JournalStep::WakeAt(start_ns));
        }
        let (number, offset, buffer) = self.journal.as_mut()?.take_write();
        self.last_write_bytes = bytes;
        self.timer_core = None;
        self.gathering.end(bytes);
        self.journal_writes += 1;
        self.reserve_write(now_ns);
        let (id, segment) = (number | JOURNAL_ID, JOURNAL_SEGMENT);
        Some(JournalStep::Write(LogOperation::Write { id, segment, offset, buffer }))
    }

    /// Adds the records that a successful write has made durable to `durable`.
    pub fn on_journal_written(
        &mut self,
        (id, buffer): (u64, BlockBuffer),
        now_ns: u64,
        durable: &mut Vec<RecordRange>,
    ) {
        if let Some(journal) = &mut self.journal {
            journal.on_write_done(id & !JOURNAL_ID, buffer, durable);
        }
        self.begin_gathering(now_ns, 0);
    }

    /// Stops using the journal. Its records reach the logs anyway. Returns whether it was in use.
    pub fn on_journal_failed(&mut self) -> bool {
        self.journal.take().is_some()
    }

    fn begin_gathering(&mut self, now_ns: u64, unsent_bytes: usize) {
        if self.writes_in_flight() > 0 {
            return;
        }
        if let Some(spacing_ns) = self.spacing_ns {
            self.gathering.begin(Purpose::FewerWrites, now_ns + spacing_ns, PIECE_BYTES_MAX);
        } else {
            let open_bytes = self.journal.as_ref().map_or(0, JournalWriter::open_bytes);
            // The idle latency is a minimum, and the last write may have stalled.
            let write_ns = self.last_latency_ns.min(2 * self.meter.idle_latency_ns());
            let until_ns = now_ns + write_ns.min(GATHERING_NS_MAX);
            let bytes = self.last_write_bytes + open_bytes + unsent_bytes;
            self.gathering.begin(Purpose::Latency { write_ns }, until_ns, bytes);
        }
    }

    fn writes_in_flight(&self) -> u64 {
        let of_journal = self.journal.as_ref().map_or(0, JournalWriter::writes_in_flight);
        of_journal + u64::from(self.lone_writer.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdicts after each of 20,000 short writes that cycle through these latencies.
    fn verdicts(device: &Device, latencies_us: &[u64]) -> Vec<bool> {
        let write = |latency_us: &u64| {
            let mut state = device.lock();
            state.on_short_write(latency_us * 1000);
            device.record_latency(&mut state, 0, latency_us * 1000);
            device.is_limited()
        };
        latencies_us.iter().cycle().take(20_000).map(write).collect()
    }

    #[test]
    fn the_verdict_follows_the_usual_write_and_is_steady() {
        let device = Device::new(1, None);
        let lucky = verdicts(&device, &[150, 115, 200, 130, 20, 160, 140, 180]);
        assert!(lucky.iter().all(|is_limited| *is_limited));
        let near_the_threshold = verdicts(&device, &[70, 75, 85, 90]);
        assert!(near_the_threshold.iter().all(|is_limited| *is_limited));
        let fast_with_delays = verdicts(&device, &[25, 400, 30, 900]);
        assert!(fast_with_delays[200..].iter().all(|is_limited| !is_limited));
        let slow = verdicts(&device, &[150]);
        assert!(slow[300..].iter().all(|is_limited| *is_limited));
    }
}
