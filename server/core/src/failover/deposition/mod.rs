//! Keeps a deposed leader's own clients, and runs each of their commands exactly once (ADR 113).
//!
//! A client with commands in flight is frozen until the next leader has decided the old entries.
//! Each core then releases the replies that depend only on surviving entries, and tells the other
//! cores which of their clients' writes have survived. A client gets its replies up to its last
//! surviving write. Its later commands have changed nothing, so they run again.
//!
//! This file has the messages between the cores. `clients` freezes and resumes one client.

mod clients;
pub(crate) mod state;

use std::collections::{BTreeSet, HashMap};

use base::machine::io::ConnId;
use faults::Fault;

use self::clients::freeze;
use self::state::{Deposition, FrozenClient};
use super::doubt::count_disconnect;
use crate::connection::tunnel::queue::settlement::DoubtCause;
use crate::context::authors::Record;
use crate::core::Core;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message::Message;
use crate::mesh::routing::deposition::{Author, DepositionReport};
use crate::replica::lead::survival::Survival;

impl Core {
    /// Call this at the end of `epoch`, before the replicas stop serving. Every core takes part,
    /// because it may have run commands for other cores. `is_drained` means that none of this
    /// core's clients has a command in flight.
    pub(crate) fn begin_deposition(&mut self, epoch: LeaderEpoch, is_drained: bool) {
        self.abandon_deposition(DoubtCause::Overdue);
        self.replication.begin_doubt();
        let clients = if is_drained { Vec::new() } else { self.freeze_unsettled_clients() };
        self.clients.connections.iter_mut().for_each(|it| it.replies.kept.stop());
        self.scatters.keep_in_doubt();
        self.trips.in_doubt = std::mem::take(&mut self.trips.unreleased);
        self.deposition = Some(Box::new(Deposition {
            epoch,
            began_ns: self.context.now.mono_ns,
            gate: Some(self.store.gate.take_in_doubt()),
            authors: std::mem::take(&mut self.context.authors),
            clients,
            survivors: vec![0; self.context.shard_count()],
            effective: Vec::new(),
            forgotten_ns: 0,
            report_count: 0,
        }));
    }

    /// Freezes the clients with commands in flight, or disconnects them. Tunnels are closed, since
    /// their followers recover the commands. Cluster clients get an error, and find the new leader.
    fn freeze_unsettled_clients(&mut self) -> Vec<FrozenClient> {
        let mut unsettled = Vec::new();
        for connection in self.clients.connections.iter_mut() {
            if !connection.is_sentinel && !connection.is_settled(&self.store.released) {
                let may_stay = !connection.is_tunnelled()
                    && !self.context.config.discovery.cluster_enabled
                    && !self.context.lifecycle.is_draining();
                unsettled.push((connection.id, may_stay));
            }
        }
        tracing::warn!(
            core = self.context.id,
            clients = unsettled.len(),
            "lost leadership while clients have commands in flight"
        );
        let mut frozen = Vec::new();
        for (conn, may_stay) in unsettled {
            match may_stay.then(|| freeze(self, conn)) {
                Some(Ok(client)) => frozen.push(client),
                Some(Err(cause)) => self.disconnect_in_doubt(conn, cause),
                None => self.close_in_doubt(conn),
            }
        }
        frozen
    }

    fn disconnect_in_doubt(&mut self, conn: ConnId, cause: DoubtCause) {
        if let Some(connection) = self.clients.connections.get(conn) {
            count_disconnect(&mut self.context, connection, cause);
            self.close_connection(conn);
        }
    }

    /// Runs in every turn of a deposition, after the Raft groups.
    #[cold]
    pub(crate) fn drive_deposition(&mut self) {
        let Core { context, store, replication, deposition: Some(deposition), .. } = self else {
            return;
        };
        let has_leader = replication.leadership.leader(context).is_some();
        if context.now.mono_ns >= deposition.began_ns + context.doubt_ns_max(has_leader)
            || context.lifecycle.is_draining()
        {
            return self.abandon_deposition(DoubtCause::Overdue);
        }
        let Some(gate) = &mut deposition.gate else { return };
        let survivors = match replication.survival(store) {
            Survival::Undecided => return,
            Survival::Unknown => None,
            Survival::Known(survivors) => {
                let last_of =
                    |shard| survivors.iter().find(|it| it.0 == shard).map_or(0, |it| it.1);
                gate.tell_released(&mut store.told, last_of);
                store.notify_waiters(context);
                Some(survivors)
            }
        };
        deposition.gate = None;
        for core in 0..context.config.cores as u16 {
            let report = DepositionReport::Entries(survivors.clone());
            let message = Message::Deposition(deposition.epoch, Box::new(report));
            context.outbox.send(core, message);
        }
    }

