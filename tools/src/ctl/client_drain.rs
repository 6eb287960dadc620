//! Moves the clients of a node away, for `drain --clients` and `remove-node`. The node itself
//! gets the command, and forgets it at a restart.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::client::{Link, Server, command};
use super::members::{Addresses, check_identity, node_of};
use super::nodes::{self, list};
use super::shards::WaitFlags;
use super::status::Info;
use super::wait::wait_until;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps a node from leading, makes it unready, and waits until it has closed its clients. Returns
/// false on timeout. Nothing changes if the node cannot be reached.
pub fn drain(
    seed: &Server,
    addresses: &Addresses,
    node: u64,
    wait: WaitFlags,
    out: &mut impl Write,
) -> Result<bool> {
    let (server, _) = find(seed, addresses, node)?;
    if !nodes::drain(seed, node, wait, out)? {
        return Ok(false);
    }
    command(&server, &["CLIENT", "DRAIN", "ON"])?;
    let is_done = await_drain(&server, wait)?;
    match is_done {
        true => writeln!(out, "node {node} is unready, and has closed its clients")?,
        false => writeln!(out, "node {node} is unready, and still has clients")?,
    }
    Ok(is_done)
}

/// Makes a node ready again if its clients are drained.
pub fn undrain(
    seed: &Server,
    addresses: &Addresses,
    node: u64,
    out: &mut impl Write,
) -> Result<()> {
    match find(seed, addresses, node) {
        Ok((server, info)) if info.drains_clients() => {
            command(&server, &["CLIENT", "DRAIN", "OFF"])?;
        }
        Ok(_) => {}
        Err(why) => writeln!(out, "note: if its clients are drained, they stay so: {why:#}")?,
    }
    Ok(())
}

/// Drains a node's clients before its `removal`, unless the node does not answer or refuses that.
/// The node becomes ready again if the removal fails.
pub fn before<W: Write>(
    seed: &Server,
    node: u64,
    wait: WaitFlags,
    out: &mut W,
    removal: impl FnOnce(&mut W) -> Result<bool>,
) -> Result<bool> {
    let found = find(seed, &Addresses::default(), node).ok();
    let Some((server, _)) = found.filter(|(server, info)| {
        !info.drains_clients() && command(server, &["CLIENT", "DRAIN", "ON"]).is_ok()
    }) else {
        return removal(out);
    };
    await_drain(&server, wait).and_then(|_| removal(out)).inspect_err(|_| {
        // The first error says more, and `status` reports a node that stays unready.
        let _ = command(&server, &["CLIENT", "DRAIN", "OFF"]);
    })
}

fn await_drain(server: &Server, wait: WaitFlags) -> Result<bool> {
    wait_until(POLL_INTERVAL, |waited| {
        let info = Info::parse(&command(server, &["INFO", "server"])?);
        Ok(match info.text("quoring_client_drain")? {
            "running" => (waited >= wait.duration()).then_some(false),
            state => Some(state == "done"),
        })
    })
}

/// A member's address and INFO.
fn find(seed: &Server, addresses: &Addresses, node: u64) -> Result<(Server, Info)> {
    let at_seed = Info::parse(&command(seed, &["INFO"])?);
    let server = addresses.resolve(seed, node_of(&at_seed), &list(seed)?).remove(&node).flatten();
    let server = server.with_context(|| format!("the client address of node {node} is unknown"))?;
    let ask = || {
        let info =
            Info::parse(&Link::open_within(&server, ANSWER_TIMEOUT)?.ask(&["INFO"])?.text()?);
        check_identity(&info, node, at_seed.text("master_replid")?).map(|()| info)
    };
    let info = ask().with_context(|| format!("node {node} does not answer"))?;
    Ok((server, info))
}
