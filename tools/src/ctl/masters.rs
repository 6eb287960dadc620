//! Maps a cluster's slots to their leaders' client addresses.

use std::io;

use anyhow::{Context, Result, ensure};
use engine::slot::slot_of;

use super::client::{Link, Server, UNEXPECTED, Value, command};
use super::status::Info;

/// A CLUSTER SLOTS reply, which may already be stale.
pub(crate) struct Masters {
    /// The distinct leaders, with the credentials of the queried server.
    pub servers: Vec<Server>,
    /// The first slot of each range, in ascending order, with the index of its server.
    ranges: Vec<(u16, usize)>,
}

/// Whether each shard has a leader of its own.
pub(crate) fn are_spread(server: &Server) -> Result<bool> {
    Ok(Info::parse(&command(server, &["INFO", "replication"])?).is_spread())
}

/// Fails unless one node leads all shards, for work that needs all keys at one node.
pub(crate) fn require_together(server: &Server, work: &str) -> Result<()> {
    ensure!(
        !are_spread(server)?,
        "{work} needs leaders together, and they are spread. Run quoring-ctl leaders together \
         first, or import an RDB file"
    );
    Ok(())
}

impl Masters {
    pub(crate) fn ask(server: &Server) -> Result<Masters> {
        let slots = Link::open(server)?.ask(&["CLUSTER", "SLOTS"]).context("CLUSTER SLOTS")?;
        let mut masters = Masters { servers: Vec::new(), ranges: Vec::new() };
        for range in slots.items()? {
            let (first, host, port) = parse_range(range).context(UNEXPECTED)?;
            let known = masters.servers.iter().position(|it| it.host == host && it.port == port);
            masters.ranges.push((first, known.unwrap_or(masters.servers.len())));
            masters.servers.extend(known.is_none().then(|| Server {
                host,
                port,
                ..server.clone()
            }));
        }
        masters.ranges.sort_unstable();
        ensure!(
            matches!(masters.ranges[..], [(0, _), ..]),
            io::Error::other("slot 0 has no master")
        );
        Ok(masters)
    }

    /// The servers that answer commands on keys without a redirect.
    pub(super) fn of(server: &Server, info: &Info) -> Result<Masters> {
        let redirects = info.is_spread() || info.number("cluster_enabled").ok() == Some(1);
        if redirects { Masters::ask(server) } else { Ok(Masters::alone(server)) }
    }

    /// One server for all keys.
    pub(crate) fn alone(server: &Server) -> Masters {
        Masters { servers: vec![server.clone()], ranges: vec![(0, 0)] }
    }

    /// An index into `servers`.
    pub(crate) fn place_of_key(&self, key: &[u8]) -> usize {
        if self.servers.len() == 1 { 0 } else { self.place_of_slot(slot_of(key)) }
    }

    pub(crate) fn place_of_slot(&self, slot: u16) -> usize {
        self.ranges[self.ranges.partition_point(|(first, _)| *first <= slot) - 1].1
    }
}

fn parse_range(range: Value) -> Option<(u16, String, u16)> {
    let number = |value: Value| u16::try_from(value.number().ok()?).ok();
    let mut parts = range.items().ok()?.into_iter();
    let first = number(parts.next()?)?;
    let mut master = parts.nth(1)?.items().ok()?.into_iter();
    Some((first, master.next()?.text().ok()?, number(master.next()?)?))
}
