//! Converts a running standalone server into a one-node cluster (`docs/adr/0043`).
//!
//! ```text
//! prepare in the background → pause commands → drain, and end each shard with an empty entry
//!     → all cores idle for a whole poll → write node.toml → start Raft groups → resume commands
//! ```
//!
//! An idle core can still receive work from a busy one, so each core reports to all others, in
//! polls. A report arrives after its core's earlier messages. After a poll in which no core was
//! busy, no work is in flight.
//!
//! Invariant: when `node.toml` changes, each shard's log marks all its writes as decided: no
//! incomplete cross-shard transaction can undo them. The final empty entries record that.

use std::net::SocketAddr;

use base::config::cluster::Cluster;
use base::directory::orders::StorageOperation;
use base::limits::HANDOVER_DRAIN_NS_MAX;
use base::machine::founding::{Founding, FoundingError, GrowthOrder, Preparation, Prepared};
use base::machine::io::Output;
use base::refusal::RefusalKind;
use engine::keyspace::Shard;
use faults::Fault;
use replication::group::{GroupError, GroupStart, NodeId};
use replication::ids::Index;

use super::{Growth, Stage};
use crate::context::Context;
use crate::mesh::growth::{GrowthStep, IdleReport};
use crate::mesh::lead::Lead;
use crate::mesh::message::Message;
use crate::mesh::routing::fan_out::{CoreResponse, Requester};
use crate::replica::Replication;
use crate::replica::leadership::Leadership;
use crate::replica::replicas::Replicas;
use crate::store::Store;

impl Growth {
    /// Whether each shard's last entry is an empty one of this attempt.
    pub(crate) fn has_final_entries(&self, store: &Store) -> bool {
        self.final_entry_count == Some(count_entries(store))
    }

    pub(crate) fn mark_final_entries(&mut self, store: &Store) {
        self.final_entry_count = Some(count_entries(store));
    }

    /// Sends the reports that are due. Returns whether all cores stayed idle for a whole poll.
    fn report_idle(&mut self, context: &mut Context) -> bool {
        loop {
            let Growth { attempt, poll, .. } = *self;
            let last_poll =
                self.reports.iter().filter(|r| (r.attempt, r.round + 1) == (attempt, poll));
            if poll > 0 && last_poll.clone().count() < context.config.cores {
                return false;
            }
            if poll > 0 && last_poll.clone().all(|report| !report.was_busy) {
                return true;
            }
            let was_busy = std::mem::take(&mut self.was_busy);
            let report = IdleReport { attempt, round: poll, was_busy };
            self.reports.push(report);
            self.is_quiesced = !was_busy;
            self.poll += 1;
            notify_other_cores(context, GrowthStep::Idle(report));
        }
    }

    pub(crate) fn is_quiesced(&self) -> bool {
        self.is_quiesced
    }

    pub(crate) fn has_requester(&self) -> bool {
        self.requester.is_some()
    }

    pub(crate) fn take_requester(&mut self) -> Option<Requester> {
        self.requester.take()
    }

    /// Starts NODES GROW. The coordinator core replies when the conversion ends.
    pub(crate) fn start_growth(
        &mut self,
        context: &mut Context,
        request: &GrowthOrder,
        requester: Requester,
    ) -> CoreResponse {
        if !context.is_coordinator() {
            return CoreResponse::Done;
        }
        if self.is_splitting {
            return CoreResponse::Outcome(Err(
                RefusalKind::Busy.because("the shards are being split")
            ));
        }
        if self.requester.is_some() {
            return CoreResponse::Outcome(Err(RefusalKind::Busy.because("the server is growing")));
        }
        let config = &context.config;
        let listen = match config.port_to_grow(request.peer_port) {
            _ if config.has_port_for_nodes() => None,
            Ok(port) => Some((config.bind.clone(), port)),
            Err(reason) => return CoreResponse::Outcome(Err(reason)),
        };
        self.requester = Some(requester);
        let preparation = Box::new(Preparation { order: request.clone(), listen });
        context.outputs.push(Output::Log(StorageOperation::PrepareGrowth(preparation)));
        CoreResponse::Later
    }

    /// Returns the first step, or none where the server is a node already.
    pub(crate) fn on_growth_prepared(
        &mut self,
        context: &mut Context,
        Prepared { key, address }: Prepared,
    ) -> Result<Option<GrowthStep>, String> {
        let config = &context.config;
        let Some(address) = address else {
            let keys = config.cluster.as_ref().and_then(|cluster| cluster.keys);
            if keys.is_none_or(|keys| keys.newest != key) {
                return Err("this server is a node of a cluster already, with another token".into());
            }
            // The port may have been in use at the first attempt.
            listen_for_peers(context);
            return Ok(None);
        };
        if config.given_token.is_some_and(|configured| configured.key != key) {
            return Err("this server was started with another --cluster-token: use that".into());
        }
        let (version, election_timeout_ms) = (config.applied.most, config.election_timeout_ms);
        self.bootstrap = Some(Founding { key, address, version, election_timeout_ms });
        Ok(Some(GrowthStep::Hold { attempt: self.attempt + 1 }))
    }
}

