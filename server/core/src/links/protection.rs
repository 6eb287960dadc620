//! Link encryption policy (`docs/adr/0048`): when plaintext is allowed, and which key is pinned for
//! each node. TLS itself is in `runtime::tls`.
//!
//! Invariant: a link is plaintext only with a binary that cannot encrypt, and only while the
//! cluster version admits such binaries.

use base::machine::io::ConnId;
use replication::fault::{Fault, is_planted};
use replication::group::NodeId;
use replication::group::roster::Roster;
use replication::link::LinkError;
use replication::link::channel::{Channel, Credential, Fingerprint};
use replication::link::hello::Hello;
use replication::link::meeting::Question;
use replication::link::proof::Caller;
use replication::version::{NotApplied, Version, Versions};

use super::Links;
use super::connection::{Stage, Trust};

impl Links {
    /// Pins the roster's node keys, and closes links established earlier with other keys.
    pub fn set_pins(&mut self, roster: &Roster) {
        // A node that joins goes through earlier rosters, whose leader may have had another key.
        if roster.get(self.place.node).is_none() {
            return;
        }
        self.pins = roster.nodes.iter().filter_map(|of| Some((of.node, of.key?))).collect();
        let routes = self.peers.iter().flat_map(|(node, peer)| {
            peer.routes.iter().filter(|route| route.stands()).map(|route| (*node, route.conn()))
        });
        for (node, conn) in
            routes.filter_map(|(node, conn)| Some((node, conn?))).collect::<Vec<_>>()
        {
            if self.channel_of(conn).is_some_and(|of| of.peer.contradicts(self.pin_of(node))) {
                self.give_up_for(conn, LinkError::OtherKey { node: node.0 });
            }
        }
    }

    pub fn pin_of(&self, node: NodeId) -> Option<Fingerprint> {
        self.pins.get(&node).copied()
    }

    /// A peer's TLS credential; `None` if it is disconnected or uses plaintext.
    pub fn credential_of(&self, node: NodeId) -> Option<Credential> {
        self.peers.get(&node).filter(|peer| peer.is_linked())?.credential
    }

    /// How the link with a node is protected, as INFO and NODES say it.
    pub fn protection_of(&self, node: NodeId) -> &'static str {
        if self.is_linked(node) { Credential::name(self.credential_of(node)) } else { "unknown" }
    }

    /// Whether the connection that was made last is to stay without TLS.
    pub fn is_plain_dial(&self, conn: ConnId) -> bool {
        self.plain_dial == Some(conn)
    }

    /// Handles a completed TLS handshake.
    pub fn on_secured(&mut self, conn: ConnId, channel: Channel) {
        let Some(connection) = self.table.get_mut(conn) else { return };
        connection.channel = Some(channel);
        if let Trust::Calls(caller) = &mut connection.trust {
            caller.bind(channel.binding);
        }
    }

    /// Starts a proxied client's connection, with the same protection as the link to that node.
    pub fn begin_tunnel(&mut self, conn: ConnId, node: NodeId) -> (Hello, Option<Caller>) {
        let own = self.client_hello(node);
        let is_older = self.is_linked(node) && self.credential_of(node).is_none();
        (own, self.begin_dial(conn, &own, is_older))
    }

    /// `is_older`: the other side is taken for a program that cannot encrypt.
    pub(super) fn begin_dial(
        &mut self,
        conn: ConnId,
        own: &Hello,
        is_older: bool,
    ) -> Option<Caller> {
        let is_plain = !self.place.encrypts || is_older && self.required < Version::CLOSED;
        self.plain_dial = is_plain.then_some(conn);
        // Older programs know each other by the id, where that is a hash of the token.
        (!is_plain || self.place.keys.is_some()).then(|| self.caller(own))
    }

    /// An older program ends a connection that begins with TLS. So the same address is tried again
    /// at once, without.
    pub(super) fn fall_back(&mut self, conn: ConnId) {
        let may_be_older = self.place.encrypts && self.required < Version::CLOSED;
        let connection = self.table.get_mut(conn).filter(|_| may_be_older);
        let Some(connection) = connection.filter(|of| of.channel.is_none()) else { return };
        let Stage::Dialled { own } = connection.stage else { return };
        if let Some(peer) = self.peers.get_mut(&NodeId(own.to_node)) {
            peer.retry_plain(conn, self.now_ns);
        }
    }

    pub(super) fn channel_of(&mut self, conn: ConnId) -> Option<Channel> {
        self.table.get_mut(conn)?.channel
    }

    /// Checks encryption and key pins. Must run before a hello is acted on.
    pub(super) fn check_channel(&mut self, conn: ConnId, other: &Hello) -> Result<(), LinkError> {
        let node = other.node;
        let Some(channel) = self.channel_of(conn) else {
            if !self.refuses_plain(other.applied) {
                return Ok(());
            }
            NotApplied::check(other.applied, self.required)
                .map_err(|error| LinkError::CannotApply { node, error })?;
            return Err(LinkError::Plain { node: Some(node) });
        };
        let is_other = channel.peer.contradicts(self.pin_of(NodeId(node)));
        if !is_other || other.cluster != self.place.cluster {
            return Ok(());
        }
        // A wiped node has lost its key with the rest.
        match self.known_peers.known(node).is_none_or(|known| known == other.directory) {
            true => Err(LinkError::OtherKey { node }),
            false if is_planted(Fault::DirectoriesUnchecked) => Ok(()),
            false => Err(LinkError::OtherDirectory { node }),
        }
    }

    /// Why a non-member's request on this connection is refused, if it is.
    pub(super) fn why_unanswered(
        &mut self,
        conn: ConnId,
        question: Option<&Question>,
    ) -> Option<String> {
        let applied = question.map_or(Versions::UNSAID, |question| question.applied);
        if self.channel_of(conn).is_some() || !self.refuses_plain(applied) {
            return None;
        }
        let (address, error) = (self.table.get_mut(conn)?.address, LinkError::Plain { node: None });
        let lacks = question.and_then(|question| question.lacks_version(self.required));
        let why = lacks.unwrap_or_else(|| error.to_string());
        self.stats.on_refused(address, error, self.now_ns);
        Some(why)
    }

    /// `applied`: the versions that the peer supports.
    fn refuses_plain(&self, applied: Versions) -> bool {
        self.place.encrypts && self.required.max(applied.most) >= Version::CLOSED
    }
}
