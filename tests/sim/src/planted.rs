//! Runs the simulators with one deliberate bug enabled, to show that they detect it. Each bug has a
//! row with the violation that it must cause, and the seed that last did so. That seed is a hint: a
//! change of timing makes it miss, and the search then goes on from there.

#[cfg(test)]
mod searches;

use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use faults::Fault;

use crate::features::{Feature, Features, Selection};

/// The faults that need clients with caches and keyspace notifications.
pub(crate) const OF_CACHES: [Fault; 4] = [
    Fault::NotifiedUnreleased,
    Fault::UntrackedSilently,
    Fault::NoticesLeftAbroad,
    Fault::CacheOutlivesLeader,
];

/// A seed that fails with a planted bug, and only then.
#[derive(Debug)]
pub struct Finding {
    pub seed: u64,
    pub what: String,
}

/// The planted faults of one simulator.
pub struct Table {
    /// The source file with the kept seeds, below the workspace.
    pub file: &'static str,
    pub kept: &'static [(Fault, u64)],
    pub seeds_max: u64,
    pub try_seed: fn(Fault, u64) -> Option<Finding>,
}

impl Table {
    /// The first seed from `first` on that finds a fault.
    pub fn find(&self, fault: Fault, first: u64) -> Option<Finding> {
        self.find_within(fault, first, Duration::MAX)
    }

    /// Like [`Table::find`], but tries no further seed after `limit`.
    pub fn find_within(&self, fault: Fault, first: u64, limit: Duration) -> Option<Finding> {
        let start = Instant::now();
        (first..first.saturating_add(self.seeds_max))
            .take_while(|seed| *seed == first || start.elapsed() < limit)
            .find_map(|seed| (self.try_seed)(fault, seed))
    }

    /// Replaces the kept seeds that no longer find their fault, on all processors. Each is written
    /// to the source file at once. Returns whether every fault has a seed.
    pub fn renew(&self) -> Result<bool> {
        let file = Mutex::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(self.file));
        let next = AtomicUsize::new(0);
        let work = || {
            let mut all_found = true;
            while let Some((fault, kept_seed)) = self.kept.get(next.fetch_add(1, Ordering::Relaxed))
            {
                all_found &= self.renew_one(*fault, *kept_seed, &file)?;
            }
            anyhow::Ok(all_found)
        };
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
            threads.into_iter().try_fold(true, |all_found, thread| {
                Ok(thread.join().unwrap_or_else(|panic| resume_unwind(panic))? && all_found)
            })
        })
    }

    fn renew_one(&self, fault: Fault, kept_seed: u64, file: &Mutex<PathBuf>) -> Result<bool> {
        let Some(Finding { seed, what: failure }) = self.find(fault, kept_seed) else {
            println!("{fault:?}: none of {} seeds from {kept_seed} on finds it", self.seeds_max);
            return Ok(false);
        };
        if seed != kept_seed {
            println!("{fault:?}: seed {kept_seed} becomes {seed}: {failure}");
            let file = file.lock().unwrap_or_else(PoisonError::into_inner);
            let text = std::fs::read_to_string(&*file)?;
            let [old, new] = [kept_seed, seed].map(|seed| format!(" {fault:?} {seed} "));
            ensure!(text.contains(&old), "{} has changed since the build", self.file);
            std::fs::write(&*file, text.replace(&old, &new))?;
        }
        Ok(true)
    }
}

/// Makes a table of the lines: fault, seed, and the expected violation as for [`is_expected`].
/// The invoking module defines `try_seed`. A search tries up to `$seeds_max` seeds.
macro_rules! planted {
    ($seeds_max:literal; $($fault:ident $seed:literal $expected:tt)*) => {
        /// Each fault with the seed that found it last.
        pub const KEPT: &[(Fault, u64)] = &[$((Fault::$fault, $seed)),*];

        pub(crate) const SEEDS_MAX: u64 = $seeds_max;

        pub const TABLE: crate::planted::Table =
            crate::planted::Table { file: file!(), kept: KEPT, seeds_max: SEEDS_MAX, try_seed };

        /// A fault that is not in the table may cause any violation.
        fn expected_violation(fault: Fault) -> &'static str {
            match fault {
                $(Fault::$fault => $expected,)*
                _ => "",
            }
        }
    };
}
pub(crate) use planted;

/// Gives `run` a default server's features, and what the fault needs.
pub(crate) fn configured_for<T>(fault: Fault, run: impl FnOnce(Selection) -> T) -> T {
    match fault {
        Fault::ReferenceKept => run(Features::DEFAULT.with(Feature::Tiering).into()),
        Fault::IncarnationShared | Fault::ReadersLeftBehind => {
            run(Features::DEFAULT.with(Feature::ActiveCores).into())
        }
        // Either of these two safeguards keeps a standalone server's last transactions.
        Fault::GrowsUndecided => Fault::EmptyEntryEnds.plant_in(|| run(Features::DEFAULT.into())),
        _ => run(Features::DEFAULT.into()),
    }
}

/// Like [`try_plan`], but only the expected violation counts.
pub(crate) fn try_plan_expecting<P: Copy + Debug, O>(
    fault: Fault,
    expected: &str,
    seed: u64,
    plan: P,
    run: fn(P) -> Result<O, String>,
) -> Option<Finding> {
    let failure = failure_with(fault, || run(plan))?;
    if !is_expected(&failure, expected) {
        println!("{fault:?}: seed {seed} has another violation: {failure:.200}");
        return None;
    }
    if let Err(violation) = run(plan) {
        panic!("{plan:?} is not right without the fault either: {violation}");
    }
    Some(Finding { seed, what: failure })
}

/// Whether a failure contains one of the texts in `expected`, which `|` separates.
pub(crate) fn is_expected(failure: &str, expected: &str) -> bool {
    expected.split('|').any(|text| failure.contains(text))
}

/// The first line of the violation or panic of a run with `fault` planted.
pub(crate) fn failure_with<O>(
    fault: Fault,
    run: impl FnOnce() -> Result<O, String>,
) -> Option<String> {
    let failure = match fault.plant_in(|| catch_unwind(AssertUnwindSafe(run))) {
        Ok(result) => result.err()?,
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref::<&str>().copied());
            format!("panic: {}", text.unwrap_or_default())
        }
    };
    Some(failure.lines().next().unwrap_or_default().to_owned())
}

/// Asserts that a scripted run fails as expected with `fault` planted.
#[cfg(test)]
#[track_caller]
pub(crate) fn assert_detects<O>(
    fault: Fault,
    expected: &str,
    run: impl FnOnce() -> Result<O, String>,
) {
    let failure = failure_with(fault, run).unwrap_or_else(|| panic!("{fault:?} is not found"));
    println!("{fault:?}: {failure:.200}");
    assert!(is_expected(&failure, expected), "{fault:?} causes {failure:?}, not {expected:?}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_expected_failure_is_a_finding() {
        fn run(message: &str) -> Result<(), String> {
            assert!(!Fault::CutOnce.is_injected(), "{message}");
            Ok(())
        }
        let finds = |it: &'static str| {
            try_plan_expecting(Fault::CutOnce, "lost|stale", 0, it, run).is_some()
        };
        assert!(finds("a stale read"));
        assert!(!finds("index out of bounds"));
    }
}
