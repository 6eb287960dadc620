//! Mutual authentication by the cluster token (`docs/adr/0025`). The dialler proves it before its
//! hello is processed, and the acceptor before it responds. If the cluster ID is a hash of the
//! token, the ID suffices on plaintext links, but TLS links and join requests still need a proof.
//! During a token rotation, the old token stays valid until all nodes have the new one.
//!
//! A greeting carries one side's nonce. The hello is the handshake message that identifies a node.

use base::config::cluster::Token;
use base::machine::io::ConnId;
use base::machine::known_peers::KeysChange;
use replication::link::LinkError;
use replication::link::hello::{FIRST_BYTES, Hello};
use replication::link::join_protocol::{JoinRequest, JoinResponse};
use replication::link::proof::{
    Caller, Exchange, GREETING_BYTES, Greeting, Key, Keys, Kind, PROOF_BYTES, PROOFS_BYTES,
    REFUSAL, Side, Step, take,
};

use super::Links;
use super::connection::{AuthState, Stage};

/// Prefix of an authenticated connection handed over by another core. It is followed by the seal, a
/// MAC that vouches for the authentication, and by this side's unsent proof.
const SEAL_MAGIC: &[u8; 8] = b"QUORSEAL";
const SEALED_BYTES: usize = SEAL_MAGIC.len() + 2 * PROOF_BYTES;

impl Links {
    /// Starts the dialler's side of the authentication.
    pub(super) fn begin_authentication(&mut self, local_hello: &Hello) -> Caller {
        let keys = self.keys();
        let greeting = self.build_greeting(keys.newest, local_hello.to_node);
        Caller::new(keys, greeting, local_hello.encode().to_vec())
    }

    /// Retires the old token once all peers have proven the new one.
    pub(super) fn try_retire_old_token(&mut self) {
        let Some(keys) = self.identity.keys.filter(Keys::is_being_replaced) else { return };
        if self.peers.is_empty() || self.peers.values().any(|peer| !peer.has_newest_token) {
            return;
        }
        if let Err(error) = self.commit_token(keys.newest) {
            tracing::error!("cannot retire the old cluster token, which stays valid: {error}");
        }
    }

    /// Durably accepts a new token beside the current ones. Established links stay.
    pub(crate) fn add_token(&mut self, key: Key) -> Result<Keys, String> {
        self.change_keys(&|keys| {
            keys.replaced_by(key).ok_or("too many unfinished token rotations: finish the last one")
        })
    }

    /// Durably revokes all tokens except the newest, which must be `key`.
    pub(crate) fn commit_token(&mut self, key: Key) -> Result<Keys, String> {
        self.change_keys(&|keys| {
            (keys.newest == key).then(|| key.into()).ok_or("this is not the node's newest token")
        })
    }

    fn change_keys(&mut self, change: KeysChange<'_>) -> Result<Keys, String> {
        let current = self.identity.keys.ok_or(
            "an older binary formed this cluster: replace its first token with quoring-ctl token",
        )?;
        let keys = self.known_peers.change_keys(current, change)?;
        if keys.newest != current.newest {
            self.peers.values_mut().for_each(|peer| peer.has_newest_token = false);
        }
        Ok(*self.identity.keys.insert(keys))
    }

    /// How many tokens admit a node: more than one until a change of the token is finished.
    pub(crate) fn token_count(&self) -> usize {
        self.identity.keys.map_or(1, |keys| keys.all().count())
    }

    /// Whether this is the cluster's newest token.
    pub(crate) fn is_current_token(&self, token: Token) -> bool {
        token.is_of(u128::from_le_bytes(self.identity.cluster), self.identity.keys)
    }

    /// The newest key that the other side of a connection has shown to have too.
    pub(super) fn proven_key(&mut self, conn: ConnId) -> Option<Key> {
        match self.connections.get_mut(conn)?.trust {
            AuthState::Proven(key) => Some(key),
            _ => None,
        }
    }

