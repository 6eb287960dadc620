//! Detects copied or outdated data directories by their start ID, which changes with each process
//! start (`docs/adr/0024`). Such a directory lacks the node's later votes and acknowledged entries,
//! and two processes must never both be accepted as one node.
//!
//! Such a second process is called a twin.

use base::limits::LINK_SILENCE_NS_MAX;
use base::machine::io::ConnId;
use faults::Fault;
use replication::group::NodeId;
use replication::link::LinkError;
use replication::link::hello::{DirectoryId, Hello};
use replication::link::start::StartId;

use super::Links;
use super::connection::Stage;
use super::peer::Route;

impl Links {
    /// Records the data directory that the membership lists for a node.
    pub(super) fn record_directory(
        &self,
        node: NodeId,
        directory: DirectoryId,
    ) -> std::io::Result<()> {
        self.known_peers.meet(node.0, directory, StartId::UNSAID).map(drop)
    }

    /// Whether a node is this one, or has ever accepted this node's directory.
    pub(crate) fn is_accepted_by(&self, node: NodeId) -> bool {
        node == self.identity.node || self.known_peers.known(node.0).is_some()
    }

    /// Checks that a peer has the latest state of its original directory, and knows no start of
    /// this node that the local directory lacks. A new start ID is persisted before any of the
    /// peer's messages count; if `is_incoming`, only after the peer has seen this node's hello.
    pub(super) fn check_directory(
        &mut self,
        peer_hello: &Hello,
        is_incoming: bool,
    ) -> Result<(), LinkError> {
        // Ignore a start ID that the peer recorded for a different directory.
        let knows_local_directory =
            peer_hello.known_by.is_none_or(|recorded| recorded == self.known_peers.own());
        let is_local_outdated =
            knows_local_directory && self.known_peers.lacks_start(peer_hello.known_start);
        if is_local_outdated && !Fault::StartsUnchecked.is_injected() {
            return Err(LinkError::StartedSince { node: peer_hello.node });
        }
        let Hello { node, directory, start, .. } = *peer_hello;
        let is_same_directory =
            self.known_peers.known(node).is_none_or(|recorded| recorded == directory);
        if !is_same_directory && !Fault::DirectoriesUnchecked.is_injected() {
            return Err(LinkError::OtherDirectory { node });
        }
        // Starts of another directory say nothing of this one.
        if is_same_directory {
            self.check_start(peer_hello)?;
        }
        if is_incoming && self.known_peers.known(node) == Some(directory) {
            self.known_peers.announced().add(node, start);
            return Ok(());
        }
        self.persist_start(node, directory, start)
    }

    /// Persists the start ID of a peer that dialled in, on its first message.
    pub(super) fn on_first_message(&mut self, conn: ConnId) -> Result<(), LinkError> {
        let Some(Stage::Standing(established)) =
            self.connections.get_mut(conn).map(|c| &mut c.stage)
        else {
            return Ok(());
        };
        let Some((directory, start)) = established.announced.take() else { return Ok(()) };
        let node = established.node.0;
        self.persist_start(node, directory, start)
    }

    fn persist_start(
        &mut self,
        node: u64,
        directory: DirectoryId,
        start: StartId,
    ) -> Result<(), LinkError> {
        match self.known_peers.meet(node, directory, start) {
            Ok(recorded) if recorded == directory || Fault::DirectoriesUnchecked.is_injected() => {
                Ok(())
            }
            Ok(_) => Err(LinkError::OtherDirectory { node }),
            Err(error) => {
                tracing::error!("cannot update node.toml: {error}. Check the disk");
                Err(LinkError::NotNoted { node })
            }
        }
    }

    fn check_start(&mut self, peer_hello: &Hello) -> Result<(), LinkError> {
        let Hello { node, start, .. } = *peer_hello;
        let recorded = self.known_peers.known_start(node);
        if start.is_behind(recorded) && !Fault::StartsUnchecked.is_injected() {
            return Err(LinkError::EarlierStart { node });
        }
        if start == recorded || Fault::TwinsTaken.is_injected() {
            return Ok(());
        }
        // The coordinator gets traffic from every live peer, so it decides for all cores.
        if self.identity.core > 0 && self.known_peers.announced().has(node, start) {
            return Ok(());
        }
        if self.identity.core > 0 && start.is_said() {
            return Err(LinkError::PerhapsTwin { node });
        }
        let last_received_ns = self.heard_ns(NodeId(node));
        let now_ns = self.now_ns;
        let Some(peer) = self.peers.get_mut(&NodeId(node)) else { return Ok(()) };
        let Some(last_received_ns) = last_received_ns.filter(|_| peer.start != start) else {
            return Ok(());
        };
        if now_ns > last_received_ns + LINK_SILENCE_NS_MAX {
            return Ok(());
        }
        // A peer may restart before its old link is known to be broken.
        match peer.duplicate_check.on_attempt(start, last_received_ns, now_ns) {
            true => Err(LinkError::Twin { node }),
            false => Err(LinkError::PerhapsTwin { node }),
        }
    }

    /// Persists that this directory lacks acknowledged data. Future hellos report it.
    pub(crate) fn note_outdated(&self) -> std::io::Result<()> {
        match self.known_peers.is_outdated() {
            true => Ok(()),
            false => self.known_peers.note_outdated(),
        }
    }

    pub(crate) fn note_diverged(&self) -> std::io::Result<()> {
        self.known_peers.note_diverged()
    }

    /// Closes all links. Those that this side dials are reconnected.
    pub(crate) fn break_all(&mut self) {
        let routes = self.peers.values().flat_map(|peer| &peer.routes);
        let conns: Vec<_> = routes.filter(|route| route.stands()).filter_map(Route::conn).collect();
        for conn in conns {
            self.close_connection(conn);
        }
    }

    /// Checks that a tunnel's other end is the peer's current or most recent process.
    pub(crate) fn check_client_start(&self, peer_hello: &Hello) -> Result<(), LinkError> {
        let Hello { node, start, directory, .. } = *peer_hello;
        let recorded = self.known_peers.known_start(node);
        let is_same_directory = self.known_peers.known(node) == Some(directory);
        let is_latest = start == recorded || self.known_peers.announced().has(node, start);
        match !is_same_directory
            || is_latest
            || !start.is_said()
            || Fault::StartsUnchecked.is_injected()
        {
            true => Ok(()),
            false if start.is_behind(recorded) => Err(LinkError::EarlierStart { node }),
            false => Err(LinkError::PerhapsTwin { node }),
        }
    }
}
