//! Counts and times commands and turns (event loop iterations), for INFO, SLOWLOG, LATENCY and
//! HOTKEYS.

use base::limits::{COMMAND_NS, TURN_CPU_PERIOD_NS, TURN_WARNED_NS, TURN_WARNING_PERIOD_NS};
use base::machine::accounts::AccountId;
use base::machine::io::ConnId;
use engine::args::Args;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{FAST, SKIP_SLOWLOG};

use super::Context;
use crate::connection::Connection;
use crate::mesh::message::Message;
use crate::mesh::routing::forward::ForwardedHead;
use crate::metrics::calls::CallSlot;
use crate::metrics::counters::Counter;
use crate::metrics::hotkeys::{HotkeysRequest, Tracker};
use crate::metrics::measure::Timing;
use crate::metrics::slowlog::{SlowCommand, kept_args};
use crate::metrics::turns::TurnTimes;

/// The bytes that RESP adds to an argument.
const FRAMING_BYTES_MAX: usize = 16;

/// A command that has begun. It counts only once it is sure to complete, so an attempt that has to
/// wait is no call. The commands within a job count even if the job is rolled back.
#[derive(Clone, Copy)]
#[must_use]
pub(crate) struct Started {
    slot: CallSlot,
    pub timing: Option<Timing>,
}

/// The client in whose name a slow or large command is logged.
#[derive(Clone, Copy)]
pub(crate) enum LoggedClient<'a> {
    Local(&'a Connection),
    Remote { core: u16, conn: ConnId, account: AccountId },
    Gone,
}

impl LoggedClient<'_> {
    /// The client of a command that `core` has sent here.
    #[inline]
    pub(crate) fn remote(core: u16, head: &ForwardedHead) -> Self {
        LoggedClient::Remote { core, conn: head.conn, account: head.account }
    }

    #[inline]
    fn account(self) -> Option<AccountId> {
        match self {
            LoggedClient::Local(connection) => Some(connection.meter.account_id),
            LoggedClient::Remote { account, .. } => Some(account),
            LoggedClient::Gone => None,
        }
    }
}

impl Context {
    #[inline(always)]
    pub(crate) fn start_command(&mut self, spec: &'static CommandSpec, args: Args<'_>) -> Started {
        let slot = self.measures.calls.slot(spec);
        let must_time = self.measures.should_time(spec, args);
        let timing = (must_time || self.measures.calls.needs_sample(slot))
            .then(|| Timing { began_ns: self.host.monotonic_ns(), is_sample: !must_time });
        Started { slot, timing }
    }

    /// For a command that has taken several turns.
    pub(crate) fn started_at(&mut self, spec: &'static CommandSpec, began_ns: u64) -> Started {
        let timing = Some(Timing { began_ns, is_sample: false });
        Started { slot: self.measures.calls.slot(spec), timing }
    }

    /// Counts a command, and records its cost. `reply_bytes` is 0 if it has no reply yet.
    #[inline(always)]
    pub(crate) fn complete_command(
        &mut self,
        started: Started,
        spec: &'static CommandSpec,
        args: Args<'_>,
        reply_bytes: usize,
        client: LoggedClient<'_>,
    ) {
        let timing = self.count_started(started);
        self.record_outcome(timing, spec, args, reply_bytes, client);
    }

    /// Counts a command that is sure to complete. The result is for [`Context::record_outcome`].
    #[inline(always)]
    pub(crate) fn count_started(&mut self, started: Started) -> Option<Timing> {
        self.counters.add(Counter::Commands, 1);
        self.measures.calls.count(started.slot);
        started.timing
    }

    /// Counts a command whose cost is not known here.
    pub(crate) fn count_command(&mut self, spec: &'static CommandSpec) {
        self.counters.add(Counter::Commands, 1);
        self.measures.calls.begin(spec);
    }