impl Replication {
    pub(crate) fn on_growth_step(
        &mut self,
        context: &mut Context,
        store: &Store,
        step: GrowthStep,
    ) {
        let growth = &mut self.growth;
        match step {
            GrowthStep::Hold { attempt } => {
                growth.reports.retain(|report| report.attempt >= attempt);
                growth.attempt = attempt;
                growth.poll = 0;
                growth.was_busy = true;
                growth.final_entry_count = None;
                self.handover.paused_since_ns = context.now.mono_ns;
                return self.handover.enter(Stage::Growing);
            }
            GrowthStep::Idle(report) => return growth.reports.push(report),
            GrowthStep::Resume => {}
            GrowthStep::Founded(bootstrap) => {
                if let Err(error) = self.start_groups(context, store, &bootstrap) {
                    context.lifecycle.fail(format!("cannot become a node: {error}"));
                }
            }
        }
        self.growth.is_quiesced = false;
        self.handover.enter(Stage::Idle);
        context.backpressure.mark_stalled();
    }

    /// Called after each event loop iteration while commands are paused. On the coordinator (core
    /// 0), returns the outcome once there is one.
    pub(crate) fn drive_growth(
        &mut self,
        context: &mut Context,
        is_idle: bool,
    ) -> Option<Result<Founding, String>> {
        self.growth.was_busy |= !is_idle;
        self.growth.is_quiesced &= is_idle;
        let all_idle =
            is_idle && (self.growth.report_idle(context) || Fault::GrowsUndrained.is_injected());
        let bootstrap = self.growth.bootstrap?;
        if context.lifecycle.is_draining() {
            return Some(Err("the server stops".into()));
        }
        if all_idle {
            return Some(persist_bootstrap(context, &bootstrap).map(|()| bootstrap));
        }
        let has_timed_out =
            context.now.mono_ns >= self.handover.paused_since_ns + HANDOVER_DRAIN_NS_MAX;
        let reason = "writes did not end within a second: the disk may be full or slow";
        has_timed_out.then(|| Err(RefusalKind::Busy.because(reason)))
    }

    /// Starts a Raft group after each shard's last entry. Commands wait until this node leads all.
    fn start_groups(
        &mut self,
        context: &mut Context,
        store: &Store,
        bootstrap: &Founding,
    ) -> Result<(), GroupError> {
        let node = NodeId(context.node.node);
        let cluster = Cluster::grown(context.node.cluster, node, bootstrap);
        let start = |shard: &Shard| {
            (shard.id(), GroupStart::behind_lone(Index(shard.open_index() - 1), cluster.members()))
        };
        let groups = store.shards.held().map(start).collect();
        let counts = (store.shards.count(), context.config.cores);
        let (tick_ns, seed) = (context.config.group_tick_ns(), context.rng.next_u64());
        self.replicas = Replicas::new(node, counts, groups, tick_ns, seed)?;
        self.leadership = Leadership::single(context.config.cores);
        self.leadership.leader_view = Lead { leader: Some(node), is_own: true, ..Lead::default() };
        for replica in self.replicas.by_shard.iter_mut().flatten() {
            replica.group.campaign()?;
        }
        context.config.grow(cluster);
        context.reload_settings();
        self.links.found_cluster(bootstrap, context.host.link_credential() != Ok(None));
        self.holders.renew_watches(&self.replicas, store);
        self.init_membership(context);
        listen_for_peers(context);
        Ok(())
    }
}

pub(crate) fn notify_other_cores(context: &mut Context, step: GrowthStep) {
    for core in context.other_cores() {
        context.outbox.send(core, Message::Growth(Box::new(step)));
    }
}

/// The commit point: after this write, the server restarts as a cluster node.
fn persist_bootstrap(context: &mut Context, bootstrap: &Founding) -> Result<(), String> {
    // Check again: CONFIG SET may have changed the settings since NODES GROW began.
    context.config.port_to_grow(Some(bootstrap.address.port()))?;
    context.host.link_credential()?;
    context.host.acquaintances().found_cluster(bootstrap).map_err(|error| match error {
        FoundingError::Unchanged(error) => format!("cannot write node.toml: {error}"),
        FoundingError::InDoubt(error) => {
            let reason = format!("node.toml may or may not be written: {error}; shutting down");
            context.outputs.push(Output::Fail(reason.clone()));
            reason
        }
    })?;
    tracing::info!(
        peers = %bootstrap.address,
        "standalone server converted to the first node of a cluster"
    );
    Ok(())
}

fn listen_for_peers(context: &mut Context) {
    let config = &context.config;
    let addresses = config.bind.iter().map(|ip| SocketAddr::new(*ip, config.peer_port)).collect();
    context.outputs.push(Output::ListenToNodes { addresses });
}

/// A sum that increases with every entry of a shard held by this core.
fn count_entries(store: &Store) -> u64 {
    store.shards.held().map(Shard::open_index).sum()
}