    /// All cores see messages in one order. So every report arrives after the end of its epoch, and
    /// the reports of authors arrive after all reports of entries and all released replies.
    pub(crate) fn on_deposition_report(&mut self, epoch: LeaderEpoch, report: DepositionReport) {
        let Some(deposition) = self.deposition.as_mut().filter(|it| it.epoch == epoch) else {
            return;
        };
        let cores = self.context.config.cores;
        replication::invariant!(
            matches!(report, DepositionReport::Entries(_)) == (deposition.report_count < cores),
            "the reports of a deposition have arrived out of order"
        );
        match report {
            DepositionReport::Entries(None) => return self.abandon_deposition(DoubtCause::Skipped),
            DepositionReport::Entries(Some(shards)) => {
                for (shard, last) in shards {
                    // A split needs a serving leader, so none has happened since the deposition.
                    deposition.survivors[usize::from(shard)] = last;
                }
            }
            DepositionReport::Authors { mut authors, forgotten_ns } => {
                deposition.effective.append(&mut authors);
                deposition.forgotten_ns = deposition.forgotten_ns.max(forgotten_ns);
            }
        }
        deposition.report_count += 1;
        if deposition.report_count == cores {
            let forgotten_ns = deposition.authors.forgotten_ns;
            for (core, authors) in (0..).zip(deposition.surviving_authors(cores)) {
                let report = DepositionReport::Authors { authors, forgotten_ns };
                let message = Message::Deposition(epoch, Box::new(report));
                self.context.outbox.send(core, message);
            }
        } else if deposition.report_count == 2 * cores {
            self.resume_frozen_clients();
        }
    }

    fn end_deposition(&mut self) -> Option<Box<Deposition>> {
        self.scatters.in_doubt.clear();
        self.trips.in_doubt.clear();
        self.deposition.take()
    }

    fn abandon_deposition(&mut self, cause: DoubtCause) {
        for client in self.end_deposition().into_iter().flat_map(|it| it.clients) {
            self.disconnect_in_doubt(client.conn, cause);
        }
        self.forget_closed_clients();
    }

    fn resume_frozen_clients(&mut self) {
        let Some(deposition) = self.end_deposition() else { return };
        let (last_writes, last_messages) = (deposition.last_writes(), deposition.last_messages());
        for client in deposition.clients {
            let conn = client.conn;
            let last = [&last_writes, &last_messages].map(|it| it.get(&conn).copied().unwrap_or(0));
            let result = match client.began_ns > deposition.forgotten_ns
                || Fault::ForgottenAuthorsIgnored.is_injected()
            {
                true => client.resume(self, last, &deposition.survivors),
                false => Err(DoubtCause::Oversized),
            };
            result.unwrap_or_else(|cause| self.disconnect_in_doubt(conn, cause));
        }
        self.forget_closed_clients();
    }

    /// Forgets closed clients, which would count against `maxclients` while awaiting lost answers.
    fn forget_closed_clients(&mut self) {
        if !Fault::FrozenClientsKeepPlaces.is_injected() {
            self.clients.connections.forget_departed();
        }
    }
}

impl Deposition {
    /// The authors of the surviving writes, grouped by the core of their clients.
    fn surviving_authors(&self, cores: usize) -> Vec<Vec<Author>> {
        let mut by_core = vec![Vec::new(); cores];
        for record in self.authors.records() {
            if let Record::Wrote { origin, author, shard, index } = *record
                && index <= self.survivors[usize::from(shard)]
            {
                by_core[usize::from(origin)].push(author);
            }
        }
        by_core
    }

    /// For each connection, the number of its last PUBLISH whose message has survived. The
    /// coordinator reports them in order, and its earlier ones have survived too.
    fn last_messages(&self) -> HashMap<ConnId, u64> {
        let message = |author: &Author| match *author {
            Author::Message { conn, number } => Some((conn, number)),
            _ => None,
        };
        self.effective.iter().filter_map(message).collect()
    }

    /// For each connection, the number of its last command whose changes have survived.
    fn last_writes(&self) -> HashMap<ConnId, u64> {
        let (mut last_writes, mut scatters) = (HashMap::new(), BTreeSet::new());
        let mut raise = |conn, number: u64| {
            let last = last_writes.entry(conn).or_insert(0);
            *last = number.max(*last);
        };
        for author in &self.effective {
            match *author {
                Author::Command { conn, number } | Author::Message { conn, number } => {
                    raise(conn, number)
                }
                Author::Scatter(_) if Fault::SurvivingScatterRepeated.is_injected() => {}
                Author::Scatter(id) => _ = scatters.insert(id),
            }
        }
        for record in self.authors.records() {
            if let Record::Joined { scatter, conn, number } = *record
                && scatters.contains(&scatter)
            {
                raise(conn, number);
            }
        }
        last_writes
    }
}
