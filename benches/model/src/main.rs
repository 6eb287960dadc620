//! The scaling model: a discrete-event simulation that runs the real cores on one thread, each on
//! its own timeline. `benches/README.md` states its assumptions.
//!
//! # Layout
//! - [`options`]: the flags, with the costs and the hardware. [`report`]: the results.
//! - [`cell`]: one load on one number of cores. [`clients`]: its requests and replies.
//! - [`world`]: events, sockets and disks. [`driver`]: the event loop of a core.
//! - [`node`]: the cores of an empty node. [`clock`]: processor time.

mod cell;
mod clients;
mod clock;
mod driver;
mod node;
mod options;
mod report;
#[cfg(test)]
mod tests;
mod world;

use anyhow::{Context, Result};
use clap::Parser;
use options::Options;
use quoring_bench::options::Rate;
use quoring_bench::workload::Workload;
use report::Row;

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator::new();

fn main() -> Result<()> {
    let options = Options::parse();
    let workloads = options.loads.iter().map(|name| Workload::named(name, &options.settings));
    let workloads = workloads.collect::<Result<Vec<_>>>()?;
    prefault_heap();
    report::print_header(&options);
    let mut rows: Vec<Row> = Vec::new();
    for workload in &workloads {
        for &cores in &options.cores {
            let run = |rate| {
                cell::run(&options, workload, cores.into(), rate)
                    .with_context(|| format!("{} on {cores} cores", workload.name))
            };
            let first = rows.iter().find(|row| row.cores == usize::from(cores));
            let mut row = run(match (options.rate, first) {
                (Rate::Max, _) => None,
                (Rate::PerSecond(rate), _) => Some(rate),
                (Rate::Share(_), Some(first)) => first.offered_per_second,
                (Rate::Share(share), None) => Some(share * run(None)?.per_second),
            })?;
            row.compare(&rows);
            row.print();
            rows.push(row);
        }
    }
    let Some(path) = &options.json else { return Ok(()) };
    std::fs::write(path, report::json(&options, &rows))
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Maps memory in advance and keeps it. Page faults of a new process would dominate a short run.
#[allow(unsafe_code)]
fn prefault_heap() {
    /// `mi_option_purge_delay`, which the bindings lack.
    const PURGE_DELAY: allocator::ffi::mi_option_t = 15;
    // SAFETY: no other thread exists, and -1 is the documented value for "never".
    // JUSTIFICATION: the allocator's options have no safe interface.
    unsafe { allocator::ffi::mi_option_set(PURGE_DELAY, -1) };
    std::hint::black_box(vec![vec![1_u8; 1 << 20]; 512]);
}
