//! Link encryption policy (`docs/adr/0048`): plaintext is refused, and a key is pinned for each
//! node. TLS itself is in `runtime::tls`. Only simulated nodes do not encrypt.

use base::machine::io::ConnId;
use faults::Fault;
use replication::group::NodeId;
use replication::group::roster::Roster;
use replication::link::LinkError;
use replication::link::channel::{Channel, Credential, Fingerprint};
use replication::link::hello::Hello;
use replication::link::join_protocol::JoinRequest;
use replication::link::proof::Caller;
use replication::version::UnsupportedVersion;

use super::Links;
use super::connection::AuthState;

impl Links {
    /// Pins the node keys in the roster (member list), and closes links that use other keys.
    pub(crate) fn set_pins(&mut self, roster: &Roster) {
        // A joining node replays rosters from before it joined, whose keys may be outdated.
        if roster.get(self.identity.node).is_none() {
            return;
        }
        self.pinned_keys = roster.nodes.iter().filter_map(|it| Some((it.node, it.key?))).collect();
        let routes = self.peers.iter().flat_map(|(node, peer)| {
            peer.routes.iter().filter(|route| route.stands()).map(|route| (*node, route.conn()))
        });
        for (node, conn) in
            routes.filter_map(|(node, conn)| Some((node, conn?))).collect::<Vec<_>>()
        {
            if self.channel_of(conn).is_some_and(|it| it.peer.contradicts(self.pin_of(node))) {
                self.close_with_error(conn, LinkError::OtherKey { node: node.0 });
            }
        }
    }

    pub(crate) fn pin_of(&self, node: NodeId) -> Option<Fingerprint> {
        self.pinned_keys.get(&node).copied()
    }

    /// A peer's TLS credential; `None` if it is disconnected or uses plaintext.
    pub(crate) fn credential_of(&self, node: NodeId) -> Option<Credential> {
        self.peers.get(&node).filter(|peer| peer.is_linked())?.credential
    }

    /// How the link with a node is protected, as INFO and NODES say it.
    pub(crate) fn protection_of(&self, node: NodeId) -> &'static str {
        if self.is_linked(node) { Credential::name(self.credential_of(node)) } else { "unknown" }
    }

    /// Handles a completed TLS handshake.
    pub fn on_secured(&mut self, conn: ConnId, channel: Channel) {
        let Some(connection) = self.connections.get_mut(conn) else { return };
        connection.channel = Some(channel);
        if let AuthState::Dialling(caller) = &mut connection.trust {
            caller.bind(channel.binding);
        }
    }

    /// Starts a proxied client's connection.
    pub(crate) fn begin_tunnel(&mut self, node: NodeId) -> (Hello, Option<Caller>) {
        let local_hello = self.client_hello(node);
        (local_hello, self.begin_dial(&local_hello))
    }

    /// Starts the authentication of an outgoing connection. Without TLS, a cluster ID that is a
    /// hash of the token needs none.
    pub(super) fn begin_dial(&mut self, local_hello: &Hello) -> Option<Caller> {
        (self.identity.encrypts || self.identity.keys.is_some())
            .then(|| self.begin_authentication(local_hello))
    }

    pub(super) fn channel_of(&mut self, conn: ConnId) -> Option<Channel> {
        self.connections.get_mut(conn)?.channel
    }

    /// Checks encryption and key pins. Must run before a hello is acted on.
    pub(super) fn check_channel(
        &mut self,
        conn: ConnId,
        peer_hello: &Hello,
    ) -> Result<(), LinkError> {
        let node = peer_hello.node;
        let Some(channel) = self.channel_of(conn) else {
            if !self.identity.encrypts {
                return Ok(());
            }
            UnsupportedVersion::check(peer_hello.applied, self.required_version)
                .map_err(|error| LinkError::CannotApply { node, error })?;
            return Err(LinkError::Plain { node: Some(node) });
        };
        let has_wrong_key = channel.peer.contradicts(self.pin_of(NodeId(node)));
        if !has_wrong_key || peer_hello.cluster != self.identity.cluster {
            return Ok(());
        }
        // A wiped node has a new key too. Report the changed directory, which is the cause.
        match self.known_peers.known(node).is_none_or(|directory| directory == peer_hello.directory)
        {
            true => Err(LinkError::OtherKey { node }),
            false if Fault::DirectoriesUnchecked.is_injected() => Ok(()),
            false => Err(LinkError::OtherDirectory { node }),
        }
    }

    /// Accepts a notice only from a member that has proven the token over TLS.
    pub(super) fn on_busy_notice(&mut self, conn: ConnId, node: NodeId) {
        let has_key =
            self.channel_of(conn).is_some_and(|it| !it.peer.contradicts(self.pin_of(node)));
        if has_key && self.proven_key(conn).is_some() && self.peers.contains_key(&node) {
            self.busy_peer = Some(node);
        }
        self.close_connection(conn);
    }

    /// Why a non-member's request on this connection is refused, if it is.
    pub(super) fn plaintext_refusal(
        &mut self,
        conn: ConnId,
        request: Option<&JoinRequest>,
    ) -> Option<String> {
        if self.channel_of(conn).is_some() || !self.identity.encrypts {
            return None;
        }
        let address = self.connections.get_mut(conn)?.address;
        let error = LinkError::Plain { node: None };
        let version_error =
            request.and_then(|request| request.lacks_version(self.required_version));
        let reason = version_error.unwrap_or_else(|| error.to_string());
        self.stats.on_refused(address, error, self.now_ns);
        Some(reason)
    }
}