    /// Records the cost of a command, or of one of its steps, without counting it.
    #[inline(always)]
    pub(crate) fn record_outcome(
        &mut self,
        timing: Option<Timing>,
        spec: &'static CommandSpec,
        args: Args<'_>,
        reply_bytes: usize,
        client: LoggedClient<'_>,
    ) {
        let slow = match timing {
            Some(timing) => self.record_command(timing, spec, args, reply_bytes, client.account()),
            None if reply_bytes < self.measures.logged_bytes_min => return,
            None => self.record_cost(self.host.monotonic_ns(), 0, spec, args, reply_bytes),
        };
        match (slow, client) {
            (Some(slow), LoggedClient::Local(connection)) => self.log_slow(connection, slow),
            (Some(slow), LoggedClient::Remote { core, conn, .. }) => {
                self.outbox.send(core, Message::SlowCommand { conn, slow: Box::new(slow) })
            }
            (None, _) | (_, LoggedClient::Gone) => {}
        }
    }

    /// Records a command's duration. Returns a log entry if the command was slow or large.
    #[cold]
    fn record_command(
        &mut self,
        timing: Timing,
        spec: &'static CommandSpec,
        args: Args<'_>,
        reply_bytes: usize,
        account: Option<AccountId>,
    ) -> Option<SlowCommand> {
        let ns = self.host.monotonic_ns().saturating_sub(timing.began_ns);
        self.measures.add_time(spec, timing.is_sample, ns);
        // A script's time includes its calls, and that of EXEC includes its commands.
        if let Some(account) = account
            && !self.settings.is_in_script
            && !spec.has(SKIP_SLOWLOG)
        {
            self.measures.add_user_time(account, timing.is_sample, ns);
        }
        // Charge a slow command as the number of commands that would fit in its time.
        let command_equivalents = (ns / COMMAND_NS) as usize;
        self.budget.spend_time(command_equivalents);
        let unix_s = self.now.unix_us / 1_000_000;
        if self.measures.latency_tracking {
            self.measures.histograms.add(spec, ns);
        }
        let event = if spec.has(FAST) { "fast-command" } else { "command" };
        self.measures.note_event(event, ns, unix_s);
        let bytes = reply_bytes.max(args.span_bytes() + (args.len() + 1) * FRAMING_BYTES_MAX);
        if bytes < self.measures.logged_bytes_min && !self.measures.is_slow(spec, ns) {
            return None;
        }
        self.record_cost(timing.began_ns + ns, ns, spec, args, reply_bytes)
    }

    /// Feeds the hot key tracker. Returns a log entry if the command was slow or large.
    #[cold]
    #[inline(never)]
    fn record_cost(
        &mut self,
        ended_ns: u64,
        ns: u64,
        spec: &'static CommandSpec,
        args: Args<'_>,
        reply_bytes: usize,
    ) -> Option<SlowCommand> {
        let mut sizes = [None; 2];
        // The calls of a script cause no traffic, and their time is part of the script's.
        if reply_bytes > 0 && !self.settings.is_in_script && !spec.has(SKIP_SLOWLOG) {
            let bytes = [request_bytes(args), reply_bytes].map(|bytes| bytes as u64);
            sizes = [0, 1].map(|log| {
                (0..=bytes[log] as i64)
                    .contains(&self.config.size_logs.bytes_min[log])
                    .then_some(bytes[log])
            });
            match self.measures.hotkeys.as_mut().filter(|it| it.is_active) {
                Some(tracker) if self.now.mono_ns < tracker.deadline_ns => {
                    tracker.add(spec, args, [ns, bytes[0] + bytes[1]])
                }
                Some(_) => self.track_hotkeys(&HotkeysRequest::Stop),
                None => {}
            }
        }
        let duration_us = self.measures.is_slow(spec, ns).then_some(ns / 1_000);
        if duration_us.is_some() {
            self.measures.stages.note_slow(spec, args, ns);
        } else if sizes == [None; 2] {
            return None;
        }
        let (unix_s, command) = (self.now.unix_us / 1_000_000, kept_args(spec, args));
        Some(SlowCommand { unix_s, ended_ns, duration_us, sizes, command })
    }

    pub(crate) fn track_hotkeys(&mut self, request: &HotkeysRequest) {
        let tracker = &mut self.measures.hotkeys;
        match request {
            HotkeysRequest::Start(session) => {
                *tracker = Some(Box::new(Tracker::new(session.clone(), self.rng.next_u64())))
            }
            HotkeysRequest::Stop => tracker.iter_mut().for_each(|it| it.stop(self.now.mono_ns)),
            HotkeysRequest::Reset => *tracker = None,
        }
        self.measures.configure(&self.config);
    }

