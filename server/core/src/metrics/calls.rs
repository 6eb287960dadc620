//! Per-core calls, rejections, failures and time of each command, for INFO commandstats. Counting a
//! call is one lookup in a fixed-size hash table.
//!
//! Small commands are normally not timed (see `measure`). For these statistics only, one call in
//! [`SAMPLED_EVERY`] is, and the others are assumed to take the samples' mean.

use std::collections::BTreeMap;

use engine::command::spec::CommandSpec;

/// One in this many calls is timed. Two clock reads cost about 10 % of a small command, so sampling
/// costs about 0.2 %.
pub(super) const SAMPLED_EVERY: u64 = 64;

/// Table slots: a power of two, at least twice the number of commands and subcommands.
const TABLE_SLOTS: usize = 2048;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallCounts {
    pub calls: u64,
    /// Rejected before execution: bad arguments, out of memory, or not allowed in a transaction.
    pub rejected: u64,
    pub failed: u64,
    /// Calls timed because they may be slow, and their total time.
    timed: u64,
    timed_ns: u64,
    sampled: u64,
    sampled_ns: u64,
}

impl CallCounts {
    /// The estimated total time of all calls, in microseconds.
    pub fn usec(&self) -> u64 {
        let untimed = u128::from(self.calls.saturating_sub(self.timed));
        let untimed_ns = match self.sampled {
            0 => 0,
            sampled => u128::from(self.sampled_ns) * untimed / u128::from(sampled),
        };
        ((u128::from(self.timed_ns) + untimed_ns) / 1_000) as u64
    }

    pub fn add(&mut self, other: &CallCounts) {
        self.calls += other.calls;
        self.rejected += other.rejected;
        self.failed += other.failed;
        self.timed += other.timed;
        self.timed_ns += other.timed_ns;
        self.sampled += other.sampled;
        self.sampled_ns += other.sampled_ns;
    }
}

