//! The `quoring` program.

#![deny(clippy::print_stderr, clippy::print_stdout)] // These panic where nobody reads.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use server::config::Durability;
use server::config::flags::Flags;
use server::config::log_filter::log_filter;
use server::runtime::log_output::LogOutput;
use server::runtime::supervisor;
use server::startup::{self, Stop};
use server::storage::archive::rehearsal;
use server::storage::error::StartError;
use tracing_subscriber::EnvFilter;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match begin_log().and_then(|()| start(Flags::from_command_line())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Whoever could read it may be gone.
            let _ = writeln!(std::io::stderr(), "quoring: {error}");
            ExitCode::FAILURE
        }
    }
}

fn begin_log() -> Result<(), StartError> {
    let value = std::env::var_os("QUORING_LOG").map(|value| value.to_string_lossy().into_owned());
    let filter = EnvFilter::try_new(log_filter(value.as_deref())?)
        .map_err(|error| format!("QUORING_LOG cannot be understood: {error}"))?;
    // The library would report a line that cannot be written by `eprintln!`, which panics then.
    tracing_subscriber::fmt()
        .with_writer(LogOutput::default)
        .log_internal_errors(false)
        .with_env_filter(filter)
        .init();
    Ok(())
}

fn start(flags: Flags) -> Result<(), StartError> {
    // A container may have a share of the processors' time only, which its threads would use up
    // together, to stand still together.
    let processors = server::runtime::processors::allowed()?.len();
    let share = std::thread::available_parallelism().map_or(processors, usize::from);
    let config = flags.into_config(processors.min(share))?;
    // The allocator asks for huge pages; a fault on one clears 2 MB, or waits until there is one.
    if config.disable_thp
        && let Err(error) = rustix::thread::disable_transparent_huge_pages(true)
    {
        tracing::warn!("transparent huge pages stay on, writes may be slow at times: {error}");
    }
    if let Ok(least) = std::env::var(rehearsal::VARIABLE) {
        return Ok(rehearsal::run(&config, &least)?);
    }
    let keeps = config.durability != Durability::None;
    if startup::run(config, |_| supervisor::tell_ready())? == Stop::ForSplit {
        return Err(format!("cannot start again for the split: {}", start_again()).into());
    }
    let stopped = if keeps { "stopped; everything acknowledged is durable" } else { "stopped" };
    tracing::info!("{stopped}");
    Ok(())
}

/// The same process runs the same command anew. Returns only if it cannot.
fn start_again() -> std::io::Error {
    let mut arguments = std::env::args_os();
    // By its path the process keeps its name. A file that was replaced since has none.
    let path = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(path.unwrap_or_else(|| "/proc/self/exe".into()));
    command.arg0(arguments.next().unwrap_or_default()).args(arguments).exec()
}