    /// Counts an error reply, given by its text without the leading `-`.
    #[cold]
    pub(crate) fn count_error(&mut self, text: &[u8]) {
        self.errors.count(text);
    }

    /// Counts the error of a command that has run.
    #[cold]
    pub(crate) fn count_failed(&mut self, spec: &'static CommandSpec, text: &[u8]) {
        self.count_error(text);
        self.measures.calls.fail(spec);
    }

    /// Counts the error of a command that has not run.
    #[cold]
    pub(crate) fn count_rejected(&mut self, spec: &'static CommandSpec, text: &[u8]) {
        self.count_error(text);
        self.measures.calls.reject(spec);
    }

    pub(crate) fn log_slow(&mut self, connection: &Connection, slow: SlowCommand) {
        let logs = self.measures.size_logs.iter_mut().zip(slow.sizes);
        let logs = logs.chain([(&mut self.measures.slowlog, slow.duration_us)]);
        for (kind, (log, amount)) in logs.enumerate() {
            if let Some(amount) = amount {
                log.add(self.shared.totals.next_log_id(kind), &slow, amount, connection);
            }
        }
    }

    /// The commands that run until `CommandMetrics::end_waited` have waited since this time.
    #[inline]
    pub(crate) fn begin_delayed_commands(&mut self, since_ns: u64) {
        self.measures.begin_waited(self.now.mono_ns.saturating_sub(since_ns), self.now.unix_us);
    }

    #[inline]
    pub(crate) fn begin_turn_meter(&mut self) {
        let meter = &mut self.turn_meter;
        if self.now.mono_ns >= meter.cpu_read_ns + TURN_CPU_PERIOD_NS {
            meter.cpu_ns = self.host.thread_cpu_ns();
            meter.cpu_read_ns = self.now.mono_ns;
        }
    }

    /// Each thread has a CPU clock of its own, so the next turn reads it again.
    pub(crate) fn restart_turn_meter(&mut self) {
        self.turn_meter.cpu_read_ns = 0;
    }

    /// Charges a batch to the disk's budget for background work. Returns when the next may start.
    pub(crate) fn charge_background_io(&self, bytes: u64) -> u64 {
        let now_ns = self.now.mono_ns;
        self.host.log_device().map_or(now_ns, |device| device.charge_background(now_ns, bytes))
    }

    /// Returns the time at which the turn has ended.
    #[inline]
    pub(crate) fn end_turn_meter(&mut self) -> u64 {
        let ended_ns = self.host.monotonic_ns();
        let ns = ended_ns.saturating_sub(self.now.mono_ns);
        self.turn_meter.times.add(ns);
        if ns > TURN_CPU_PERIOD_NS {
            self.record_long_turn(ns, ended_ns);
        }
        ended_ns
    }

    #[cold]
    fn record_long_turn(&mut self, ns: u64, ended_ns: u64) {
        let meter = &mut self.turn_meter;
        let cpu_ns = self.host.thread_cpu_ns();
        let used_ns = cpu_ns.saturating_sub(meter.cpu_ns).min(ns);
        meter.cpu_ns = cpu_ns;
        meter.cpu_read_ns = ended_ns;
        meter.times.add_cpu(ns, used_ns);
        if ns > TURN_WARNED_NS && ended_ns >= meter.no_warning_before_ns {
            meter.no_warning_before_ns = ended_ns + TURN_WARNING_PERIOD_NS;
            tracing::warn!(
                core = self.id,
                "event loop stalled for {} ms ({} ms of CPU time), delaying this core's clients. \
                 Check SLOWLOG and the host's CPU load",
                ns / 1_000_000,
                used_ns / 1_000_000
            );
        }
    }

    pub(crate) fn turn_times(&self) -> &TurnTimes {
        &self.turn_meter.times
    }

    pub(crate) fn reset_turn_times(&mut self) {
        self.turn_meter.times = TurnTimes::default();
    }
}

/// The size of a command in RESP.
fn request_bytes(args: Args<'_>) -> usize {
    let header = |count: usize| count.max(1).ilog10() as usize + "*0\r\n".len();
    header(args.len())
        + args.iter_from(0).map(|arg| header(arg.len()) + arg.len() + 2).sum::<usize>()
}
