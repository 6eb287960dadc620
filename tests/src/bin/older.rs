//! A server that supports only cluster version 1, like an older release. Used in upgrade tests.

use base::config::flags::Flags;
use base::directory::error::StartError;
use replication::version::Versions;
use server::startup;

fn main() -> Result<(), StartError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let mut config = Flags::from_command_line().into_config(1)?;
    config.applied = Versions::UNSAID;
    startup::run(config, |_| {})
}
