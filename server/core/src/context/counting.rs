//! Counting and timing of commands and turns (event loop passes).

use base::limits::{COMMAND_NS, TURN_CPU_PERIOD_NS, TURN_WARNED_NS, TURN_WARNING_PERIOD_NS};
use engine::args::Args;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::FAST;

use super::Context;
use crate::connection::Connection;
use crate::metrics::measure::Timing;
use crate::metrics::slowlog::{SlowCommand, kept_args};
use crate::metrics::turns::TurnTimes;

impl Context {
    /// Counts a starting command. Returns its start time if the command is timed.
    #[inline]
    pub(crate) fn start_timing(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Option<Timing> {
        self.stats.commands += 1;
        let sample = self.measures.calls.begin(spec);
        let times = self.measures.times(spec, args);
        (times || sample).then(|| Timing { began_ns: self.host.monotonic_ns(), sample: !times })
    }

    /// Records a command's duration. Returns a SLOWLOG entry if the command was slow.
    #[cold]
    pub(crate) fn note_command(
        &mut self,
        timing: Timing,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Option<SlowCommand> {
        let ns = self.host.monotonic_ns().saturating_sub(timing.began_ns);
        self.measures.add_time(spec, timing.sample, ns);
        // Charge a slow command as the number of commands that would fit in its time.
        let meanwhile = (ns / COMMAND_NS) as usize;
        self.budget.spend_time(meanwhile);
        let unix_s = self.now.unix_us / 1_000_000;
        if self.measures.tracking {
            self.measures.histograms.add(spec, ns);
        }
        let event = if spec.has(FAST) { "fast-command" } else { "command" };
        self.measures.note_event(event, ns, unix_s);
        if !self.measures.is_slow(spec, ns) {
            return None;
        }
        self.measures.stages.note_slow(spec, args, ns);
        Some(SlowCommand {
            unix_s,
            ended_ns: timing.began_ns + ns,
            duration_us: ns / 1_000,
            command: kept_args(spec, args),
        })
    }

    /// Uncounts a command that has to wait. It is counted again when it runs.
    pub(crate) fn uncount(&mut self, spec: &'static CommandSpec) {
        // CONFIG RESETSTAT may have reset the counter meanwhile.
        self.stats.commands = self.stats.commands.saturating_sub(1);
        self.measures.calls.take_back(spec);
    }

    /// Counts an error reply, given by its text without the leading `-`.
    #[cold]
    pub(crate) fn count_error(&mut self, text: &[u8]) {
        self.stats.errors.count(text);
    }

    #[cold]
    pub(crate) fn count_refused(&mut self, spec: &'static CommandSpec, text: &[u8]) {
        self.count_error(text);
        self.measures.calls.refuse(spec);
    }

    /// As [`Context::count_refused`], for a command that was not counted as begun.
    #[cold]
    pub(crate) fn count_rejected(&mut self, spec: &'static CommandSpec, text: &[u8]) {
        self.count_error(text);
        self.measures.calls.reject(spec);
    }

    pub(crate) fn log_slow(&mut self, connection: &Connection, slow: SlowCommand) {
        self.measures.slowlog.push(slow, connection, self.id, self.config.cores);
    }

    /// The commands that run until `Measures::end_waited` have waited since this time.
    #[inline]
    pub(crate) fn begin_waited(&mut self, since_ns: u64) {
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
            self.note_long_turn(ns, ended_ns);
        }
        ended_ns
    }

    #[cold]
    fn note_long_turn(&mut self, ns: u64, ended_ns: u64) {
        let meter = &mut self.turn_meter;
        let cpu_ns = self.host.thread_cpu_ns();
        let used_ns = cpu_ns.saturating_sub(meter.cpu_ns).min(ns);
        (meter.cpu_ns, meter.cpu_read_ns) = (cpu_ns, ended_ns);
        meter.times.add_cpu(ns, used_ns);
        if ns > TURN_WARNED_NS && ended_ns >= meter.no_warning_before_ns {
            meter.no_warning_before_ns = ended_ns + TURN_WARNING_PERIOD_NS;
            tracing::warn!(
                core = self.id,
                "event loop stalled for {} ms ({} ms of CPU time), delaying this core's clients",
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
