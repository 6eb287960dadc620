//! `quoring-ctl cli`: replaces this process with `redis-cli` or `valkey-cli`, which gets the
//! address, the login and the TLS files of the profile or the flags.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::client::{COMMAND_TIMEOUT, Link};
use super::server_flags::ServerFlags;

const PROGRAMS: [&str; 2] = ["redis-cli", "valkey-cli"];

/// Returns only with an error.
pub fn run(arguments: &[OsString], flags: ServerFlags) -> Result<bool> {
    let tls = flags.tls.as_arguments();
    let is_insecure = tls.iter().any(|it| it == "--insecure");
    let server = flags.server()?;
    // Those programs accept a certificate for any name, and would send the password to its holder.
    if !tls.is_empty() && !is_insecure {
        let mut link = Link::connect(&server, COMMAND_TIMEOUT)?;
        link.send(&["PING"]).and_then(|()| link.read())?;
    }
    for program in PROGRAMS {
        let mut command = Command::new(program);
        command.args(["-h", &server.host, "-p", &server.port.to_string()]).args(&tls);
        command.args(server.user.iter().flat_map(|user| ["--user", user])).args(arguments);
        // The environment keeps the password out of the process list.
        for name in ["REDISCLI_AUTH", "VALKEYCLI_AUTH"] {
            match server.login().and_then(|mut words| words.pop()) {
                Some(password) => command.env(name, password),
                None => command.env_remove(name),
            };
        }
        let error = command.exec();
        if error.kind() != ErrorKind::NotFound {
            return Err(error).with_context(|| format!("cannot run {program}"));
        }
    }
    bail!("neither redis-cli nor valkey-cli is in PATH. Install the package redis-tools")
}
