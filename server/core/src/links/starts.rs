//! Detects copied or outdated data directories by their start ID, which changes with each process
//! start (`docs/adr/0024`). Such a directory lacks the node's later votes and acknowledged entries,
//! and two processes must never both be accepted as one node.

use base::limits::LINK_SILENCE_NS_MAX;
use base::machine::io::ConnId;
use replication::fault::{Fault, is_planted};
use replication::group::NodeId;
use replication::link::LinkError;
use replication::link::hello::{DirectoryId, Hello};
use replication::link::start::Start;

use super::Links;
use super::connection::Stage;
use super::peer::Route;

impl Links {
    /// Records the data directory that the membership lists for a node.
    pub(super) fn meet(&self, node: NodeId, directory: DirectoryId) -> std::io::Result<()> {
        self.known_peers.meet(node.0, directory, Start::UNSAID).map(drop)
    }

    /// Whether a node is this one, or has ever accepted this node's directory.
    pub fn has_met(&self, node: NodeId) -> bool {
        node == self.place.node || self.known_peers.known(node.0).is_some()
    }

    /// Checks that a peer has the latest state of its original directory, and knows no start of
    /// this node that the local directory lacks. A new start ID is persisted before any of the
    /// peer's messages count; if `accepted`, only after the peer has seen this node's hello.
    pub(super) fn check_directory(
        &mut self,
        other: &Hello,
        accepted: bool,
    ) -> Result<(), LinkError> {
        // Ignore a start ID that the peer recorded for a different directory.
        let knows_this = other.known_by.is_none_or(|known| known == self.known_peers.own());
        let lacks = knows_this && self.known_peers.lacks_start(other.known_start);
        if lacks && !is_planted(Fault::StartsUnchecked) {
            return Err(LinkError::StartedSince { node: other.node });
        }
        let Hello { node, directory, start, .. } = *other;
        let same = self.known_peers.known(node).is_none_or(|known| known == directory);
        if !same && !is_planted(Fault::DirectoriesUnchecked) {
            return Err(LinkError::OtherDirectory { node });
        }
        // Starts of another directory say nothing of this one.
        if same {
            self.check_start(other)?;
        }
        if accepted && self.known_peers.known(node) == Some(directory) {
            self.known_peers.announced().add(node, start);
            return Ok(());
        }
        self.note_start(node, directory, start)
    }

    /// Persists the start ID of a peer that dialled in, on its first message.
    pub(super) fn on_first_message(&mut self, conn: ConnId) -> Result<(), LinkError> {
        let Some(Stage::Standing(standing)) = self.table.get_mut(conn).map(|c| &mut c.stage) else {
            return Ok(());
        };
        let Some((directory, start)) = standing.announced.take() else { return Ok(()) };
        let node = standing.node.0;
        self.note_start(node, directory, start)
    }

    fn note_start(
        &mut self,
        node: u64,
        directory: DirectoryId,
        start: Start,
    ) -> Result<(), LinkError> {
        match self.known_peers.meet(node, directory, start) {
            Ok(known) if known == directory || is_planted(Fault::DirectoriesUnchecked) => Ok(()),
            Ok(_) => Err(LinkError::OtherDirectory { node }),
            Err(error) => {
                tracing::error!("cannot update node.toml: {error}");
                Err(LinkError::NotNoted { node })
            }
        }
    }

    fn check_start(&mut self, other: &Hello) -> Result<(), LinkError> {
        let Hello { node, start, .. } = *other;
        let known = self.known_peers.known_start(node);
        if start.is_behind(known) && !is_planted(Fault::StartsUnchecked) {
            return Err(LinkError::EarlierStart { node });
        }
        if start == known || is_planted(Fault::TwinsTaken) {
            return Ok(());
        }
        // The coordinator gets traffic from every live peer, so it decides for all cores.
        if self.place.core > 0 && self.known_peers.announced().has(node, start) {
            return Ok(());
        }
        if self.place.core > 0 && start.is_said() {
            return Err(LinkError::PerhapsTwin { node });
        }
        let heard_ns = self.heard_ns(NodeId(node));
        let now_ns = self.now_ns;
        let Some(peer) = self.peers.get_mut(&NodeId(node)) else { return Ok(()) };
        let Some(heard_ns) = heard_ns.filter(|_| peer.start != start) else { return Ok(()) };
        if now_ns > heard_ns + LINK_SILENCE_NS_MAX {
            return Ok(());
        }
        // A peer may restart before its old link is known to be broken.
        match peer.duplicate_check.on_came(start, heard_ns, now_ns) {
            true => Err(LinkError::Twin { node }),
            false => Err(LinkError::PerhapsTwin { node }),
        }
    }

    /// Persists that this directory lacks acknowledged data. Future hellos report it.
    pub fn note_outdated(&self) -> std::io::Result<()> {
        match self.known_peers.is_outdated() {
            true => Ok(()),
            false => self.known_peers.note_outdated(),
        }
    }

    /// Closes all links. Those that this side dials are reconnected.
    pub fn break_all(&mut self) {
        let routes = self.peers.values().flat_map(|peer| &peer.routes);
        let conns: Vec<_> = routes.filter(|route| route.stands()).filter_map(Route::conn).collect();
        conns.into_iter().for_each(|conn| self.give_up(conn));
    }

    /// Checks that a proxied client comes from the peer's current or most recent process.
    pub(super) fn check_client_start(&self, other: &Hello) -> Result<(), LinkError> {
        let Hello { node, start, directory, .. } = *other;
        let known = self.known_peers.known_start(node);
        let same = self.known_peers.known(node) == Some(directory);
        let is_last = start == known || self.known_peers.announced().has(node, start);
        match !same || is_last || !start.is_said() || is_planted(Fault::StartsUnchecked) {
            true => Ok(()),
            false if start.is_behind(known) => Err(LinkError::EarlierStart { node }),
            false => Err(LinkError::PerhapsTwin { node }),
        }
    }
}
