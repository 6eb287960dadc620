//! Decides where a core's next records go: to its own log, or first to the node's journal, where
//! they share a write with those of other cores (ADR 85).
//!
//! Invariant: journaled records reach the core's own log within `JOURNAL_FLUSH_NS`, whatever
//! happens to the journal. So no core depends on another for its progress.

use base::limits::{AWAITED_POLL_NS, WRITE_POLL_NS_MAX};
use std::sync::Arc;

use base::directory::orders::StorageOperation;
use base::limits::{JOURNAL_FLUSH_NS, LATENCY_REPORT_NS};
use base::machine::io::{OsError, Output};
use replication::ids::Lsn;
use replication::log::device::{Device, DeviceState, JournalStep};
use replication::log::journal::RecordRange;
use replication::log::limits::{SHORT_WRITE_BYTES_MAX, STALL_NS_MIN};
use replication::log::{BlockBuffer, LogOperation, LogWriter};

use crate::context::Context;
use crate::mesh::message::Message;

#[derive(Default)]
pub(crate) struct LogScheduler {
    /// `None` until the first write.
    device: Option<Option<Arc<Device>>>,
    /// The write to the own log that is being timed.
    timed_write: Option<TimedWrite>,
    /// The device's usual latency, as of this core's last report.
    usual_latency_ns: u64,
    /// That write keeps the journal waiting.
    is_lone_writer: bool,
    /// On a fast device: the shortest latency since the last report, and the next report's time.
    fastest_ns: Option<u64>,
    next_report_ns: u64,
    /// The journal writes that this core has started.
    journal_writes: Vec<TimedWrite>,
    /// When this core must look at the journal again.
    journal_due_ns: Option<u64>,
    /// When the journaled records must go to the own log.
    flush_at_ns: u64,
    /// The last record given to the journal, until the device knows that the own log has it.
    last_journaled: Option<Lsn>,
    /// Without a journal: the time reserved for the next write.
    reserved_ns: Option<u64>,
    /// When the oldest write in flight will be half-way to a stall.
    overdue_ns: Option<u64>,
    durable_ranges: Vec<RecordRange>,
    /// The core whose thread runs this turn for this sleeping core. It starts the journal's write,
    /// which saves a wake-up, and lets all parts of a transaction share that write (ADR 107).
    stand_in: Option<u16>,
}

#[derive(Clone, Copy)]
struct TimedWrite {
    id: u64,
    began_ns: u64,
    is_short: bool,
}

impl TimedWrite {
    /// A write is timed from here, since the turn's own work is no part of its latency. A
    /// simulator's clock may not run within a turn.
    fn begin(context: &Context, id: u64, buffer: &BlockBuffer) -> TimedWrite {
        let began_ns = context.host.monotonic_ns().max(context.now.mono_ns);
        TimedWrite { id, began_ns, is_short: buffer.len() <= SHORT_WRITE_BYTES_MAX }
    }

    fn latency_ns(self, now_ns: u64) -> u64 {
        now_ns.saturating_sub(self.began_ns)
    }

    /// Tells the device of the write's end. Returns the device's usual latency.
    fn report(self, device: &Device, state: &mut DeviceState, now_ns: u64) -> u64 {
        if self.is_short {
            state.on_short_write(self.latency_ns(now_ns));
        }
        device.record_latency(state, now_ns, self.latency_ns(now_ns));
        state.usual_latency_ns()
    }
}

/// Where the unsent records go.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    /// Nowhere yet, or to the journal.
    Held,
    Own,
    /// To the own log, on an idle device.
    Lone,
    /// To the own log, at a reserved time.
    Reserved,
}

impl LogScheduler {
    /// Starts the log's operations that are due. `needs_own_log`: the journal must not be used.
    #[inline]
    pub(crate) fn start_operations(
        &mut self,
        context: &mut Context,
        log: &mut LogWriter,
        needs_own_log: bool,
    ) {
        if self.timed_write.is_some() || log.unsent_bytes() > 0 || self.is_sharing() {
            return self.schedule(context, log, needs_own_log);
        }
        while let Some(operation) = log.poll_operation() {
            context.outputs.push(Output::Log(StorageOperation::Log(operation)));
        }
    }

    /// Whether new records may leave in another core's write. True before this core's first write.
    pub(crate) fn may_use_journal(&self) -> bool {
        self.device.as_ref().is_none_or(|device| device.as_ref().is_some_and(|it| it.is_limited()))
    }

    /// How long it pays to poll for a reply that is awaited. Most writes end within twice the
    /// lower quartile of their latencies.
    #[inline]
    pub(crate) fn poll_ns(&self) -> u64 {
        match 2 * self.usual_latency_ns {
            write_ns @ AWAITED_POLL_NS..=WRITE_POLL_NS_MAX if self.has_write_in_flight() => {
                write_ns
            }
            _ => AWAITED_POLL_NS,
        }
    }

