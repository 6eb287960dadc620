//! `quoring-ctl rotate-token` and `rotate-key`: replace a secret on all running nodes (ADR 77).
//!
//! Both keep no state and write no node's configuration. Every step can be repeated, and the old
//! secret keeps working until all members have the new one.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Error, Result, ensure};
use base::config::cluster::id_of_token;
use base::config::encryption::{Encryption, KeySource};
use base::refusal::RefusalKind;
use replication::link::proof::Key;

use super::client::{Link, Refusal, Server, command};
use super::members::{Addresses, check_identity, node_of};
use super::plan::folder::Folder;
use super::status::Info;
use super::token::read_token;
use crate::ctl::wait::wait_until;

const RETRY_PERIOD: Duration = Duration::from_millis(500);

/// Errors that waiting does not resolve.
const PERMANENT_ERRORS: [&str; 5] =
    ["NOPERM", "NOAUTH", "ERR This node encrypts no", "ERR too many", "ERR an older"];

#[derive(clap::Args)]
pub struct TokenOptions {
    /// File with the new token on one line [default: standard input]
    #[arg(long)]
    file: Option<PathBuf>,
    #[command(flatten)]
    common: Common,
}

#[derive(clap::Args)]
pub struct KeyOptions {
    /// Wait until every node's key source offers this key, such as file:new.key. It is not sent
    #[arg(long, value_name = "SOURCE")]
    new_key: Option<String>,
    #[command(flatten)]
    common: Common,
}

#[derive(clap::Args)]
pub(super) struct Common {
    /// Time to wait for nodes that are down or not ready
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    wait: u64,
    #[command(flatten)]
    addresses: Addresses,
}

impl Common {
    pub(super) fn within(wait_s: u64) -> Common {
        Common { wait: wait_s, addresses: Addresses::default() }
    }
}

/// Returns false if the rotation is unfinished.
pub fn token(options: &TokenOptions, server: &Server, out: &mut impl Write) -> Result<bool> {
    let token = read_token(options.file.as_deref(), "--file")?;
    let is_done = replace_token(&token, &options.common, server, out)?;
    if is_done {
        writeln!(
            out,
            "Done. Put the new token into the configuration: new nodes need it to join."
        )?;
        Folder::update_for(server, out, |folder| folder.set_token(&token))?;
    }
    Ok(is_done)
}

pub(super) fn replace_token(
    token: &str,
    common: &Common,
    server: &Server,
    out: &mut impl Write,
) -> Result<bool> {
    id_of_token(token).map_err(Error::msg)?;
    let Key(key) = Key::of_token(token.as_bytes());
    let mut rotation = Rotation::new(common, server, out)?;
    ensure!(rotation.info.text("quoring_node").is_ok(), "a standalone server has no cluster token");
    rotation.retry(|rotation| {
        let mut links = rotation.connect_all()?;
        let last = links.keys().max().unwrap_or(&0).to_string();
        rotation.run_on_all(&mut links, &[b"NODETOKEN", b"ADD", &key], "accepts the new token")?;
        let commit: [&[u8]; 4] = [b"NODETOKEN", b"COMMIT", &key, last.as_bytes()];
        rotation.run_on_all(&mut links, &commit, "has revoked the old token")
    })
}

/// Returns false if the rotation is unfinished.
pub fn key(options: &KeyOptions, server: &Server, out: &mut impl Write) -> Result<bool> {
    let name_of = |source: &str| {
        let key = KeySource::parse_setting(source)?;
        storage::keys::offered_key(&Encryption { key, ..Encryption::default() })
    };
    let expected = options.new_key.as_deref().map(name_of).transpose();
    let expected = expected.map_err(Error::msg).context("--new-key")?;
    let (is_done, is_new) = replace_key(expected, &options.common, server, out)?;
    match (is_done, is_new) {
        (true, true) => writeln!(
            out,
            "Done. Remove the old key from the key source. Keep it for older copies and archives."
        )?,
        (true, false) => writeln!(
            out,
            "No node was offered a new key. If one is still on its way, repeat with --new-key."
        )?,
        (false, _) => writeln!(out, "Keep the old key in the key source.")?,
    }
    Ok(is_done)
}

/// Returns whether the rotation has finished, and whether it has met a new key.
pub(super) fn replace_key(
    expected: Option<String>,
    common: &Common,
    server: &Server,
    out: &mut impl Write,
) -> Result<(bool, bool)> {
    let folder = Folder::for_server(server)?;
    let mut unknown_key = None;
    let mut rotation = Rotation::new(common, server, out)?;
    let has_archive = rotation.info.text("archive_status").is_ok();
    let mut is_new = expected.is_some();
    let is_done = rotation.retry(|rotation| {
        let mut links = rotation.connect_all()?;
        let before = key_states(&mut links)?;
        check_sources(&before, expected.as_deref(), has_archive)?;
        let mut checks = before
            .iter()
            .flat_map(|it| folder.iter().map(|kit| kit.check_offered_key(&it.offered)));
        unknown_key = checks.find_map(Result::err);
        if unknown_key.is_some() {
            return Ok(());
        }
        is_new |= before.iter().any(|state| state.stored != state.offered);
        rotation.run_on_all(
            &mut links,
            &[b"ENCRYPTION", b"REWRAP"],
            "has rewrapped its data keys",
        )?;
        rotation.run_on_all(&mut links, &[b"ENCRYPTION", b"ROTATE"], "has a new data key")?;
        for KeyState { node, stored, .. } in key_states(&mut rotation.connect_all()?)? {
            let is_planned = before.iter().any(|it| it.node == node && it.offered == stored);
            ensure!(is_planned, "node {node} or its key source has changed meanwhile");
            rotation.report(format!("node {node} uses the key {stored}"))?;
        }
        Ok(())
    })?;
    unknown_key.map_or(Ok((is_done, is_new)), Err)
}

