//! Finds the core that runs most of a connection's commands, by Boyer and Moore's majority vote.

/// A client that keeps changing its keys ends up being judged once in 1,024 thresholds.
const DOUBLINGS_MAX: u8 = 10;

#[derive(Debug, Default)]
pub(crate) struct Affinity {
    candidate: u16,
    /// Commands for the candidate, less those for other remote cores.
    votes: u64,
    /// The connection's command count when this vote began.
    commands_before: u64,
    /// Each result doubles the threshold.
    doublings: u8,
    /// The only core of the operation that was routed last, and the command count then.
    routed: Option<(u16, u64)>,
    /// The command count from which the connection is to move to an active core, whatever the vote.
    relocates_at: Option<u64>,
    /// The connection has begun on an active core while others were inactive, and its first
    /// commands may yet make it a listener.
    pub is_gathered: bool,
}

impl Affinity {
    /// The last `count` of the connection's `total` commands run at another core.
    #[inline]
    pub(crate) fn record(&mut self, core: u16, count: u64, total: u64) {
        if self.votes > 0 && core == self.candidate {
            self.votes += count;
        } else if self.votes >= count {
            self.votes -= count;
        } else {
            self.candidate = core;
            self.votes = count;
            self.commands_before = total.saturating_sub(count);
        }
    }

    /// For an operation that is not forwarded. `core` is `None` if it needs several.
    pub(crate) fn record_routed(&mut self, core: Option<u16>, count: u64, total: u64) {
        self.routed = core.map(|core| (core, total));
        if let Some(core) = core {
            self.record(core, count, total);
        }
    }

    /// That operation has run. It is a sample of the commands that ran with it.
    pub(crate) fn record_batch(&mut self, total: u64) {
        if let Some((core, total_before)) = self.routed.take() {
            self.record(core, total.saturating_sub(total_before), total);
        }
    }

    /// Forgets the vote, whose candidate may have become inactive. `None` cancels a relocation.
    pub(crate) fn relocate_at(&mut self, commands: Option<u64>) {
        (self.votes, self.routed, self.relocates_at) = (0, None, commands);
    }

    pub(crate) fn is_relocating(&self) -> bool {
        self.relocates_at.is_some()
    }

    /// Whether a connection that has sent `total` commands is to be offered to another core.
    #[inline]
    pub(crate) fn is_due(&self, threshold: u32, total: u64) -> bool {
        match self.relocates_at {
            Some(commands) => total >= commands && threshold > 0,
            None => self.is_gathered || self.has_reached(threshold),
        }
    }

    /// A threshold of 0 is never reached.
    #[inline]
    fn has_reached(&self, threshold: u32) -> bool {
        self.votes > 0 && threshold > 0 && self.votes >> self.doublings >= u64::from(threshold)
    }

    /// Ends the vote. Returns the candidate if its lead is two thirds of all commands.
    pub(crate) fn take_result(&mut self, total: u64) -> Option<u16> {
        let commands = total.saturating_sub(self.commands_before);
        let has_won = 3 * std::mem::take(&mut self.votes) >= 2 * commands;
        self.doublings = (self.doublings + u8::from(has_won)).min(DOUBLINGS_MAX);
        has_won.then_some(self.candidate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The results for 10,000 commands that repeat `pattern`. Core 0 is the connection's own.
    fn results(pattern: &[u16]) -> Vec<u16> {
        let (mut affinity, mut results) = (Affinity::default(), Vec::new());
        for (total, core) in (1..=10_000).zip(pattern.iter().cycle()).filter(|it| *it.1 != 0) {
            affinity.record(*core, 1, total);
            if affinity.has_reached(1000) {
                results.extend(affinity.take_result(total));
            }
        }
        results
    }

    #[test]
    fn only_a_clear_majority_wins_and_each_result_doubles_the_threshold() {
        assert_eq!(results(&[3]), [3; 3]);
        assert_eq!(results(&[2, 3, 3, 3, 3, 3, 3, 3, 3, 3]), [3; 3]);
        assert!([&[0, 1][..], &[1, 2, 3], &[1, 1, 2]].iter().all(|it| results(it).is_empty()));
    }
}