    fn has_write_in_flight(&self) -> bool {
        self.timed_write.is_some() || self.depends_on_journal()
    }

    pub(crate) fn set_stand_in(&mut self, core: Option<u16>) {
        self.stand_in = core;
    }

    /// Makes this turn look for records of other cores in the journal.
    pub(crate) fn request_journal_write(&mut self) {
        self.journal_due_ns = Some(0);
    }

    /// Whether the journal has records that the own log lacks.
    pub(crate) fn depends_on_journal(&self) -> bool {
        self.last_journaled.is_some()
    }

    /// Makes this turn write the journaled records to the own log, for a reader of that.
    pub(crate) fn request_flush(&mut self) {
        self.flush_at_ns = 0;
    }

    #[inline]
    pub(crate) fn wake_ns(&self, now_ns: u64) -> Option<u64> {
        if !self.is_sharing() {
            return None;
        }
        let flush_ns = self.last_journaled.map(|_| self.flush_at_ns);
        let is_ahead = |at_ns: &u64| *at_ns > now_ns;
        let own =
            [flush_ns, self.reserved_ns, self.overdue_ns].into_iter().flatten().filter(is_ahead);
        own.chain(self.journal_due_ns).min()
    }

    /// Handles the end of a journal write, and notifies the cores whose records it has. Returns
    /// this core's durable LSN.
    pub(crate) fn on_journal_written(
        &mut self,
        context: &mut Context,
        log: &mut LogWriter,
        (id, buffer): (u64, BlockBuffer),
        result: Result<(), OsError>,
    ) -> Lsn {
        let device = self.device.iter().flatten().next().expect("a device has started the write");
        let (now_ns, mut state) = (context.now.mono_ns, device.lock());
        for write in self.journal_writes.extract_if(.., |write| write.id == id) {
            self.usual_latency_ns = write.report(device, &mut state, now_ns);
        }
        match result {
            Ok(()) => state.on_journal_written((id, buffer), now_ns, &mut self.durable_ranges),
            Err(error) if state.on_journal_failed() => tracing::warn!(
                "cannot write the journal: {error:?}. Until a restart, each core writes only its \
                 own log, which may be slower"
            ),
            Err(_) => {}
        }
        drop(state);
        for range in self.durable_ranges.drain(..) {
            match range.core == context.id {
                true => _ = log.on_journaled(range),
                false => context.outbox.send(range.core, Message::Journaled(range)),
            }
        }
        self.journal_due_ns = Some(now_ns);
        log.durable()
    }

    #[inline]
    fn is_sharing(&self) -> bool {
        self.last_journaled.is_some()
            || self.journal_due_ns.is_some()
            || self.reserved_ns.is_some()
            || self.overdue_ns.is_some()
    }

    #[inline(never)]
    fn schedule(&mut self, context: &mut Context, log: &mut LogWriter, needs_own_log: bool) {
        let device = self.device.take().unwrap_or_else(|| context.host.log_device());
        let now_ns = context.now.mono_ns;
        let ended = self.timed_write.take_if(|write| write.id <= log.ended_writes());
        match device.as_deref() {
            Some(device)
                if device.schedules(log.unsent_bytes())
                    || self.is_sharing()
                    || self.is_lone_writer =>
            {
                self.schedule_shared(context, log, device, ended, needs_own_log);
                self.watch_oldest_write(device, now_ns);
            }
            device => {
                if let Some((device, write)) = device.zip(ended) {
                    self.report_latency(device, now_ns, write);
                }
                log.hold_small_writes(false);
                self.start_own_writes(context, log, |_| {});
            }
        }
        self.device = Some(device);
    }

    /// Tells a stall of the device from a pause of the process, which misses this wake-up.
    fn watch_oldest_write(&mut self, device: &Device, now_ns: u64) {
        let was_due = self.overdue_ns.take().is_some_and(|at_ns| now_ns >= at_ns);
        let starts =
            self.timed_write.iter().chain(&self.journal_writes).map(|write| write.began_ns);
        let Some(began_ns) = starts.min().filter(|_| device.is_limited()) else { return };
        if now_ns < began_ns + STALL_NS_MIN / 2 {
            self.overdue_ns = Some(began_ns + STALL_NS_MIN / 2);
        } else if was_due && now_ns < began_ns + STALL_NS_MIN {
            device.lock().on_overdue(now_ns);
        }
    }

    /// On a fast device the cores take its lock only for a stall, and a few times a second.
    fn report_latency(&mut self, device: &Device, now_ns: u64, write: TimedWrite) {
        let latency_ns = write.latency_ns(now_ns);
        let fastest_ns = self.fastest_ns.take().map_or(latency_ns, |it| it.min(latency_ns));
        if latency_ns < STALL_NS_MIN && now_ns < self.next_report_ns {
            self.fastest_ns = Some(fastest_ns);
            return;
        }
        let mut state = device.lock();
        device.record_latency(&mut state, now_ns, fastest_ns);
        self.usual_latency_ns = write.report(device, &mut state, now_ns);
        self.next_report_ns = now_ns + LATENCY_REPORT_NS;
    }

