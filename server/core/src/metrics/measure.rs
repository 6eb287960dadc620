//! The timing of commands, for SLOWLOG, LATENCY and the histograms. One for each core.
//!
//! A clock reading costs as much as a tenth of a small command. So by default only commands that
//! can take long are timed: with SLOWLOG's usual threshold of 10 ms nothing is missed, as the
//! others take microseconds unless they are large, and large ones are timed too. Every command is
//! timed when the threshold is below a millisecond or `latency-tracking` asks for it. The
//! same holds while HOTKEYS is tracking, or COMMANDLOG has a low size threshold.

use std::collections::{BTreeMap, VecDeque};

use base::config::Config;
use base::machine::accounts::AccountId;
use engine::args::Args;
use engine::command::spec::CommandSpec;
use engine::command::spec::category::STRING;
use engine::command::spec::flag::{FAST, SKIP_SLOWLOG, WRITE};

use super::calls::{Calls, SAMPLED_EVERY};
use super::durations::Durations;
use super::events::Events;
use super::histogram::Histograms;
use super::hotkeys::Tracker;
use super::rates::Rates;
use super::slowlog::Slowlog;
use super::stage_times::STAGES;
use super::stages::{BatchEvent, Outcome, SlowBatch, Stages, TurnEnd};

/// Below this threshold of SLOWLOG every command is timed.
const TIME_ALL_BELOW_US: i64 = 1_000;

/// The argument count and size from which a command counts as large: about 20 µs of work.
const LARGE_ARGS_MIN: usize = 64;
const LARGE_BYTES_MIN: usize = 64 * 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum TimingScope {
    /// Only commands that may be large requests for COMMANDLOG.
    #[default]
    Large,
    /// Commands that can take long.
    Heavy,
    Everything,
}

#[derive(Default)]
pub struct CommandMetrics {
    timing_scope: TimingScope,
    /// A negative value disables SLOWLOG.
    slower_than_us: i64,
    /// 0: no event is recorded.
    latency_threshold_ms: u64,
    pub(crate) latency_tracking: bool,
    pub slowlog: Slowlog,
    /// Large requests and large replies.
    pub size_logs: [Slowlog; 2],
    /// Smaller requests and replies are not recorded by COMMANDLOG or HOTKEYS.
    pub(crate) logged_bytes_min: usize,
    pub hotkeys: Option<Box<Tracker>>,
    pub events: Events,
    pub stages: Stages,
    /// SLOWLOG STAGES, newest first.
    slow_batches: VecDeque<SlowBatch>,
    pub histograms: Histograms,
    pub calls: Calls,
    /// By account: the time of commands that the account has not been given yet.
    pub(crate) user_times_ns: Vec<u64>,
    /// By command; `None` without a metrics port.
    pub durations: Option<BTreeMap<&'static str, Durations>>,
    pub rates: Rates,
}

impl CommandMetrics {
    pub fn new(config: &Config) -> CommandMetrics {
        let durations = (config.metrics.port != 0).then(BTreeMap::new);
        let mut measures = CommandMetrics { durations, ..CommandMetrics::default() };
        measures.configure(config);
        measures
    }

    #[inline]
    pub(crate) fn add_time(&mut self, spec: &'static CommandSpec, is_sample: bool, ns: u64) {
        self.calls.add_time(spec, is_sample, ns);
        if let Some(durations) = &mut self.durations {
            let calls = if is_sample { SAMPLED_EVERY } else { 1 };
            durations.entry(spec.full_name).or_default().add(ns, calls);
        }
    }

    #[inline]
    pub(crate) fn add_user_time(&mut self, AccountId(id): AccountId, is_sample: bool, ns: u64) {
        if self.user_times_ns.len() <= id as usize {
            self.user_times_ns.resize(id as usize + 1, 0);
        }
        self.user_times_ns[id as usize] += if is_sample { ns * SAMPLED_EVERY } else { ns };
    }

    /// CONFIG RESETSTAT.
    pub(crate) fn reset_counts(&mut self) {
        self.histograms.reset();
        self.calls.reset();
        self.stages.stats = Default::default();
        self.durations.iter_mut().for_each(BTreeMap::clear);
    }

    /// Applies the settings, at startup and after every CONFIG SET.
    pub fn configure(&mut self, config: &Config) {
        self.slower_than_us = config.slowlog_slower_than_us;
        self.latency_threshold_ms = config.latency_threshold_ms;
        self.latency_tracking = config.latency_tracking;
        self.slowlog.set_entries_max(config.slowlog_entries_max);
        let has_slowlog = self.slower_than_us >= 0 && config.slowlog_entries_max > 0;
        for (log, entries_max) in self.size_logs.iter_mut().zip(config.size_logs.entries_max) {
            log.set_entries_max(entries_max);
        }
        let [request, reply] =
            config.size_logs.bytes_min.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        let tracks_keys = self.hotkeys.as_ref().is_some_and(|it| it.is_active);
        self.logged_bytes_min = if tracks_keys { 0 } else { request.min(reply) };
        self.timing_scope = if self.latency_tracking
            || self.logged_bytes_min < 2 * LARGE_BYTES_MIN
            || has_slowlog && self.slower_than_us < TIME_ALL_BELOW_US
        {
            TimingScope::Everything
        } else if has_slowlog || self.latency_threshold_ms > 0 {
            TimingScope::Heavy
        } else {
            TimingScope::Large
        };
    }

    pub(crate) fn records_events(&self) -> bool {
        self.latency_threshold_ms > 0
    }

    /// Records an event if it took long enough.
    pub(crate) fn note_event(&mut self, name: &'static str, ns: u64, unix_s: i64) {
        let ms = ns / 1_000_000;
        if self.latency_threshold_ms > 0 && ms >= self.latency_threshold_ms {
            self.events.add(name, unix_s, ms);
        }
    }

