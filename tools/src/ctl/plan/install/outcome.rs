//! Watches a node that `install` has just started, until it has joined, waits, or is refused.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use base::config::Config;
use base::machine::tls::TlsSettings;
use base::refusal::RefusalKind;
use runtime::tls::client::Connector;

use crate::ctl::client::{Server, command, refusal_of};
use crate::ctl::status::Info;
use crate::ctl::wait::wait_until;

/// A node asks its peers several times a second. So one that waits this long has had their answers.
const SETTLING_TIME: Duration = Duration::from_secs(3);
const START_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The node's state, in a sentence. Fails with the reason if the node cannot take part.
pub(crate) fn await_start(config: &Config) -> Result<String> {
    let server = local_server(config)?;
    wait_until(POLL_INTERVAL, |waited| {
        let info = command(&server, &["INFO", "server", "replication"]).map(|it| Info::parse(&it));
        let is_last = waited > START_TIMEOUT;
        match info {
            Err(error) if refusal_of(&error).is_some_and(|it| it.starts_with("WRONGPASS")) => {
                bail!(
                    "it has joined, and the cluster's password is not the bundle's. \
                     The bundle is outdated"
                )
            }
            Err(error) if is_last => return Err(error).context("see journalctl -u quoring"),
            Err(_) => {}
            Ok(info) => {
                let Ok(why) = info.text("quoring_waits_for") else {
                    return Ok(Some("It has joined.".into()));
                };
                let refusals =
                    [RefusalKind::NotAdmitted, RefusalKind::OtherToken, RefusalKind::ArchiveInUse];
                let is_refused = refusals.iter().any(|kind| kind.is_in(why));
                if is_last && is_refused {
                    bail!("{why}");
                } else if is_last || info.awaits_cluster() && !is_refused && waited > SETTLING_TIME
                {
                    return Ok(Some(format!("It says: {why}.")));
                }
            }
        }
        Ok(None)
    })
}

/// The bundle has no authority to verify the node with, and the connection stays on this machine.
fn local_server(config: &Config) -> Result<Server> {
    let host = match *config.bind.first().context("the node listens nowhere")? {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        address => address,
    };
    Ok(Server {
        host: host.to_string(),
        port: config.tls.port,
        user: None,
        password: config.requirepass.as_deref().map(|it| String::from_utf8_lossy(it).into()),
        tls: Some(Connector::new(&TlsSettings::default(), None, true)?),
    })
}
