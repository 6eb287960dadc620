//! Finds the client address of each member, for commands that contact all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::client::{Link, Server, command};
use super::parallel;
use super::shards::placement::{field, number};
use super::status::Info;

const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(clap::Args, Clone, Default)]
pub struct Addresses {
    /// Where to reach a node, if not at the address that it advertises; may be repeated
    #[arg(long, value_name = "NODE=HOST:PORT", value_parser = parse_override)]
    pub(super) node_at: Vec<(u64, String)>,
}

impl Addresses {
    /// The members in a NODES reply of `seed`, which is node `seed_node`. A member that is down may
    /// have no known address.
    pub(super) fn resolve(
        &self,
        seed: &Server,
        seed_node: u64,
        nodes: &str,
    ) -> BTreeMap<u64, Option<Server>> {
        let member =
            |line| Some((number(line, "node")?, field(line, "clients").and_then(|it| seed.at(it))));
        let mut members: BTreeMap<_, _> = nodes.lines().filter_map(member).collect();
        let advertised = members.insert(seed_node, Some(seed.clone())).flatten().map(|it| it.port);
        for (node, server) in &mut members {
            // Nodes with both ports advertise the plain one.
            if let Some(server) =
                server.as_mut().filter(|it| it.tls.is_some() && Some(it.port) == advertised)
            {
                server.port = seed.port;
            }
            if let Some((_, address)) = self.node_at.iter().find(|(number, _)| number == node) {
                *server = seed.at(address);
            }
        }
        members
    }

    /// Connects to all members in a NODES reply of `seed` at once, and fetches their INFO.
    pub(super) fn survey(
        &self,
        (seed, at_seed): (&Server, &Info),
        nodes: &str,
    ) -> BTreeMap<u64, Result<(Link, Info)>> {
        let open = |node, server: Option<Server>| {
            let server = server.context("its client address is unknown")?;
            let mut link = Link::open_within(&server, SURVEY_TIMEOUT)?;
            let info = Info::parse(&link.ask(&["INFO"])?.text()?);
            check_identity(&info, node, at_seed.text("master_replid")?)?;
            Ok((link, info))
        };
        let members = self.resolve(seed, node_of(at_seed), nodes);
        let threads = members.len();
        parallel::map(members.into_iter(), threads, |(node, it)| (node, open(node, it))).collect()
    }

    /// The addresses on the command line.
    pub(super) fn overrides(&self) -> Vec<String> {
        self.node_at.iter().map(|(_, address)| address.clone()).collect()
    }
}

/// The INFO of `seed`, and of each other member of its cluster that answers.
pub(super) fn reachable_members(seed: &Server, at_seed: &Info) -> Vec<Info> {
    let nodes = at_seed.text("quoring_node").and_then(|_| command(seed, &["NODES", "LIST"]));
    let Ok(nodes) = nodes else { return vec![at_seed.clone()] };
    let replies = Addresses::default().survey((seed, at_seed), &nodes);
    replies.into_values().flatten().map(|(_, info)| info).collect()
}

/// A standalone server counts as node 1.
pub(super) fn node_of(info: &Info) -> u64 {
    info.number("quoring_node").unwrap_or(1)
}

/// Guards against an address that now leads to another node, or to another cluster.
pub(super) fn check_identity(info: &Info, node: u64, cluster: &str) -> Result<()> {
    let id = info.text("master_replid").ok().context("it is still starting")?;
    ensure!(id == cluster && node_of(info) == node, "another server answers there; use --node-at");
    Ok(())
}

fn parse_override(text: &str) -> Result<(u64, String)> {
    let (node, address) = text.split_once('=').context("expected NODE=HOST:PORT")?;
    address.rsplit_once(':').context("expected NODE=HOST:PORT")?.1.parse::<u16>()?;
    Ok((node.parse()?, address.into()))
}