/// Names of key-encrypting keys.
struct KeyState {
    node: u64,
    stored: String,
    offered: String,
}

fn key_states(links: &mut BTreeMap<u64, Link>) -> Result<Vec<KeyState>> {
    let state = |(&node, link): (&u64, &mut Link)| {
        let reply = link
            .ask(&["ENCRYPTION", "STATUS"])
            .with_context(|| format!("node {node} cannot take part"))?;
        let info = Info::parse(&reply.text()?);
        Ok(KeyState {
            node,
            stored: info.text("stored_key")?.into(),
            offered: info.text("offered_key")?.into(),
        })
    };
    links.iter_mut().map(state).collect()
}

/// A mounted secret reaches the nodes at different times. A node that lacks the new key could not
/// read an archive that another has rewrapped.
fn check_sources(states: &[KeyState], expected: Option<&str>, has_archive: bool) -> Result<()> {
    for KeyState { node, stored, offered } in states {
        let mut sharing = states.iter().filter(|other| has_archive || other.stored == *stored);
        let changed =
            sharing.clone().find(|other| other.offered != other.stored).or(sharing.next());
        let wanted = expected.or(changed.map(|other| other.offered.as_str())).unwrap_or(offered);
        ensure!(offered == wanted, "the key source of node {node} offers {offered}, not {wanted}");
    }
    Ok(())
}

struct Rotation<'a, W> {
    options: &'a Common,
    seed: &'a Server,
    info: Info,
    reported: BTreeSet<String>,
    out: &'a mut W,
}

impl<'a, W: Write> Rotation<'a, W> {
    fn new(options: &'a Common, seed: &'a Server, out: &'a mut W) -> Result<Self> {
        let info = Info::parse(&command(seed, &["INFO"])?);
        ensure!(info.text("master_replid").is_ok(), "{} is still starting", seed.address());
        Ok(Rotation { options, seed, info, reported: BTreeSet::new(), out })
    }

    /// Repeats all steps until they succeed. Returns false after `--wait`.
    fn retry(&mut self, mut steps: impl FnMut(&mut Self) -> Result<()>) -> Result<bool> {
        wait_until(RETRY_PERIOD, |waited| {
            let Err(error) = steps(self) else { return Ok(Some(true)) };
            let refusal = error.downcast_ref().map_or("", |Refusal(text)| text);
            ensure!(!refusal.starts_with("ERR unknown"), "{error}: upgrade it to this release");
            if PERMANENT_ERRORS.iter().any(|start| refusal.starts_with(start)) {
                return Err(error);
            }
            self.report(format!("waiting: {error:#}"))?;
            if waited.as_secs() >= self.options.wait {
                self.report("UNFINISHED. Resolve the above, then repeat this command.".into())?;
                return Ok(Some(false));
            }
            Ok(None)
        })
    }

    fn connect_all(&self) -> Result<BTreeMap<u64, Link>> {
        let fetch_info =
            |link: &mut Link| anyhow::Ok(Info::parse(&link.ask(&["INFO", "replication"])?.text()?));
        // Behind a load balancer, each connection may reach another node. So this one is kept.
        let mut first = Link::open(self.seed)?;
        let seed_node = node_of(&fetch_info(&mut first)?);
        let nodes = first.ask(&["NODES"])?.text()?;
        ensure!(!RefusalKind::NoLeader.is_in(&nodes), "the cluster has no leader");
        let (mut first, mut links) = (Some(first), BTreeMap::new());
        for (node, server) in self.options.addresses.resolve(self.seed, seed_node, &nodes) {
            let open = || Link::open(server.as_ref().context("its address is unknown")?);
            let link =
                first.take_if(|_| node == seed_node).map_or_else(open, Ok).and_then(|mut link| {
                    check_identity(
                        &fetch_info(&mut link)?,
                        node,
                        self.info.text("master_replid")?,
                    )?;
                    Ok(link)
                });
            let advice = || format!("node {node} is unavailable; start or remove it");
            links.insert(node, link.with_context(advice)?);
        }
        Ok(links)
    }

    fn run_on_all(
        &mut self,
        links: &mut BTreeMap<u64, Link>,
        args: &[&[u8]],
        done: &str,
    ) -> Result<()> {
        links.iter_mut().try_for_each(|(node, link)| {
            link.ask(args).with_context(|| format!("node {node}"))?;
            self.report(format!("node {node} {done}"))
        })
    }

    /// Prints each line once. A closed pipe must not pass for a finished rotation.
    fn report(&mut self, line: String) -> Result<()> {
        if self.reported.insert(line.clone()) {
            writeln!(self.out, "{line}")
                .and_then(|()| self.out.flush())
                .ok()
                .context("cannot print")?;
        }
        Ok(())
    }
}
