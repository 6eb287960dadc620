//! The `quoring-bench` program.

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use quoring_bench::execute;
use quoring_bench::options::Options;

fn main() -> ExitCode {
    match execute(&Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            // Standard error may be closed.
            let _ = writeln!(std::io::stderr(), "quoring-bench: {error:#}");
            ExitCode::from(2)
        }
    }
}