    fn schedule_shared(
        &mut self,
        context: &mut Context,
        log: &mut LogWriter,
        device: &Device,
        ended: Option<TimedWrite>,
        needs_own_log: bool,
    ) {
        let (core, now_ns) = (context.id, context.now.mono_ns);
        let is_flush_due = log.journaled_bytes() > 0 && now_ns >= self.flush_at_ns;
        let needs_own_log = needs_own_log || is_flush_due || !device.schedules(log.unsent_bytes());
        let has_news = ended.is_some()
            || log.unsent_bytes() > 0
            || self.journal_due_ns.is_some_and(|at_ns| now_ns >= at_ns)
            || self.last_journaled.is_some_and(|lsn| needs_own_log || log.written() >= lsn);
        if !has_news {
            return self.start_own_writes(context, log, |_| {});
        }
        let mut state = device.lock();
        if let Some(write) = ended {
            self.usual_latency_ns = write.report(device, &mut state, now_ns);
            state.end_lone_write(core, now_ns, log.unsent_bytes());
            self.is_lone_writer = false;
        }
        state.on_log_written(core, log.written());
        self.last_journaled.take_if(|lsn| log.written() >= *lsn);
        let route = match needs_own_log {
            true => Route::Own,
            false => self.choose_route(now_ns, log, &mut state),
        };
        log.hold_small_writes(route == Route::Held);
        let (unsent_bytes, mut has_started) = (log.unsent_bytes(), false);
        self.start_own_writes(context, log, |now_ns| {
            if std::mem::replace(&mut has_started, true) || route != Route::Reserved {
                state.on_own_write(now_ns);
            }
        });
        self.reserved_ns.take_if(|_| has_started || log.unsent_bytes() == 0);
        if has_started && route == Route::Lone {
            state.begin_lone_write(core, unsent_bytes);
            self.is_lone_writer = true;
        }
        let is_asked = self.journal_due_ns.is_some_and(|at_ns| now_ns >= at_ns);
        if let Some(stand_in) = self.stand_in.filter(|_| !is_asked) {
            if state.may_write_journal() {
                context.outbox.send(stand_in, Message::JournalDue);
            }
            return;
        }
        let step = state.poll_journal(core, now_ns);
        drop(state);
        self.journal_due_ns = None;
        match step {
            Some(JournalStep::Write(write)) => {
                if let LogOperation::Write { id, buffer, .. } = &write {
                    self.journal_writes.push(TimedWrite::begin(context, *id, buffer));
                }
                context.outputs.push(Output::Log(StorageOperation::Log(write)));
            }
            Some(JournalStep::WakeAt(at_ns)) => self.journal_due_ns = Some(at_ns),
            None => {}
        }
    }

    fn choose_route(&mut self, now_ns: u64, log: &mut LogWriter, state: &mut DeviceState) -> Route {
        let is_first_piece = log.journaled_bytes() == 0;
        if log.unsent_bytes() == 0 {
            Route::Held
        } else if state.is_single_core() && log.has_write_in_flight() {
            let may_overlap = state.allows_overlap() && state.interval_ns() == 0;
            if may_overlap { Route::Own } else { Route::Held }
        } else if state.is_single_core() {
            let start_ns = state.start_ns(now_ns, log.unsent_bytes());
            self.reserved_ns = Some(start_ns);
            if now_ns >= start_ns { Route::Lone } else { Route::Held }
        } else if !state.has_journal() {
            let at_ns = *self.reserved_ns.get_or_insert_with(|| state.reserve_write(now_ns));
            if now_ns >= at_ns { Route::Reserved } else { Route::Held }
        } else if self.stand_in.is_none()
            && !log.has_write_in_flight()
            && state.is_idle(now_ns, log.unsent_bytes())
        {
            Route::Lone
        } else if log.offer_unsent(|piece, range| state.offer(piece, range)) {
            self.last_journaled = Some(log.appended());
            if is_first_piece {
                self.flush_at_ns = now_ns + JOURNAL_FLUSH_NS;
            }
            Route::Held
        } else {
            Route::Own
        }
    }

    #[inline]
    fn start_own_writes(
        &mut self,
        context: &mut Context,
        log: &mut LogWriter,
        mut on_write: impl FnMut(u64),
    ) {
        while let Some(operation) = log.poll_operation() {
            if let LogOperation::Write { id, buffer, .. } = &operation {
                self.timed_write.get_or_insert_with(|| TimedWrite::begin(context, *id, buffer));
                on_write(context.now.mono_ns);
            }
            context.outputs.push(Output::Log(StorageOperation::Log(operation)));
        }
    }
}
