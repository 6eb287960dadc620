//! The `quoring` program.

#![deny(clippy::print_stderr, clippy::print_stdout)] // These panic if the stream is closed.

use std::process::ExitCode;

use base::config::flags::Flags;
use base::config::{Durability, stored_tls};
use base::directory::error::StartError;
use runtime::placement::Placement;
use runtime::topology::Topology;
use runtime::{logging, purger, restart, supervisor};
use server::startup;
use storage::archive::rehearsal;
use storage::segments::core_directories;

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator::new();

fn main() -> ExitCode {
    runtime::process::save_address_space();
    match logging::init().map_err(StartError::from).and_then(|()| start(Flags::from_command_line()))
    {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            logging::fail(&error.to_string());
            ExitCode::FAILURE
        }
    }
}

fn start(flags: Flags) -> Result<(), StartError> {
    if let Err(error) = runtime::arguments::hide_secrets(base::config::settings::is_secret) {
        tracing::warn!("secret flags stay visible in the process list: {error}");
    }
    let topology = Topology::of_this_process()?;
    let mut config = flags.into_config_with(|config| {
        topology.default_cores(core_directories(&config.dir).map_or(0, |logs| logs.len()))
    })?;
    let remaining_tls = stored_tls::apply(&mut config)?;
    restart::keep_name();
    for (name, value) in restart::carried_settings() {
        config.set_bytes(&name, &value).map_err(|why| format!("{name}: {}", &*why))?;
    }
    // The server reads the last line of a probe or a rehearsal, so those keep the plain format.
    let is_child = restart::watch::is_probe()
        || restart::is_probe()
        || std::env::var_os(rehearsal::VARIABLE).is_some();
    let settings = if is_child { Default::default() } else { config.logging };
    logging::begin(settings, config.cluster.is_some() || config.join.is_some());
    // A rehearsal runs on the spare CPUs, and ignores the result.
    let placement = Placement::plan(&topology, config.cores, &config.cpus);
    if restart::watch::is_probe() {
        placement?;
        return startup::next_start::check(&config);
    } else if restart::is_probe() {
        placement?;
        return startup::probe(&config);
    }
    // The allocator asks for huge pages. Faulting one in zeroes 2 MB, or waits for a free page.
    if config.disable_thp
        && let Err(error) = rustix::thread::disable_transparent_huge_pages(true)
    {
        tracing::warn!("cannot disable transparent huge pages, which may add latency: {error}");
    }
    if let Ok(min_indexes) = std::env::var(rehearsal::VARIABLE) {
        return Ok(rehearsal::run(&config, &min_indexes)?);
    }
    tracing::info!("CPUs: {topology}");
    if topology.quota().is_some_and(|quota| config.cores as f64 > quota.max(1.0)) {
        tracing::warn!(
            "more cores than the CPU quota: under load all will be paused. Lower --cores or \
             --cores-max"
        );
    }
    let placement = placement?;
    config.cores_min = config.cores_min.map(|_| placement.least_active_cores(config.cores));
    placement.install();
    let is_durable = config.durability != Durability::None;
    let files = startup::next_start::files(&config);
    let tls_path = stored_tls::path(&config);
    // Clients must not act on an edit of the configuration that a crash could still undo.
    let before_serving = || {
        if let Some(text) = remaining_tls
            && let Err(error) = runtime::host::replace_text(&tls_path, &text)
        {
            tracing::warn!("cannot update {}: {error}", tls_path.display());
        }
    };
    startup::run(config, before_serving, || {
        // A pipe cannot be read a second time.
        let is_watchable = !files.is_empty() && files.iter().all(|it| it.is_file() || !it.exists());
        if let Some(Err(error)) = is_watchable.then(|| restart::watch::start(files)) {
            tracing::warn!("cannot watch the files that the next start needs: {error}");
        }
        purger::start();
        supervisor::tell_ready();
    })?;
    let stopped =
        if is_durable { "stopped; everything acknowledged is durable" } else { "stopped" };
    tracing::info!("{stopped}");
    Ok(())
}