/// Keyed by the address of the `CommandSpec`, so that counting a call needs no name.
pub struct Calls(Box<[(Option<&'static CommandSpec>, CallCounts); TABLE_SLOTS]>);

/// A command's place in [`Calls`], which it keeps.
#[derive(Clone, Copy)]
pub(crate) struct CallSlot(usize);

impl Default for Calls {
    fn default() -> Calls {
        Calls(Box::new([(None, CallCounts::default()); TABLE_SLOTS]))
    }
}

impl Calls {
    #[inline]
    pub(crate) fn slot(&mut self, spec: &'static CommandSpec) -> CallSlot {
        let address = std::ptr::from_ref(spec) as usize;
        let mut index = address.wrapping_mul(0x9E37_79B9) >> 19;
        loop {
            index %= TABLE_SLOTS;
            let occupant = &mut self.0[index].0;
            if occupant.is_some_and(|it| std::ptr::eq(it, spec)) || claim_if_free(occupant, spec) {
                return CallSlot(index);
            }
            index += 1;
        }
    }

    pub(crate) fn counts_mut(&mut self, spec: &'static CommandSpec) -> &mut CallCounts {
        let CallSlot(index) = self.slot(spec);
        &mut self.0[index].1
    }

    /// Whether to time the next call as a sample.
    #[inline]
    pub(crate) fn needs_sample(&self, CallSlot(index): CallSlot) -> bool {
        self.0[index % TABLE_SLOTS].1.calls.is_multiple_of(SAMPLED_EVERY)
    }

    #[inline]
    pub(crate) fn count(&mut self, CallSlot(index): CallSlot) {
        self.0[index % TABLE_SLOTS].1.calls += 1;
    }

    /// Counts a call. Returns whether to time it as a sample.
    pub fn begin(&mut self, spec: &'static CommandSpec) -> bool {
        let slot = self.slot(spec);
        let needs_sample = self.needs_sample(slot);
        self.count(slot);
        needs_sample
    }

    pub(crate) fn reset(&mut self) {
        self.0.iter_mut().for_each(|(_, counts)| *counts = CallCounts::default());
    }

    /// Counts a command that was rejected, and is no call.
    pub(crate) fn reject(&mut self, spec: &'static CommandSpec) {
        self.counts_mut(spec).rejected += 1;
    }

    pub fn fail(&mut self, spec: &'static CommandSpec) {
        self.counts_mut(spec).failed += 1;
    }

    pub(crate) fn add_time(&mut self, spec: &'static CommandSpec, is_sample: bool, ns: u64) {
        let counts = self.counts_mut(spec);
        let (count, sum_ns) = match is_sample {
            true => (&mut counts.sampled, &mut counts.sampled_ns),
            false => (&mut counts.timed, &mut counts.timed_ns),
        };
        *count += 1;
        *sum_ns += ns;
    }

    /// By full name.
    pub fn all(&self) -> BTreeMap<String, CallCounts> {
        let used = self.0.iter().filter(|(_, c)| c.calls + c.rejected + c.failed > 0);
        used.filter_map(|(spec, counts)| Some(((*spec)?.full_name.into(), *counts))).collect()
    }
}

fn claim_if_free(occupant: &mut Option<&'static CommandSpec>, spec: &'static CommandSpec) -> bool {
    std::ptr::eq(*occupant.get_or_insert(spec), spec)
}

pub(crate) fn info_commandstats(calls: &BTreeMap<String, CallCounts>) -> String {
    let mut text = String::from("# Commandstats\r\n");
    for (name, counts) in calls {
        let &CallCounts { calls, rejected, failed, .. } = counts;
        let usec = counts.usec();
        text += &format!(
            "cmdstat_{name}:calls={calls},usec={usec},usec_per_call={:.2},\
             rejected_calls={rejected},failed_calls={failed}\r\n",
            usec as f64 / calls.max(1) as f64,
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use engine::command::table;

    use super::*;

    fn spec(name: &str) -> &'static CommandSpec {
        table::find(name.as_bytes()).unwrap()
    }

    #[test]
    fn every_command_has_its_own_slot() {
        let mut calls = Calls::default();
        let mut count = 0;
        for spec in table::all().flat_map(|spec| spec.subcommands.iter().chain([spec])) {
            calls.begin(spec);
            count += 1;
        }
        assert!(count * 2 <= TABLE_SLOTS, "{count}");
        let all = calls.all();
        assert_eq!(all.len(), count);
        assert!(all.values().all(|counts| counts.calls == 1));
        assert!(all.contains_key("config|get") && all.contains_key("get"));
    }

    #[test]
    fn untimed_calls_are_estimated_from_samples() {
        let (mut calls, get) = (Calls::default(), spec("get"));
        let mut sampled = 0;
        for _ in 0..640 {
            if calls.begin(get) {
                sampled += 1;
                calls.add_time(get, true, 2_000);
            }
        }
        assert_eq!(sampled, 10);
        // Two of the calls were timed because they were large.
        calls.add_time(get, false, 50_000);
        calls.add_time(get, false, 70_000);
        calls.fail(get);
        calls.reject(get);
        let counts = calls.all()["get"];
        assert_eq!((counts.calls, counts.rejected, counts.failed), (640, 1, 1));
        assert_eq!(counts.usec(), 638 * 2 + 120);
        let text = info_commandstats(&calls.all());
        let line =
            "cmdstat_get:calls=640,usec=1396,usec_per_call=2.18,rejected_calls=1,failed_calls=1";
        assert_eq!(text, format!("# Commandstats\r\n{line}\r\n"));
        assert_eq!(CallCounts::default().usec(), 0);
    }

    #[test]
    fn only_completed_commands_are_calls() {
        let (mut calls, blpop) = (Calls::default(), spec("blpop"));
        let slot = calls.slot(blpop);
        assert!(calls.all().is_empty());
        calls.reject(blpop);
        calls.reset();
        calls.count(slot);
        let counts = calls.all()["blpop"];
        assert_eq!((counts.calls, counts.rejected, counts.failed), (1, 0, 0));
    }
}
