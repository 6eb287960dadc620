//! The timing of commands, for SLOWLOG, LATENCY and the histograms. One for each core.
//!
//! A clock reading costs as much as a tenth of a small command. So by default only commands that
//! can take long are timed: with SLOWLOG's usual threshold of 10 ms nothing is missed, as the
//! others take microseconds unless they are large, and large ones are timed too. Every command is
//! timed when the threshold is below a millisecond or `latency-tracking` asks for it. The same
//! holds while HOTKEYS is tracking, or COMMANDLOG has a low size threshold.

use std::collections::{BTreeMap, VecDeque};

use base::config::Config;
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
use super::stages::{BatchNews, Outcome, SlowPassage, Stages, TurnEnd};

/// Below this threshold of SLOWLOG every command is timed.
const TIME_ALL_BELOW_US: i64 = 1_000;

/// The argument count and size from which a command counts as large: about 20 µs of work.
const LARGE_WORDS_MIN: usize = 64;
const LARGE_BYTES_MIN: usize = 64 * 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Timed {
    /// Only commands that may be large requests for COMMANDLOG.
    #[default]
    Large,
    /// Commands that can take long.
    Heavy,
    Everything,
}

#[derive(Default)]
pub struct Measures {
    timed: Timed,
    /// A negative value disables SLOWLOG.
    slower_than_us: i64,
    /// 0: no event is recorded.
    latency_threshold_ms: u64,
    pub(crate) tracking: bool,
    pub slowlog: Slowlog,
    /// Large requests and large replies.
    pub size_logs: [Slowlog; 2],
    /// The size of a smaller request or reply is of no interest.
    pub(crate) noted_bytes_min: usize,
    pub hotkeys: Option<Box<Tracker>>,
    pub events: Events,
    pub stages: Stages,
    /// SLOWLOG STAGES, newest first.
    slow_passages: VecDeque<SlowPassage>,
    pub histograms: Histograms,
    pub calls: Calls,
    /// By command; `None` without a metrics port.
    pub durations: Option<BTreeMap<&'static str, Durations>>,
    pub rates: Rates,
}

impl Measures {
    pub fn new(config: &Config) -> Measures {
        let durations = (config.metrics.port != 0).then(BTreeMap::new);
        let mut measures = Measures { durations, ..Measures::default() };
        measures.configure(config);
        measures
    }

    #[inline]
    pub fn add_time(&mut self, spec: &'static CommandSpec, sample: bool, ns: u64) {
        self.calls.add_time(spec, sample, ns);
        if let Some(durations) = &mut self.durations {
            let calls = if sample { SAMPLED_EVERY } else { 1 };
            durations.entry(spec.full_name).or_default().add(ns, calls);
        }
    }

    /// CONFIG RESETSTAT.
    pub fn reset_counts(&mut self) {
        self.histograms.reset();
        self.calls = Calls::default();
        self.stages.figures = Default::default();
        self.durations.iter_mut().for_each(BTreeMap::clear);
    }

    /// Applies the settings, at startup and after every CONFIG SET.
    pub fn configure(&mut self, config: &Config) {
        self.slower_than_us = config.slowlog_slower_than_us;
        self.latency_threshold_ms = config.latency_threshold_ms;
        self.tracking = config.latency_tracking;
        self.slowlog.set_entries_max(config.slowlog_entries_max);
        let slow = self.slower_than_us >= 0 && config.slowlog_entries_max > 0;
        for (log, entries_max) in self.size_logs.iter_mut().zip(config.size_logs.entries_max) {
            log.set_entries_max(entries_max);
        }
        let [request, reply] =
            config.size_logs.bytes_min.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        let tracks_keys = self.hotkeys.as_ref().is_some_and(|it| it.is_active);
        self.noted_bytes_min = if tracks_keys { 0 } else { request.min(reply) };
        self.timed = if self.tracking
            || self.noted_bytes_min < 2 * LARGE_BYTES_MIN
            || slow && self.slower_than_us < TIME_ALL_BELOW_US
        {
            Timed::Everything
        } else if slow || self.latency_threshold_ms > 0 {
            Timed::Heavy
        } else {
            Timed::Large
        };
    }

    pub fn records_events(&self) -> bool {
        self.latency_threshold_ms > 0
    }

    /// Records an event if it took long enough.
    pub fn note_event(&mut self, name: &'static str, ns: u64, unix_s: i64) {
        let ms = ns / 1_000_000;
        if self.latency_threshold_ms > 0 && ms >= self.latency_threshold_ms {
            self.events.add(name, unix_s, ms);
        }
    }

