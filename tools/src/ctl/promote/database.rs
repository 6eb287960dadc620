//! One side of a switch: a standalone server, or the leaders of a cluster.

use anyhow::{Context, Result, ensure};
use archive::standby::promotion::Status;
use archive::standby::role::Role;

use crate::ctl::client::{Link, Server, command};
use crate::ctl::masters::Masters;
use crate::ctl::status::Info;

/// Connections stay open, since a round trip between regions adds to the pause of a switch.
pub(super) struct Database {
    pub server: Server,
    is_spread: bool,
    /// The first shard's leader comes first.
    links: Vec<Link>,
}

impl Database {
    pub(super) fn open(server: &Server) -> Result<Database> {
        let info = Info::parse(&command(server, &["INFO", "replication", "standby"])?);
        let address = server.address();
        ensure!(
            info.text("standby_role").is_ok(),
            "{address} is starting, or lacks standbys: upgrade it"
        );
        Ok(Database { server: server.clone(), is_spread: info.is_spread(), links: Vec::new() })
    }

    pub(crate) fn open_primary(
        standby: &Server,
        address: Option<&str>,
    ) -> Result<Option<Database>> {
        let open = |it| Database::open(&standby.at(it).context("--primary needs HOST:PORT")?);
        address.map(open).transpose()
    }

    pub(super) fn status(&mut self) -> Result<Status> {
        let mut links = std::mem::take(&mut self.links);
        if links.is_empty() {
            let mut leaders = match self.is_spread {
                true => Masters::ask(&self.server).map_err(std::io::Error::other)?,
                false => Masters::alone(&self.server),
            };
            let first = leaders.place_of_slot(0);
            leaders.servers.swap(0, first);
            links = leaders.servers.iter().map(Link::open).collect::<Result<_>>()?;
        }
        links.iter_mut().try_for_each(|link| link.send(&["STANDBY", "STATUS"]))?;
        let read = |link: &mut Link| Ok(serde_json::from_slice(&link.read()?.checked()?.bytes()?)?);
        let all: Vec<Status> = links.iter_mut().map(read).collect::<Result<_>>()?;
        let status = all.into_iter().reduce(Status::merge).unwrap_or_default();
        // A shard may have moved to another node.
        if !self.is_spread
            || status.shards.len() == status.shard_count
            || status.role.standby().is_none()
        {
            self.links = links;
        }
        Ok(status)
    }

    /// The INFO of each node that leads shards, or of the node that was named.
    pub(crate) fn infos(&self) -> Result<Vec<Info>> {
        let nodes = match self.is_spread {
            true => Masters::ask(&self.server)?,
            false => Masters::alone(&self.server),
        };
        nodes
            .servers
            .iter()
            .map(|it| Ok(Info::parse(&command(it, &["INFO", "default", "search"])?)))
            .collect()
    }

    pub(crate) fn set_role(&mut self, role: &Role) -> Result<()> {
        let args = ["STANDBY", "SET", &serde_json::to_string(role)?];
        let reply = match self.links.first_mut() {
            Some(link) => link.ask(&args),
            None => Link::open(&self.server)?.ask(&args),
        };
        reply.and_then(|it| it.checked()).map(drop).inspect_err(|_| self.links.clear())
    }
}