    /// Sets the queueing delay of the commands that run next.
    #[inline]
    pub(crate) fn begin_waited(&mut self, ns: u64, unix_us: i64) {
        self.stages.queue_delay_ns = ns;
        if self.records_events() {
            self.note_event(STAGES[0].1, ns, unix_us / 1_000_000);
        }
    }

    pub(crate) fn end_waited(&mut self) {
        self.stages.queue_delay_ns = 0;
    }

    /// Reports the write batches completed in this turn to LATENCY and SLOWLOG STAGES.
    pub(crate) fn end_stages(
        &mut self,
        turn: TurnEnd,
        batch_events: &[BatchEvent],
        core: u16,
        unix_us: i64,
    ) {
        let (slower_than_us, threshold_ms) = (self.slower_than_us, self.latency_threshold_ms);
        let CommandMetrics { stages, events, slow_batches, slowlog, .. } = self;
        stages.end_turn(turn, batch_events, |sample, timing| {
            if threshold_ms > 0 && timing.outcome != Outcome::NoChange {
                // Skip the queue stage: `begin_waited` has recorded it, as for reads.
                let stages = STAGES.iter().zip(timing.stages_ns.map(|ns| ns / 1_000_000)).skip(1);
                for ((_, event), ms) in stages.filter(|(_, ms)| *ms >= threshold_ms) {
                    events.add(event, unix_us / 1_000_000, ms);
                }
            }
            let total_us = timing.stages_ns.iter().sum::<u64>() / 1_000;
            if u64::try_from(slower_than_us).is_ok_and(|min_us| total_us >= min_us) {
                let sample = *sample;
                let unix_s = unix_us / 1_000_000;
                let ended_ns = turn.ended_ns;
                slow_batches.push_front(SlowBatch {
                    sample,
                    passage: timing,
                    core,
                    unix_s,
                    ended_ns,
                });
                slow_batches.truncate(slowlog.entries_max());
            }
        });
    }

    /// The newest entries of SLOWLOG STAGES.
    pub(crate) fn newest_passages(&self, count: usize) -> Vec<SlowBatch> {
        self.slow_batches.iter().take(count).cloned().collect()
    }

    /// SLOWLOG RESET.
    pub(crate) fn reset_slowlog(&mut self) {
        self.slowlog.reset();
        self.slow_batches.clear();
    }

    #[inline]
    pub(crate) fn should_time(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        match self.timing_scope {
            TimingScope::Large => args.span_bytes() >= LARGE_BYTES_MIN,
            TimingScope::Heavy => is_heavy(spec, args),
            TimingScope::Everything => true,
        }
    }

    pub(crate) fn is_slow(&self, spec: &CommandSpec, ns: u64) -> bool {
        self.slower_than_us >= 0
            && ns / 1_000 >= self.slower_than_us as u64
            && !spec.has(SKIP_SLOWLOG)
    }
}

/// Whether a command can be slow. FAST commands and string writes cannot, unless their arguments
/// are large.
#[inline]
fn is_heavy(spec: &CommandSpec, args: Args<'_>) -> bool {
    let is_light =
        spec.has(FAST | SKIP_SLOWLOG) || spec.has(WRITE) && spec.categories & STRING != 0;
    !is_light || args.len() >= LARGE_ARGS_MIN || args.span_bytes() >= LARGE_BYTES_MIN
}

/// A command that is timed.
#[derive(Clone, Copy)]
pub struct Timing {
    pub(crate) began_ns: u64,
    /// Timed only as a sample, for INFO commandstats.
    pub(crate) is_sample: bool,
}

#[cfg(test)]
mod tests {
    use engine::args::OwnedArgs;
    use engine::command::table;

    use super::*;

    pub(crate) fn should_time(config: &Config, words: &[&[u8]]) -> bool {
        let mut measures = CommandMetrics::default();
        measures.configure(config);
        let args = OwnedArgs::from_words(words.iter().copied());
        let spec = table::find(words[0]).unwrap();
        measures.should_time(spec, args.as_args())
    }

    #[test]
    fn small_commands_are_not_timed_by_default() {
        let default = Config::default();
        for is_light in
            ["get k", "set k v", "incr k", "lpush k v", "zadd k 1 v", "hset k f v", "ping"]
        {
            let words: Vec<&[u8]> = is_light.split(' ').map(str::as_bytes).collect();
            assert!(!should_time(&default, &words), "{is_light}");
        }
        for heavy in ["keys *", "lrange k 0 -1", "smembers k", "debug sleep 1"] {
            let words: Vec<&[u8]> = heavy.split(' ').map(str::as_bytes).collect();
            assert!(should_time(&default, &words), "{heavy}");
        }
        assert!(should_time(&default, &[b"set", b"k", &[b'x'; 100_000]]));
        assert!(should_time(&default, &vec![&b"mset"[..]; 201]));
    }

    #[test]
    fn settings_decide_what_is_timed() {
        let with = |name: &str, value: &str| {
            let mut config = Config::default();
            config.set(name, value).unwrap();
            config
        };
        assert!(should_time(&with("slowlog-log-slower-than", "0"), &[b"get", b"k"]));
        assert!(should_time(&with("latency-tracking", "yes"), &[b"get", b"k"]));
        assert!(!should_time(&with("slowlog-log-slower-than", "-1"), &[b"keys", b"*"]));
        assert!(!should_time(&with("slowlog-max-len", "0"), &[b"keys", b"*"]));
        let mut config = with("slowlog-log-slower-than", "-1");
        config.set("latency-monitor-threshold", "10").unwrap();
        assert!(should_time(&config, &[b"keys", b"*"]));
        assert!(!should_time(&config, &[b"get", b"k"]));
    }
}
