//! Builds the hello that opens a peer link or a proxied client's connection, and rejects peers.

use base::machine::io::ConnId;
use replication::group::NodeId;
use replication::link::LinkError;
use replication::link::hello::{FIRST_BYTES, Hello, Notice, Purpose};
use replication::link::meeting::{Answer, Question};

use super::place::Place;
use super::{Links, peer};
use crate::mesh::members::Out;

impl Links {
    pub(super) fn hello(&mut self, to: (u64, u16), link: u16) -> Hello {
        self.last_number += 1;
        let Place { cluster, node, core, cores, shard_count, .. } = self.place;
        let Place { epoch, election_timeout_ms, founded, applied, .. } = self.place;
        let directories = (self.known_peers.own(), self.known_peers.known(to.0));
        let (from, number, shards) = ((node.0, core, cores), self.last_number, shard_count as u16);
        let own = Hello::new(cluster, from, to, link, number, shards, directories);
        let (version, start) = (self.required, self.known_peers.start());
        let known_start = self.known_peers.known_start(to.0).into();
        let own = Hello { epoch, election_timeout_ms, founded, applied, version, ..own };
        let own = Hello { start, known_start, ..own };
        match self.known_peers.is_outdated() {
            true => own.to_warn_of_this_node(),
            false => own,
        }
    }

    /// The hello for a proxied client's connection.
    pub(super) fn client_hello(&mut self, node: NodeId) -> Hello {
        let cores = self.peers.get(&node).and_then(|peer| peer.cores);
        Hello { purpose: Purpose::Client, ..self.hello((node.0, peer::core_of(0, cores)), 0) }
    }

    /// The response to a peer's hello.
    pub(super) fn answer_to(&mut self, hello: &[u8; FIRST_BYTES]) -> Option<Hello> {
        let other = Hello::decode_first(hello).ok()?;
        Some(self.hello((other.node, other.core), other.link))
    }

    /// Rejects a peer. If it dialled in, it may be sent the reason, for its operator.
    pub(super) fn refuse(&mut self, conn: ConnId, first: &[u8; FIRST_BYTES], error: LinkError) {
        let error = match error {
            LinkError::OtherCluster { node: Some(node) } if self.proven_key(conn).is_some() => {
                LinkError::OtherFoundation { node }
            }
            other => other,
        };
        if matches!(error, LinkError::StartedSince { .. }) {
            // Persist this before responding: the peer must see this node as outdated, and further
            // restarts must not make the directory look current.
            if let Err(error) = self.note_outdated() {
                tracing::error!("cannot mark the data directory as stale in node.toml: {error}");
            }
            self.told_out = Some(Out::Outdated);
        }
        let hears = error.needs_operator() || matches!(error, LinkError::WrongWay { .. });
        // Send nothing in plaintext to a peer that supports encryption.
        let hears = hears && !matches!(error, LinkError::Plain { .. });
        let own = hears.then(|| self.answer_to(first)).flatten();
        let own = own.map(|own| match error {
            LinkError::OtherCluster { .. } => own.to_stranger(),
            LinkError::RemovedNode { .. } => Hello { notice: Notice::Removed, ..own },
            LinkError::Twin { .. } => own.to_twin(),
            LinkError::OtherKey { .. } => Hello { notice: Notice::OtherKey, ..own },
            _ => own,
        });
        match error {
            LinkError::Removed { .. } => self.told_removed = true,
            LinkError::OtherShards { shards, own, .. } if shards > own => {
                self.heard_shards = Some(shards);
            }
            LinkError::TwinLinked { .. } => self.told_out = Some(Out::Twin),
            LinkError::OtherEpoch { epoch, own, .. } if epoch > own => {
                self.told_out.get_or_insert(Out::LeftBehind);
            }
            LinkError::KnownByOther { .. } => {
                self.told_out.get_or_insert(Out::Wiped);
            }
            _ => {}
        }
        match self.table.get_mut(conn).map(|connection| connection.address) {
            // The peer retries at once, and is then admitted or finally rejected.
            Some(_) if matches!(error, LinkError::PerhapsTwin { .. }) => {}
            Some(address) => self.stats.on_refused(address, error, self.now_ns),
            None => return,
        }
        match own.filter(|_| self.table.is_accepted(conn)) {
            Some(own) => {
                self.table.refuse(conn, own.encode().to_vec());
                self.mark_dirty(conn);
            }
            None => self.give_up(conn),
        }
    }

    /// Handles a request from a machine that is not a member yet.
    pub(super) fn on_question(&mut self, conn: ConnId, question: Question) {
        let own = format!("node {}", self.place.node.0);
        let is_known = question.cluster == [0; 16] && self.proven_key(conn).is_some();
        let other = question.differs_in_token(self.place.cluster, &own).filter(|_| !is_known);
        if !self.table.is_accepted(conn) {
            self.give_up(conn);
        } else if let Some(why) = other {
            // Trust only the claimed listening port; take the IP from the connection.
            let mut address = question.address;
            if let Some(connection) = self.table.get_mut(conn) {
                address.set_ip(connection.address.ip());
            }
            let error = LinkError::OtherCluster { node: None };
            self.stats.on_refused(address, error, self.now_ns);
            self.answer(conn, Answer::Wait(why).encode());
        } else if self.place.core == 0 {
            self.meeting = Some((conn, question));
        } else {
            // The coordinator answers.
            self.leave(conn, 0);
        }
    }
}