    /// Sets the queueing delay of the commands that run next.
    #[inline]
    pub fn begin_waited(&mut self, ns: u64, unix_us: i64) {
        self.stages.waited_ns = ns;
        if self.records_events() {
            self.note_event(STAGES[0].1, ns, unix_us / 1_000_000);
        }
    }

    pub fn end_waited(&mut self) {
        self.stages.waited_ns = 0;
    }

    /// Reports the write batches completed in this turn to LATENCY and SLOWLOG STAGES.
    pub fn end_stages(&mut self, turn: TurnEnd, news: &[BatchNews], core: u16, unix_us: i64) {
        let (slower_than_us, threshold_ms) = (self.slower_than_us, self.latency_threshold_ms);
        let Measures { stages, events, slow_passages, slowlog, .. } = self;
        stages.end_turn(turn, news, |sample, passage| {
            if threshold_ms > 0 && passage.outcome != Outcome::NoChange {
                // Skip the queue stage: `begin_waited` has recorded it, as for reads.
                let stages = STAGES.iter().zip(passage.stages_ns.map(|ns| ns / 1_000_000)).skip(1);
                for ((_, event), ms) in stages.filter(|(_, ms)| *ms >= threshold_ms) {
                    events.add(event, unix_us / 1_000_000, ms);
                }
            }
            let total_us = passage.stages_ns.iter().sum::<u64>() / 1_000;
            if u64::try_from(slower_than_us).is_ok_and(|least_us| total_us >= least_us) {
                let (sample, unix_s, ended_ns) = (*sample, unix_us / 1_000_000, turn.ended_ns);
                slow_passages.push_front(SlowPassage { sample, passage, core, unix_s, ended_ns });
                slow_passages.truncate(slowlog.entries_max());
            }
        });
    }

    pub fn newest_passages(&self, count: usize) -> Vec<SlowPassage> {
        self.slow_passages.iter().take(count).cloned().collect()
    }

    /// SLOWLOG RESET.
    pub fn reset_slowlog(&mut self) {
        self.slowlog.reset();
        self.slow_passages.clear();
    }

    #[inline]
    pub(crate) fn times(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        match self.timed {
            Timed::Large => args.span_bytes() >= LARGE_BYTES_MIN,
            Timed::Heavy => is_heavy(spec, args),
            Timed::Everything => true,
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
    let light = spec.has(FAST | SKIP_SLOWLOG) || spec.has(WRITE) && spec.categories & STRING != 0;
    !light || args.len() >= LARGE_WORDS_MIN || args.span_bytes() >= LARGE_BYTES_MIN
}

/// A command that is timed.
#[derive(Clone, Copy)]
pub struct Timing {
    pub(crate) began_ns: u64,
    /// Timed only as a sample, for INFO commandstats.
    pub(crate) sample: bool,
}

#[cfg(test)]
mod tests {
    use engine::args::OwnedArgs;
    use engine::command::table;

    use super::*;

    pub(crate) fn times(config: &Config, words: &[&[u8]]) -> bool {
        let mut measures = Measures::default();
        measures.configure(config);
        let args = OwnedArgs::from_words(words.iter().copied());
        let spec = table::find(words[0]).unwrap();
        measures.times(spec, args.as_args())
    }

    #[test]
    fn small_commands_are_not_timed_by_default() {
        let default = Config::default();
        for light in ["get k", "set k v", "incr k", "lpush k v", "zadd k 1 v", "hset k f v", "ping"]
        {
            let words: Vec<&[u8]> = light.split(' ').map(str::as_bytes).collect();
            assert!(!times(&default, &words), "{light}");
        }
        for heavy in ["keys *", "lrange k 0 -1", "smembers k", "debug sleep 1"] {
            let words: Vec<&[u8]> = heavy.split(' ').map(str::as_bytes).collect();
            assert!(times(&default, &words), "{heavy}");
        }
        assert!(times(&default, &[b"set", b"k", &[b'x'; 100_000]]));
        assert!(times(&default, &vec![&b"mset"[..]; 201]));
    }

    #[test]
    fn settings_decide_what_is_timed() {
        let with = |name: &str, value: &str| {
            let mut config = Config::default();
            config.set(name, value).unwrap();
            config
        };
        assert!(times(&with("slowlog-log-slower-than", "0"), &[b"get", b"k"]));
        assert!(times(&with("latency-tracking", "yes"), &[b"get", b"k"]));
        assert!(!times(&with("slowlog-log-slower-than", "-1"), &[b"keys", b"*"]));
        assert!(!times(&with("slowlog-max-len", "0"), &[b"keys", b"*"]));
        let mut config = with("slowlog-log-slower-than", "-1");
        config.set("latency-monitor-threshold", "10").unwrap();
        assert!(times(&config, &[b"keys", b"*"]));
        assert!(!times(&config, &[b"get", b"k"]));
    }
}