    fn build_greeting(&mut self, key: Key, to_node: u64) -> Greeting {
        // Directory, start ID, core and connection number make the nonce unique.
        self.last_connection_number += 1;
        let nonce_input = [
            &self.known_peers.own().0[..],
            &self.known_peers.start().encode(),
            &self.identity.core.to_le_bytes(),
            &self.last_connection_number.to_le_bytes(),
        ];
        let nonce = key.nonce(&nonce_input.concat());
        Greeting { to_node, nonce, ..self.blank_greeting() }
    }

    fn blank_greeting(&self) -> Greeting {
        let kind = if self.identity.keys.is_some() { Kind::Token } else { Kind::HashedId };
        let (encrypts, node) = (self.identity.encrypts, self.identity.node.0);
        Greeting { kind, encrypts, node, to_node: 0, nonce: [0; 32] }
    }

    /// What another thread needs to prove the token. `None` if no link has needed a proof yet.
    pub(crate) fn credentials(&self) -> Option<(Greeting, Keys)> {
        Some((self.blank_greeting(), self.identity.keys.or(self.key_of_hashed_id.map(Keys::from))?))
    }

    fn keys(&mut self) -> Keys {
        self.identity.keys.unwrap_or_else(|| self.key_of_hashed_id().into())
    }

    fn key_of_hashed_id(&mut self) -> Key {
        let cluster = self.identity.cluster;
        *self.key_of_hashed_id.get_or_insert_with(|| Key::of_hashed_id(cluster))
    }

    /// Processes the authentication that precedes a hello or request. False: incomplete or failed.
    pub(super) fn authenticate(&mut self, conn: ConnId) -> bool {
        match self.read_proof(conn) {
            Ok(trusted) => trusted,
            Err(error) => {
                self.reject_unauthenticated(conn, error);
                false
            }
        }
    }

    fn read_proof(&mut self, conn: ConnId) -> Result<bool, LinkError> {
        let Some(connection) = self.connections.get_mut(conn) else { return Ok(false) };
        match &mut connection.trust {
            AuthState::Proven(_) => Ok(true),
            AuthState::NotStarted if matches!(connection.stage, Stage::Dialled { .. }) => Ok(true),
            AuthState::NotStarted => self.read_first_bytes(conn),
            AuthState::Dialling(caller) => match caller.read(&mut connection.received)? {
                Step::Wait => Ok(false),
                Step::Say(bytes) => {
                    connection.say(&bytes);
                    self.mark_dirty(conn);
                    Ok(false)
                }
                Step::Trusted(key) => {
                    connection.trust = AuthState::Proven(key);
                    Ok(true)
                }
            },
            AuthState::Greeted(exchange) => {
                // Also wait for the identity that follows the proof, for logging.
                if connection.received.len() < PROOFS_BYTES + FIRST_BYTES {
                    return Ok(false);
                }
                let Some(proofs) = take(&mut connection.received) else { return Ok(false) };
                let Some(key) = exchange.key_of_caller(&proofs) else {
                    let node = Greeting::decode(Side::Caller, &exchange.caller);
                    let node = node.map(|caller| caller.node).filter(|node| *node > 0);
                    return Err(LinkError::OtherToken { node });
                };
                connection.proof = Some(exchange.answer(key));
                connection.trust = AuthState::Proven(key);
                Ok(true)
            }
        }
    }

    /// Processes the first bytes of an incoming connection.
    fn read_first_bytes(&mut self, conn: ConnId) -> Result<bool, LinkError> {
        let Some(connection) = self.connections.get_mut(conn) else { return Ok(false) };
        let Some(prefix) = connection.received.first_chunk::<FIRST_BYTES>().copied() else {
            return Ok(false);
        };
        if let Some(call) = Greeting::decode(Side::Caller, &prefix) {
            connection.received.drain(..GREETING_BYTES);
            self.send_greeting(conn, &call, prefix);
            return Ok(false);
        }
        if prefix.starts_with(SEAL_MAGIC) {
            return self.unseal(conn);
        }
        // The cluster ID is not bound to the TLS session, so a man in the middle could relay it.
        if connection.channel.is_none() && (self.identity.keys.is_none() || self.accepts_id_auth())
        {
            return Ok(true);
        }
        if JoinRequest::decode(&prefix).is_some() {
            return Err(LinkError::Unproven { node: None });
        }
        let Hello { node, .. } = Hello::decode_first(&prefix)?;
        Err(LinkError::Unproven { node: Some(node) })
    }

