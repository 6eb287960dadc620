//! Counts and times commands and turns (event loop iterations), for INFO, SLOWLOG, LATENCY and
//! HOTKEYS.

use base::limits::{COMMAND_NS, TURN_CPU_PERIOD_NS, TURN_WARNED_NS, TURN_WARNING_PERIOD_NS};
use engine::args::Args;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{FAST, SKIP_SLOWLOG};

use super::Context;
use crate::connection::Connection;
use crate::metrics::hotkeys::{HotkeysRequest, Tracker};
use crate::metrics::measure::Timing;
use crate::metrics::slowlog::{SlowCommand, kept_args};
use crate::metrics::turns::TurnTimes;

/// The bytes that RESP adds to an argument.
const FRAMING_BYTES_MAX: usize = 16;

impl Context {
    /// Counts a starting command. Returns its start time if the command is timed.
    #[inline(always)]
    pub(crate) fn start_timing(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Option<Timing> {
        self.stats.commands += 1;
        let is_sampled = self.measures.calls.begin(spec);
        let must_time = self.measures.should_time(spec, args);
        (must_time || is_sampled)
            .then(|| Timing { began_ns: self.host.monotonic_ns(), is_sample: !must_time })
    }

    /// As [`Context::record_command`], for a command that may not have been timed.
    #[inline(always)]
    pub(crate) fn record_outcome(
        &mut self,
        timing: Option<Timing>,
        spec: &'static CommandSpec,
        args: Args<'_>,
        reply_bytes: usize,
    ) -> Option<SlowCommand> {
        match timing {
            Some(timing) => self.record_command(timing, spec, args, reply_bytes),
            None if reply_bytes < self.measures.logged_bytes_min => None,
            None => self.record_cost((self.host.monotonic_ns(), 0), spec, args, reply_bytes),
        }
    }

    /// Records a command's duration. Returns a log entry if the command was slow or large.
    /// `reply_bytes` is 0 if the command has no reply yet.
    #[cold]
    pub(crate) fn record_command(
        &mut self,
        timing: Timing,
        spec: &'static CommandSpec,
        args: Args<'_>,
        reply_bytes: usize,
    ) -> Option<SlowCommand> {
        let ns = self.host.monotonic_ns().saturating_sub(timing.began_ns);
        self.measures.add_time(spec, timing.is_sample, ns);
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
        self.record_cost((timing.began_ns + ns, ns), spec, args, reply_bytes)
    }

    /// Feeds the hot key tracker. Returns a log entry if the command was slow or large.
    #[cold]
    #[inline(never)]
    fn record_cost(
        &mut self,
        (ended_ns, ns): (u64, u64),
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

    /// Uncounts a command that has to wait. It is counted again when it runs.
    pub(crate) fn uncount_command(&mut self, spec: &'static CommandSpec) {
        // CONFIG RESETSTAT may have reset the counter meanwhile.
        self.stats.commands = self.stats.commands.saturating_sub(1);
        self.measures.calls.take_back(spec);
    }

    /// Counts an error reply, given by its text without the leading `-`.
    #[cold]
    pub(crate) fn count_error(&mut self, text: &[u8]) {
        self.stats.errors.count(text);
    }

    /// Counts a command that was refused after it was counted as started.
    #[cold]
    pub(crate) fn count_refused(&mut self, spec: &'static CommandSpec, text: &[u8]) {
        self.count_error(text);
        self.measures.calls.refuse(spec);
    }

    /// As [`Context::count_refused`], for a command that was never counted as started.
    #[cold]
    pub(crate) fn count_rejected(&mut self, spec: &'static CommandSpec, text: &[u8]) {
        self.count_error(text);
        self.measures.calls.reject(spec);
    }

    pub(crate) fn log_slow(&mut self, connection: &Connection, slow: SlowCommand) {
        let logs = self.measures.size_logs.iter_mut().zip(slow.sizes);
        for (log, amount) in logs.chain([(&mut self.measures.slowlog, slow.duration_us)]) {
            if let Some(amount) = amount {
                log.push(&slow, amount, connection, self.id, self.config.cores);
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
        (meter.cpu_ns, meter.cpu_read_ns) = (cpu_ns, ended_ns);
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
