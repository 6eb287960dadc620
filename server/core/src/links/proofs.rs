//! Mutual authentication by the cluster token (`docs/adr/0025`). The dialler proves it before its
//! hello is processed, and the acceptor before it responds. If the cluster ID is a hash of the
//! token, the ID suffices on plaintext links, but TLS links and join requests still need a proof.
//! During a token rotation, the old token stays valid until all nodes have the new one.

use base::machine::io::ConnId;
use base::machine::known_peers::KeysChange;
use replication::link::LinkError;
use replication::link::hello::{FIRST_BYTES, Hello};
use replication::link::meeting::{Answer, Question};
use replication::link::proof::{
    Caller, Exchange, GREETING_BYTES, Greeting, Key, Keys, Kind, PROOF_BYTES, PROOFS_BYTES,
    REFUSAL, Side, Step, take,
};

use super::Links;
use super::connection::{Stage, Trust};

/// Prefix of an authenticated connection handed over by another core. The seal and this side's
/// pending proof follow it.
const SEALED: &[u8; 8] = b"QUORSEAL";
const SEALED_BYTES: usize = SEALED.len() + 2 * PROOF_BYTES;

impl Links {
    /// Starts the dialler's side of the authentication.
    pub(super) fn caller(&mut self, own: &Hello) -> Caller {
        let keys = self.keys();
        let greeting = self.greeting(keys.newest, own.to_node);
        Caller::new(keys, greeting, own.encode().to_vec())
    }

