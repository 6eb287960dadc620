//! Injects disk faults other than power failures.

use std::ops::Range;

use engine::rng::Rng;

pub(super) struct DiskFaults {
    /// The operation that fails.
    pub failing: Option<u64>,
    /// There is no space for segments and checkpoints in this time.
    pub full_ns: Range<u64>,
    /// In that time the disk has this size instead.
    pub small_bytes: Option<u64>,
}

impl DiskFaults {
    pub(super) fn random(rng: &mut Rng, small_bytes: Option<u64>) -> DiskFaults {
        let failing = (rng.below(4) == 0).then(|| 1 + rng.below(200));
        let full_ns = if small_bytes.is_some() {
            0..rng.below(3_000_000_000)
        } else if rng.below(6) == 0 {
            let from = rng.below(20_000_000);
            from..from + rng.below(3_000_000_000)
        } else {
            0..0
        };
        DiskFaults { failing, full_ns, small_bytes }
    }
}
