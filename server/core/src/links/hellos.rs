//! Builds the hello, the handshake message that opens a peer link or a proxied client's connection,
//! and rejects peers whose hello is unacceptable. A twin is a second process that runs as the same
//! node.

use base::machine::io::ConnId;
use replication::group::NodeId;
use replication::link::LinkError;
use replication::link::hello::{FIRST_BYTES, Hello, Notice, Purpose};
use replication::link::join_protocol::{JoinRequest, JoinResponse};

use super::identity::LocalIdentity;
use super::{Links, peer};
use crate::mesh::members::ExclusionReason;

impl Links {
    pub(super) fn build_hello(&mut self, to: (u64, u16), link: u16) -> Hello {
        self.last_connection_number += 1;
        let LocalIdentity { cluster, node, core, cores, shard_count, .. } = self.identity;
        let LocalIdentity { epoch, election_timeout_ms, founded, applied: supported, .. } =
            self.identity;
        let directories = (self.known_peers.own(), self.known_peers.known(to.0));
        let from = (node.0, core, cores);
        let number = self.last_connection_number;
        let shards = shard_count as u16;
        let local_hello = Hello::new(cluster, from, to, link, number, shards, directories);
        let (version, start) = (self.required_version, self.known_peers.start());
        let known_start = self.known_peers.known_start(to.0).into();
        let local_hello = Hello {
            epoch,
            election_timeout_ms,
            founded,
            applied: supported,
            version,
            ..local_hello
        };
        let local_hello =
            Hello { start, known_start, ..local_hello }.with_peer_port(self.peer_port);
        match self.known_peers.is_outdated() {
            true => local_hello.to_warn_of_this_node(),
            false => local_hello,
        }
    }

    /// The hello for a proxied client's connection.
    pub(super) fn client_hello(&mut self, node: NodeId) -> Hello {
        let cores = self.peers.get(&node).and_then(|peer| peer.cores);
        Hello { purpose: Purpose::Client, ..self.build_hello((node.0, peer::core_of(0, cores)), 0) }
    }

    /// The response to a peer's hello.
    pub(super) fn hello_response(&mut self, hello: &[u8; FIRST_BYTES]) -> Option<Hello> {
        let peer_hello = Hello::decode_first(hello).ok()?;
        Some(self.build_hello((peer_hello.node, peer_hello.core), peer_hello.link))
    }

    /// Rejects a peer. If it dialled in, it may be sent the reason, for its operator.
    pub(super) fn reject_peer(
        &mut self,
        conn: ConnId,
        prefix: &[u8; FIRST_BYTES],
        error: LinkError,
    ) {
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
                tracing::error!(
                    "cannot mark the data directory as stale in node.toml: {error}. Check the disk"
                );
            }
            self.told_out = Some(ExclusionReason::Outdated);
        }
        let should_respond = error.needs_operator() || matches!(error, LinkError::WrongWay { .. });
        // Send nothing in plaintext to a peer that supports encryption.
        let should_respond = should_respond && !matches!(error, LinkError::Plain { .. });
        let local = should_respond.then(|| self.hello_response(prefix)).flatten();
        let local = local.map(|local| match error {
            LinkError::OtherCluster { .. } => local.to_stranger(),
            LinkError::RemovedNode { .. } => Hello { notice: Notice::Removed, ..local },
            LinkError::Twin { .. } => local.to_twin(),
            LinkError::OtherKey { .. } => Hello { notice: Notice::OtherKey, ..local },
            _ => local,
        });
        match error {
            LinkError::Removed { .. } => self.told_removed = true,
            LinkError::OtherShards { shards, own: local, .. } if shards > local => {
                self.heard_shards = Some(shards);
            }
            LinkError::TwinLinked { .. } => self.told_out = Some(ExclusionReason::Twin),
            LinkError::OtherEpoch { epoch, own: local, .. } if epoch > local => {
                self.told_out.get_or_insert(ExclusionReason::LeftBehind);
            }
            LinkError::KnownByOther { .. } => {
                self.told_out.get_or_insert(ExclusionReason::Wiped);
            }
            _ => {}
        }
        match self.connections.get_mut(conn).map(|connection| connection.address) {
            // The peer retries at once, and is then admitted or finally rejected.
            Some(_) if matches!(error, LinkError::PerhapsTwin { .. }) => {}
            Some(address) => self.stats.on_refused(address, error, self.now_ns),
            None => return,
        }
        match local.filter(|_| self.connections.is_accepted(conn)) {
            Some(local) => {
                self.connections.refuse(conn, local.encode().to_vec());
                self.mark_dirty(conn);
            }
            None => self.close_connection(conn),
        }
    }

    /// Handles a request from a machine that is not a member yet.
    pub(super) fn on_join_request(&mut self, conn: ConnId, request: JoinRequest) {
        let local_name = format!("node {}", self.identity.node.0);
        let is_authenticated = request.cluster == [0; 16] && self.proven_key(conn).is_some();
        let mismatch = request
            .differs_in_token(self.identity.cluster, &local_name)
            .filter(|_| !is_authenticated);
        if !self.connections.is_accepted(conn) {
            self.close_connection(conn);
        } else if let Some(reason) = mismatch {
            // Trust only the claimed listening port; take the IP from the connection.
            let mut address = request.address;
            if let Some(connection) = self.connections.get_mut(conn) {
                address.set_ip(connection.address.ip());
            }
            let error = LinkError::OtherCluster { node: None };
            self.stats.on_refused(address, error, self.now_ns);
            self.answer(conn, JoinResponse::Wait(reason).encode());
        } else if self.identity.core == 0 {
            self.join_request = Some((conn, request));
        } else {
            // The coordinator answers.
            self.move_to_core(conn, 0);
        }
    }
}
