//! `activedefrag` and the `active-defrag-…` settings.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefragSettings {
    pub is_on: bool,
    pub ignored_bytes: u64,
    /// Waste, as percentages of the used memory.
    pub threshold_lower: u64,
    pub threshold_upper: u64,
    /// Percentages of a core's time at these thresholds.
    pub cycle_min: u64,
    pub cycle_max: u64,
    pub step_allocations: usize,
}

impl Default for DefragSettings {
    fn default() -> Self {
        DefragSettings {
            is_on: true,
            ignored_bytes: 6 << 20,
            threshold_lower: 10,
            threshold_upper: 100,
            cycle_min: 10,
            cycle_max: 25,
            step_allocations: 1000,
        }
    }
}

impl DefragSettings {
    /// The percentage of a core's time to spend on this much waste; `None` below the thresholds.
    pub fn effort(&self, wasted_bytes: u64, used_bytes: u64) -> Option<u64> {
        let above = (wasted_bytes * 100 / used_bytes.max(1)).checked_sub(self.threshold_lower)?;
        let span = self.threshold_upper.saturating_sub(self.threshold_lower).max(1);
        let extra = self.cycle_max.saturating_sub(self.cycle_min) * above.min(span) / span;
        (wasted_bytes >= self.ignored_bytes).then_some((self.cycle_min + extra).min(self.cycle_max))
    }
}
