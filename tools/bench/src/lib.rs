//! `quoring-bench`: a load generator for any server that speaks the protocol of Redis.
//! The scaling model (`benches/model`) shares its workloads.
//!
//! # Layout
//! - [`options`]: the flags. [`workload`]: the mix of operations. [`keys`]: their distributions.
//! - `run`: the stages of a run. `watch`: the servers' roles, slots and checkpoints meanwhile.
//!   `probe`: its connections.
//! - `load`: the threads that send requests and time them.
//! - `net`: io_uring, epoll, TLS. [`resp`]: the protocol. `routes`: the node of each key.
//! - `report`: results as text, JSON, CSV and HTML.

pub mod keys;
mod load;
mod net;
pub mod options;
mod probe;
mod report;
pub mod resp;
mod routes;
mod run;
mod watch;
pub mod workload;

use std::io::Write;

use anyhow::{Context, Result};
use features as _;
pub use load::histogram::Histogram;
pub use load::template::Filling;
use options::{Command, Options};
use report::results::Run;

/// Returns whether the run succeeded.
pub fn execute(options: &Options) -> Result<bool> {
    // Write the files even if standard output is closed.
    let print = |text: &str| drop(std::io::stdout().write_all(text.as_bytes()));
    let (runs, outputs) = match &options.command {
        None => {
            options.outputs.check()?;
            (vec![run::run(options)?], &options.outputs)
        }
        Some(Command::Workloads) => {
            print(workload::PRESETS);
            return Ok(true);
        }
        Some(Command::Report { run, outputs }) => (vec![Run::read(run)?], outputs),
        Some(Command::Compare { first, second, outputs }) => {
            (vec![Run::read(first)?, Run::read(second)?], outputs)
        }
    };
    print(&report::text(&runs));
    let files = [
        (&outputs.json, report::json as fn(&[Run]) -> String),
        (&outputs.csv, report::csv),
        (&outputs.html, report::html::page),
    ];
    for (path, make) in files {
        if let Some(path) = path {
            std::fs::write(path, make(&runs))
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
    }
    Ok(options.command.is_some() || runs.iter().all(Run::is_sound))
}

/// Reads UTF-8, or UTF-16 with a byte order mark.
fn read_text(path: &std::path::Path) -> std::io::Result<String> {
    Ok(encoding_rs::UTF_8.decode(&std::fs::read(path)?).0.into_owned())
}
