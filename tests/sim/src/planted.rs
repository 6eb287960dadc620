//! Runs the simulators with one deliberate bug enabled, to show that they detect it. Each bug has a
//! test with the seed that last found it. If a code change makes that seed miss the bug, the test
//! searches for another.

use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use anyhow::{Result, ensure};
use engine::types::{TYPES, UNLOGGED_TYPE};
use replication::fault::Fault;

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
        (first..first + self.seeds_max).find_map(|seed| (self.try_seed)(fault, seed))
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
            let [old, new] = [kept_seed, seed].map(|seed| format!(" {fault:?} {seed}\n"));
            ensure!(text.contains(&old), "{} has changed since the build", self.file);
            std::fs::write(&*file, text.replace(&old, &new))?;
        }
        Ok(true)
    }

    /// Fails where no seed from the kept one on finds the fault.
    #[cfg(test)]
    pub fn expect(&self, fault: Fault, kept_seed: u64) {
        use std::io::Write;

        let Some(Finding { seed, what: failure }) = self.find(fault, kept_seed) else {
            panic!("no seed from {kept_seed} on finds {fault:?}; see docs/internals/testing.md");
        };
        println!("{fault:?}: {failure}");
        if seed != kept_seed {
            // The test harness would capture `eprintln!`.
            let renew = "cargo run -p tests --bin simulate -- --renew";
            let _ =
                writeln!(std::io::stderr(), "{fault:?} took seeds {kept_seed} to {seed}: {renew}");
        }
    }
}

/// Makes a test of each line: name, fault and first seed. The test calls the invoking module's
/// `try_seed` for up to `$seeds_max` seeds.
macro_rules! planted {
    ($seeds_max:literal; $($name:ident $fault:ident $seed:literal)*) => {
        /// Each fault with the seed that found it last.
        pub const KEPT: &[(Fault, u64)] = &[$((Fault::$fault, $seed)),*];

        pub const SEEDS_MAX: u64 = $seeds_max;

        pub const TABLE: crate::planted::Table =
            crate::planted::Table { file: file!(), kept: KEPT, seeds_max: SEEDS_MAX, try_seed };

        #[cfg(test)]
        mod found {
            use replication::fault::Fault;

            $(#[test]
            #[ignore = "may search thousands of seeds"]
            fn $name() {
                super::TABLE.expect(Fault::$fault, $seed);
            })*
        }
    };
}
pub(crate) use planted;

/// Returns the run's failure with `fault` planted. The run must pass without it.
pub fn try_plan<P: Copy + Debug, O>(
    fault: Fault,
    seed: u64,
    plan: P,
    run: fn(P) -> Result<O, String>,
) -> Option<Finding> {
    plant(Some(fault));
    let result = catch_unwind(AssertUnwindSafe(|| run(plan)));
    plant(None);
    let failure = match &result {
        Ok(Ok(_)) => return None,
        Ok(Err(violation)) => violation.lines().next().unwrap_or_default(),
        Err(_) => "the node ends",
    };
    if let Err(violation) = run(plan) {
        panic!("{plan:?} is not right without the fault either: {violation}");
    }
    Some(Finding { seed, what: failure.to_owned() })
}

/// The engine does not depend on `replication`, so its faults have a switch of their own.
fn plant(fault: Option<Fault>) {
    replication::fault::plant(fault);
    let category = match fault {
        Some(Fault::JsonEditUnlogged) => "json",
        Some(Fault::BloomEditUnlogged) => "bloom",
        _ => "",
    };
    UNLOGGED_TYPE.set(TYPES.iter().find(|kind| kind.category == category).map(|kind| kind.id));
}