    /// Retires the old token once all peers have proven the new one.
    pub(super) fn end_token_before(&mut self) {
        let Some(keys) = self.place.keys.filter(Keys::is_being_replaced) else { return };
        if self.peers.is_empty() || self.peers.values().any(|peer| !peer.has_newest_token) {
            return;
        }
        if let Err(error) = self.commit_token(keys.newest) {
            tracing::error!("cannot retire the old cluster token: {error}");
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
        let own = self.place.keys.ok_or(
            "an older binary formed this cluster: replace its first token with quoring-ctl token",
        )?;
        let keys = self.known_peers.change_keys(own, change)?;
        if keys.newest != own.newest {
            self.peers.values_mut().for_each(|peer| peer.has_newest_token = false);
        }
        Ok(*self.place.keys.insert(keys))
    }

    /// How many tokens admit a node: more than one until a change of the token is finished.
    pub fn token_count(&self) -> usize {
        self.place.keys.map_or(1, |keys| keys.all().count())
    }

    /// The newest key that the other side of a connection has shown to have too.
    pub(super) fn proven_key(&mut self, conn: ConnId) -> Option<Key> {
        match self.table.get_mut(conn)?.trust {
            Trust::Proven(key) => Some(key),
            _ => None,
        }
    }

    fn greeting(&mut self, key: Key, to_node: u64) -> Greeting {
        // Directory, start ID, core and connection number make the nonce unique.
        self.last_number += 1;
        let occasion = [
            &self.known_peers.own().0[..],
            &self.known_peers.start().encode(),
            &self.place.core.to_le_bytes(),
            &self.last_number.to_le_bytes(),
        ];
        let nonce = key.nonce(&occasion.concat());
        let kind = if self.place.keys.is_some() { Kind::Token } else { Kind::HashedId };
        Greeting { kind, encrypts: self.place.encrypts, node: self.place.node.0, to_node, nonce }
    }

    fn keys(&mut self) -> Keys {
        self.place.keys.unwrap_or_else(|| self.key_of_hashed_id().into())
    }

    fn key_of_hashed_id(&mut self) -> Key {
        let cluster = self.place.cluster;
        *self.key_of_hashed_id.get_or_insert_with(|| Key::of_hashed_id(cluster))
    }

    /// Processes the authentication that precedes a hello or request. False: incomplete or failed.
    pub(super) fn is_trusted(&mut self, conn: ConnId) -> bool {
        match self.read_proof(conn) {
            Ok(trusted) => trusted,
            Err(error) => {
                self.distrust(conn, error);
                false
            }
        }
    }

    fn read_proof(&mut self, conn: ConnId) -> Result<bool, LinkError> {
        let Some(connection) = self.table.get_mut(conn) else { return Ok(false) };
        match &mut connection.trust {
            Trust::Proven(_) => Ok(true),
            Trust::Open if matches!(connection.stage, Stage::Dialled { .. }) => Ok(true),
            Trust::Open => self.read_first(conn),
            Trust::Calls(caller) => match caller.read(&mut connection.received)? {
                Step::Wait => Ok(false),
                Step::Say(bytes) => {
                    connection.say(&bytes);
                    self.mark_dirty(conn);
                    Ok(false)
                }
                Step::Trusted(key) => {
                    connection.trust = Trust::Proven(key);
                    Ok(true)
                }
            },
            Trust::Greeted(exchange) => {
                // Also wait for the identity that follows the proof, for logging.
                if connection.received.len() < PROOFS_BYTES + FIRST_BYTES {
                    return Ok(false);
                }
                let Some(said) = take(&mut connection.received) else { return Ok(false) };
                let Some(key) = exchange.key_of_caller(&said) else {
                    let node = Greeting::decode(Side::Caller, &exchange.caller);
                    let node = node.map(|caller| caller.node).filter(|node| *node > 0);
                    return Err(LinkError::OtherToken { node });
                };
                connection.proof = Some(exchange.answer(key));
                connection.trust = Trust::Proven(key);
                Ok(true)
            }
        }
    }

    /// Processes the first bytes of an incoming connection.
    fn read_first(&mut self, conn: ConnId) -> Result<bool, LinkError> {
        let Some(connection) = self.table.get_mut(conn) else { return Ok(false) };
        let Some(first) = connection.received.first_chunk::<FIRST_BYTES>().copied() else {
            return Ok(false);
        };
        if let Some(call) = Greeting::decode(Side::Caller, &first) {
            connection.received.drain(..GREETING_BYTES);
            self.greet(conn, &call, first);
            return Ok(false);
        }
        if first.starts_with(SEALED) {
            return self.unseal(conn);
        }
        // The cluster ID is not bound to the TLS session, so a man in the middle could relay it.
        if connection.channel.is_none() && (self.place.keys.is_none() || self.knows_by_id()) {
            return Ok(true);
        }
        if Question::decode(&first).is_some() {
            return Err(LinkError::Unproven { node: None });
        }
        let Hello { node, .. } = Hello::decode_first(&first)?;
        Err(LinkError::Unproven { node: Some(node) })
    }

    /// Whether the cluster is still rotating from authentication by ID to its first proven token.
    fn knows_by_id(&mut self) -> bool {
        let replaced = self.place.keys.filter(Keys::is_being_replaced);
        replaced.is_some_and(|keys| keys.all().any(|key| key == self.key_of_hashed_id()))
    }

    fn greet(&mut self, conn: ConnId, call: &Greeting, caller: [u8; GREETING_BYTES]) {
        let keys = self.keys();
        let own = self.greeting(keys.newest, call.node);
        let called = own.encode(Side::Called);
        let Some(connection) = self.table.get_mut(conn) else { return };
        let binding = connection.channel.map(|channel| channel.binding);
        connection.trust = Trust::Greeted(Box::new(Exchange { keys, caller, called, binding }));
        connection.say(&called);
        self.mark_dirty(conn);
    }

    /// Rejects a connection that failed authentication, with a response if it is incoming.
    fn distrust(&mut self, conn: ConnId, error: LinkError) {
        let Some(connection) = self.table.get_mut(conn) else { return };
        let question = connection.received.first_chunk().and_then(Question::decode);
        // Trust only the claimed listening port; take the IP from the connection.
        let mut address = connection.address;
        question.into_iter().for_each(|question| address.set_port(question.address.port()));
        let accepted = matches!(connection.stage, Stage::Accepted);
        let answer = match &error {
            _ if !accepted => None,
            LinkError::OtherToken { .. } => Some(REFUSAL.to_vec()),
            LinkError::Unproven { node: None } => {
                let why = "this binary is too old to prove the cluster token: upgrade it to the \
                           cluster's release";
                Some(Answer::Wait(why.into()).encode())
            }
            LinkError::Unproven { node: Some(_) } => {
                let first = connection.received.first_chunk().copied();
                let own = first.and_then(|first| self.answer_to(&first));
                own.map(|own| own.to_stranger().encode().to_vec())
            }
            _ => None,
        };
        self.stats.on_refused(address, error, self.now_ns);
        match answer {
            Some(answer) => self.answer(conn, answer),
            None => self.give_up(conn),
        }
    }

    /// Marks a connection as authenticated before it is handed to another core.
    pub(super) fn seal(&mut self, conn: ConnId) {
        let Some(connection) = self.table.get_mut(conn) else { return };
        let Trust::Proven(key) = connection.trust else { return };
        let first = connection.received.first_chunk().copied();
        if let Some((first, proof)) = first.zip(connection.proof.take()) {
            let seal = [&SEALED[..], &key.seal(&first, &proof), &proof].concat();
            connection.received.splice(..0, seal);
        }
    }

    fn unseal(&mut self, conn: ConnId) -> Result<bool, LinkError> {
        let keys = self.keys();
        let Some(connection) = self.table.get_mut(conn) else { return Ok(false) };
        let Some((sealed, rest)) = connection.received.split_first_chunk::<SEALED_BYTES>() else {
            return Ok(false);
        };
        let Some(first) = rest.first_chunk() else { return Ok(false) };
        let (seal, proof) = sealed[SEALED.len()..].split_at(PROOF_BYTES);
        let (Some(seal), Some(proof)) = (seal.first_chunk(), proof.first_chunk().copied()) else {
            return Ok(false);
        };
        let key = keys.of_seal(seal, first, &proof).ok_or(LinkError::NoHello)?;
        connection.received.drain(..SEALED_BYTES);
        (connection.proof, connection.trust) = (Some(proof), Trust::Proven(key));
        Ok(true)
    }
}
