//! Describes the nodes in Sentinel's reply format. Ping times and offsets are 0.

use std::fmt::Display;

use base::config::Config;
use base::limits::HANDOVER_SYNC_NS_MAX;
use engine::error::CommandError;
use engine::reply::Reply;
use replication::group::NodeId;

use crate::replica::members::topology::{Endpoint, Topology};

type Fields<'a> = [(&'a str, &'a dyn Display)];

/// A cluster whose leader is known.
pub(super) struct MonitoredMaster<'a> {
    pub master: &'a Endpoint,
    topology: &'a Topology,
    config: &'a Config,
}

impl<'a> MonitoredMaster<'a> {
    pub(super) fn of(config: &'a Config, topology: &'a Topology) -> Option<MonitoredMaster<'a>> {
        Some(MonitoredMaster { master: topology.leader.as_ref()?, topology, config })
    }

    pub(crate) fn is_master_up(&self) -> bool {
        self.topology.is_led && self.master.is_up
    }

    pub(super) fn replicas(&self) -> impl Iterator<Item = &Endpoint> {
        self.topology.beside(self.master)
    }

    pub(crate) fn write_master(&self, reply: &mut Reply<'_>) {
        let fields: &Fields<'_> = &[
            ("info-refresh", &0),
            ("role-reported", &"master"),
            ("role-reported-time", &0),
            ("config-epoch", &self.topology.epoch),
            ("num-slaves", &self.replicas().count()),
            ("num-other-sentinels", &self.sentinels().count()),
            ("quorum", &(self.topology.endpoints.len() / 2 + 1)),
            ("failover-timeout", &(HANDOVER_SYNC_NS_MAX / 1_000_000)),
            ("parallel-syncs", &1),
        ];
        let master = Endpoint { is_up: self.is_master_up(), ..self.master.clone() };
        self.write_instance(reply, "master", &self.config.discovery.master_name, &master, fields);
    }

    pub(crate) fn write_replicas(&self, reply: &mut Reply<'_>, priority_of: impl Fn(NodeId) -> u8) {
        reply.array(self.replicas().count());
        for replica in self.replicas() {
            let link = if replica.is_up && self.is_master_up() { "ok" } else { "err" };
            let fields: &Fields<'_> = &[
                ("info-refresh", &0),
                ("role-reported", &"slave"),
                ("role-reported-time", &0),
                ("master-link-down-time", &0),
                ("master-link-status", &link),
                ("master-host", &self.master.host),
                ("master-port", &self.master.port),
                ("slave-priority", &priority_of(replica.node)),
                ("slave-repl-offset", &0),
                ("replica-announced", &1),
            ];
            let name = format!("{}:{}", replica.host, replica.port);
            self.write_instance(reply, "slave", &name, replica, fields);
        }
    }

    pub(crate) fn write_sentinels(&self, reply: &mut Reply<'_>) {
        let fields: &Fields<'_> =
            &[("last-hello-message", &0), ("voted-leader", &"?"), ("voted-leader-epoch", &0)];
        reply.array(self.sentinels().count());
        for peer in self.sentinels() {
            let sentinel = Endpoint { port: peer.sentinel_port, ..peer.clone() };
            self.write_instance(reply, "sentinel", &self.topology.id_of(peer), &sentinel, fields);
        }
    }

    pub(crate) fn check_quorum(&self) -> Result<String, CommandError> {
        let usable = 1 + self.sentinels().filter(|peer| peer.is_up).count();
        match self.topology.has_majority {
            true => Ok(format!(
                "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
            )),
            false => Err(CommandError::from_text(format!(
                "NOQUORUM {usable} usable Sentinels. Not enough available Sentinels to reach the \
                 majority and authorize a failover"
            ))),
        }
    }

    /// The master's line of INFO.
    pub(super) fn info(&self) -> String {
        format!(
            "master0:name={},status={},address={}:{},slaves={},sentinels={}\r\n",
            self.config.discovery.master_name,
            if self.is_master_up() { "ok" } else { "sdown" },
            self.master.host,
            self.master.port,
            self.replicas().count(),
            self.sentinels().count() + 1,
        )
    }

    fn sentinels(&self) -> impl Iterator<Item = &Endpoint> {
        self.topology.beside(&self.topology.own).filter(|peer| peer.sentinel_port != 0)
    }

    fn write_instance(
        &self,
        reply: &mut Reply<'_>,
        role: &str,
        name: &str,
        endpoint: &Endpoint,
        extra_fields: &Fields<'_>,
    ) {
        let flags =
            if endpoint.is_up { role.into() } else { format!("s_down,{role},disconnected") };
        let common: &Fields<'_> = &[
            ("name", &name),
            ("ip", &endpoint.host),
            ("port", &endpoint.port),
            ("runid", &self.topology.id_of(endpoint)),
            ("flags", &flags),
            ("link-pending-commands", &0),
            ("link-refcount", &1),
            ("last-ping-sent", &0),
            ("last-ok-ping-reply", &0),
            ("last-ping-reply", &0),
            ("down-after-milliseconds", &self.config.election_timeout_ms),
        ];
        reply.map(common.len() + extra_fields.len());
        for (field, value) in common.iter().chain(extra_fields) {
            reply.bulk(field.as_bytes());
            reply.bulk(value.to_string().as_bytes());
        }
    }
}