    /// Whether the cluster is still rotating from authentication by ID to its first proven token.
    fn accepts_id_auth(&mut self) -> bool {
        let rotating = self.identity.keys.filter(Keys::is_being_replaced);
        rotating.is_some_and(|keys| keys.all().any(|key| key == self.key_of_hashed_id()))
    }

    fn send_greeting(&mut self, conn: ConnId, call: &Greeting, caller: [u8; GREETING_BYTES]) {
        let keys = self.keys();
        let greeting = self.build_greeting(keys.newest, call.node);
        let called = greeting.encode(Side::Called);
        let Some(connection) = self.connections.get_mut(conn) else { return };
        let binding = connection.channel.map(|channel| channel.binding);
        connection.trust = AuthState::Greeted(Box::new(Exchange { keys, caller, called, binding }));
        connection.say(&called);
        self.mark_dirty(conn);
    }

    /// Rejects a connection that failed authentication, with a response if it is incoming.
    fn reject_unauthenticated(&mut self, conn: ConnId, error: LinkError) {
        let Some(connection) = self.connections.get_mut(conn) else { return };
        let request = connection.received.first_chunk().and_then(JoinRequest::decode);
        // Trust only the claimed listening port; take the IP from the connection.
        let mut address = connection.address;
        if let Some(request) = request {
            address.set_port(request.address.port());
        }
        let is_incoming = matches!(connection.stage, Stage::Accepted);
        let response = match &error {
            _ if !is_incoming => None,
            LinkError::OtherToken { .. } => Some(REFUSAL.to_vec()),
            LinkError::Unproven { node: None } => {
                let reason = "this binary is too old to prove the cluster token: upgrade it to the \
                           cluster's release";
                Some(JoinResponse::Wait(reason.into()).encode())
            }
            LinkError::Unproven { node: Some(_) } => {
                let prefix = connection.received.first_chunk().copied();
                let local_hello = prefix.and_then(|prefix| self.hello_response(&prefix));
                local_hello.map(|local_hello| local_hello.to_stranger().encode().to_vec())
            }
            _ => None,
        };
        self.stats.on_refused(address, error, self.now_ns);
        match response {
            Some(response) => self.answer(conn, response),
            None => self.close_connection(conn),
        }
    }

    /// Marks a connection as authenticated before it is handed to another core.
    pub(super) fn seal(&mut self, conn: ConnId) {
        let Some(connection) = self.connections.get_mut(conn) else { return };
        let AuthState::Proven(key) = connection.trust else { return };
        let prefix = connection.received.first_chunk().copied();
        if let Some((prefix, proof)) = prefix.zip(connection.proof.take()) {
            let seal = [&SEAL_MAGIC[..], &key.seal(&prefix, &proof), &proof].concat();
            connection.received.splice(..0, seal);
        }
    }

    fn unseal(&mut self, conn: ConnId) -> Result<bool, LinkError> {
        let keys = self.keys();
        let Some(connection) = self.connections.get_mut(conn) else { return Ok(false) };
        let Some((sealed, rest)) = connection.received.split_first_chunk::<SEALED_BYTES>() else {
            return Ok(false);
        };
        let Some(prefix) = rest.first_chunk() else { return Ok(false) };
        let (seal, proof) = sealed[SEAL_MAGIC.len()..].split_at(PROOF_BYTES);
        let (Some(seal), Some(proof)) = (seal.first_chunk(), proof.first_chunk().copied()) else {
            return Ok(false);
        };
        let key = keys.of_seal(seal, prefix, &proof).ok_or(LinkError::NoHello)?;
        connection.received.drain(..SEALED_BYTES);
        connection.proof = Some(proof);
        connection.trust = AuthState::Proven(key);
        Ok(true)
    }
}
