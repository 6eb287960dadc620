//! Mutual authentication by the cluster token, before any other traffic. Sans-IO, little-endian.
//! Nothing sent or stored reveals the token: captured traffic or a data directory only allows
//! testing guesses, at [`ROUNDS`] rounds each.
//!
//! ```text
//! caller         greeting                proofs, first message
//! called node              greeting                                  proof, its answer
//! ```
//!
//! | offset | size | greeting |
//! | --- | --- | --- |
//! | 0 | 8 | `QUORCALL`; `QUORHEAR` from the called node |
//! | 8 | 2 | version: 1 |
//! | 10 | 1 | [`Kind`] of the cluster, by its number |
//! | 11 | 1 | 1: the program can encrypt; older ones leave 0 |
//! | 16 | 8 | sending node; 0: it has no ID yet |
//! | 24 | 8 | receiving node; 0: any |
//! | 32 | 32 | nonce: unique and unpredictable |
//! | 96 | 4 | CRC32C of all before |
//!
//! A proof is the HMAC-SHA-256, under a cluster [`Key`], of a direction label and both greetings,
//! the caller's first. During token rotation nodes have several [`Keys`]: the caller sends a proof
//! under each, and the peer replies under the newest key that both have.
//!
//! With TLS the HMAC input ends with the session's [`Binding`], which ties a proof to that session.
//! Without TLS the proofs still cover byte 11, which prevents a downgrade attack.

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

use super::LinkError;
use super::channel::Binding;
use super::hello::{DirectoryId, FIRST_BYTES};

/// As long as a hello's common prefix, so that every version reads it whole and sees the mismatch.
pub const GREETING_BYTES: usize = FIRST_BYTES;
const CHECKSUMMED_BYTES: usize = GREETING_BYTES - 4;
pub const PROOF_BYTES: usize = 32;
/// The caller sends one proof per key, newest first, padded with repeats of the newest.
pub const PROOFS_BYTES: usize = KEYS_MAX * PROOF_BYTES;
/// Tokens valid at once: the old one, the new one, and any given by mistake.
const KEYS_MAX: usize = 4;
const VERSION: u16 = 1;

/// Sent instead of a proof if the peer's proof was wrong.
pub const REFUSAL: [u8; PROOF_BYTES] = [0; PROOF_BYTES];

/// Sent after a proof to request only the cluster ID.
pub const ONLY_ASKS: [u8; FIRST_BYTES] = {
    let mut bytes = [0; FIRST_BYTES];
    let magic = b"QUORWHOM";
    let mut at = 0;
    while at < magic.len() {
        bytes[at] = magic[at];
        at += 1;
    }
    bytes
};

/// PBKDF2 rounds: about 20 ms, once per start with a token.
pub const ROUNDS: u32 = 100_000;

/// A key derived from a token, and used in its place. Also secret.
#[derive(Clone, Copy, Eq)]
pub struct Key(pub [u8; 32]);

/// Compares in constant time.
impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        self.0.iter().zip(other.0).fold(0, |difference, (byte, other)| difference | (byte ^ other))
            == 0
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key(secret)")
    }
}

/// The key of the current token, and earlier keys until all nodes have rotated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keys {
    pub newest: Key,
    /// Newest first.
    pub before: [Option<Key>; KEYS_MAX - 1],
}

impl From<Key> for Keys {
    fn from(newest: Key) -> Keys {
        Keys { newest, before: [None; KEYS_MAX - 1] }
    }
}

impl Keys {
    /// Takes keys newest first. `None` if there are none or too many.
    pub fn of(keys: impl IntoIterator<Item = Key>) -> Option<Keys> {
        let mut keys = keys.into_iter();
        let mut all = Keys::from(keys.next()?);
        all.before.fill_with(|| keys.next());
        keys.next().is_none().then_some(all)
    }

    /// Rotates to `newest`. `None` if that makes too many keys.
    pub fn replaced_by(&self, newest: Key) -> Option<Keys> {
        Keys::of(std::iter::once(newest).chain(self.all().filter(|key| *key != newest)))
    }

    /// Whether some node has yet to prove the newest key.
    pub fn is_being_replaced(&self) -> bool {
        self.before[0].is_some()
    }

    pub fn all(self) -> impl Iterator<Item = Key> {
        std::iter::once(self.newest).chain(self.before.into_iter().flatten())
    }

    /// Under which of these keys another core of this process has sealed a connection.
    pub fn of_seal(
        &self,
        seal: &[u8; 32],
        first: &[u8; FIRST_BYTES],
        proof: &[u8; PROOF_BYTES],
    ) -> Option<Key> {
        self.all().find(|key| key.mac(SEAL_LABEL, &[first, proof]).verify_slice(seal).is_ok())
    }
}

/// The secret that a cluster's nodes prove.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    #[default]
    Token,
    /// The cluster ID, a plain hash of the token. Older binaries created such clusters, and send no
    /// proofs.
    HashedId,
}

impl Key {
    /// PBKDF2-HMAC-SHA-256 of the token.
    pub fn of_token(token: &[u8]) -> Key {
        Key::derive(token, b"quoring: token of a cluster")
    }

    /// The key for [`Kind::HashedId`].
    pub fn of_hashed_id(cluster: [u8; 16]) -> Key {
        Key::derive(&cluster, b"quoring: hashed id of a cluster")
    }

    fn derive(secret: &[u8], salt: &[u8]) -> Key {
        let mut key = [0; 32];
        pbkdf2::pbkdf2_hmac::<Sha256>(secret, salt, ROUNDS, &mut key);
        Key(key)
    }

    /// The parts are concatenated without delimiters, so `label` must determine their lengths.
    fn mac(&self, label: &[u8; 16], parts: &[&[u8]]) -> Hmac<Sha256> {
        let mac = Hmac::<Sha256>::new_from_slice(&self.0).expect("HMAC takes keys of any length");
        parts.iter().fold(mac.chain_update(label), |mac, part| mac.chain_update(part))
    }

    fn mac_bytes(&self, label: &[u8; 16], parts: &[&[u8]]) -> [u8; 32] {
        self.mac(label, parts).finalize().into_bytes().into()
    }

    /// A nonce that is unpredictable without the key. `unique_input` must never repeat.
    pub fn nonce(&self, unique_input: &[u8]) -> [u8; 32] {
        self.mac_bytes(b"quoring nonce   ", &[unique_input])
    }

    /// An unforgeable tag that vouches for an authenticated connection when it moves to another
    /// core. It never leaves the process.
    pub fn seal(&self, first: &[u8; FIRST_BYTES], proof: &[u8; PROOF_BYTES]) -> [u8; 32] {
        self.mac_bytes(SEAL_LABEL, &[first, proof])
    }
}

/// Derives the cluster ID from the founders' random directory IDs, so every founder computes the
/// same value.
pub fn id_of_founders(directories: impl Iterator<Item = DirectoryId>) -> [u8; 16] {
    let hash = directories.fold(Sha256::new(), |hash, DirectoryId(id)| hash.chain_update(id));
    bytes_at(&hash.finalize(), 0)
}

const SEAL_LABEL: &[u8; 16] = b"quoring handover";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Caller,
    Called,
}

impl Side {
    fn magic(self) -> &'static [u8; 8] {
        match self {
            Side::Caller => b"QUORCALL",
            Side::Called => b"QUORHEAR",
        }
    }

    fn label(self) -> &'static [u8; 16] {
        match self {
            Side::Caller => b"quoring caller  ",
            Side::Called => b"quoring called  ",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Greeting {
    pub kind: Kind,
    pub encrypts: bool,
    pub node: u64,
    pub to_node: u64,
    pub nonce: [u8; 32],
}

impl Greeting {
    pub fn encode(&self, side: Side) -> [u8; GREETING_BYTES] {
        let mut out = [0; GREETING_BYTES];
        let mut put =
            |offset: usize, bytes: &[u8]| out[offset..offset + bytes.len()].copy_from_slice(bytes);
        put(0, side.magic());
        put(8, &VERSION.to_le_bytes());
        put(10, &[self.kind as u8, u8::from(self.encrypts)]);
        put(16, &self.node.to_le_bytes());
        put(24, &self.to_node.to_le_bytes());
        put(32, &self.nonce);
        let checksum = crc32c::crc32c(&out[..CHECKSUMMED_BYTES]);
        out[CHECKSUMMED_BYTES..].copy_from_slice(&checksum.to_le_bytes());
        out
    }

    /// `None` if the bytes are not a greeting.
    pub fn decode(side: Side, bytes: &[u8; GREETING_BYTES]) -> Option<Greeting> {
        let (checked, checksum) = bytes.split_at(CHECKSUMMED_BYTES);
        let is_valid = crc32c::crc32c(checked).to_le_bytes() == *checksum;
        let kind = match bytes[10] {
            0 => Kind::Token,
            1 => Kind::HashedId,
            _ => return None,
        };
        (is_valid && bytes.starts_with(side.magic())).then(|| Greeting {
            kind,
            encrypts: bytes[11] != 0,
            node: u64::from_le_bytes(bytes_at(bytes, 16)),
            to_node: u64::from_le_bytes(bytes_at(bytes, 24)),
            nonce: bytes_at(bytes, 32),
        })
    }
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    std::array::from_fn(|index| bytes[offset + index])
}

/// Removes the first `N` bytes, once all have arrived.
pub fn take<const N: usize>(received: &mut Vec<u8>) -> Option<[u8; N]> {
    let first = *received.first_chunk()?;
    received.drain(..N);
    Some(first)
}

/// The transcript of both greetings, and this side's keys.
#[derive(Clone, Copy, Debug)]
pub struct Exchange {
    pub keys: Keys,
    pub caller: [u8; GREETING_BYTES],
    pub called: [u8; GREETING_BYTES],
    /// `None`: the connection is plain.
    pub binding: Option<Binding>,
}

impl Exchange {
    /// The caller's proofs.
    pub fn proofs(&self) -> [u8; PROOFS_BYTES] {
        let keys = self.keys.all().chain(std::iter::repeat(self.keys.newest));
        let mut out = [0; PROOFS_BYTES];
        for (slot, key) in out.as_chunks_mut::<PROOF_BYTES>().0.iter_mut().zip(keys) {
            slot.copy_from_slice(&self.proof(key, Side::Caller));
        }
        out
    }

    /// The newest key of this side that the caller has too. Compares in constant time.
    pub fn key_of_caller(&self, received: &[u8; PROOFS_BYTES]) -> Option<Key> {
        let (proofs, _) = received.as_chunks();
        self.keys
            .all()
            .find(|key| proofs.iter().any(|proof| self.verifies(*key, Side::Caller, proof)))
    }

    /// The called node's proof, under a shared key.
    pub fn answer(&self, key: Key) -> [u8; PROOF_BYTES] {
        self.proof(key, Side::Called)
    }

    /// The key that verifies the called node's proof. Compares in constant time.
    pub fn key_of_called(&self, received: &[u8; PROOF_BYTES]) -> Option<Key> {
        self.keys.all().find(|key| self.verifies(*key, Side::Called, received))
    }

    fn proof(&self, key: Key, side: Side) -> [u8; PROOF_BYTES] {
        key.mac_bytes(side.label(), &self.transcript())
    }

    fn verifies(&self, key: Key, side: Side, received: &[u8; PROOF_BYTES]) -> bool {
        key.mac(side.label(), &self.transcript()).verify_slice(received).is_ok()
    }

    fn transcript(&self) -> [&[u8]; 3] {
        [&self.caller, &self.called, self.binding.as_ref().map_or(&[], |binding| &binding.0)]
    }
}

/// The connecting side of the authentication.
#[derive(Clone, Debug)]
pub struct Caller {
    keys: Keys,
    greeting: Greeting,
    /// Sent with the proofs, after the peer's greeting.
    message: Vec<u8>,
    exchange: Option<Exchange>,
    binding: Option<Binding>,
}

/// The caller's next action.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// More input is needed.
    Wait,
    /// Send these bytes.
    Say(Vec<u8>),
    /// The peer has proved this key. The remaining input is its answer.
    Trusted(Key),
}

impl Caller {
    pub fn new(keys: Keys, greeting: Greeting, message: Vec<u8>) -> Caller {
        Caller { keys, greeting, message, exchange: None, binding: None }
    }

    /// Binds the proofs to a TLS session. Call before `read`.
    pub fn bind(&mut self, binding: Binding) {
        self.binding = Some(binding);
    }

    /// The greeting that opens the connection.
    pub fn call(&self) -> Vec<u8> {
        self.greeting.encode(Side::Caller).to_vec()
    }

    /// Advances the exchange, consuming bytes from `received`.
    pub fn read(&mut self, received: &mut Vec<u8>) -> Result<Step, LinkError> {
        let node = self.greeting.to_node;
        let Some(exchange) = &self.exchange else {
            let Some(called) = take(received) else { return Ok(Step::Wait) };
            let peer_greeting =
                Greeting::decode(Side::Called, &called).ok_or(LinkError::NoHello)?;
            if peer_greeting.node != node {
                return Err(LinkError::OtherNode { node: peer_greeting.node });
            }
            if self.binding.is_none() && self.greeting.encrypts && peer_greeting.encrypts {
                return Err(LinkError::Plain { node: Some(node) });
            }
            let caller = self.greeting.encode(Side::Caller);
            let exchange = Exchange { keys: self.keys, caller, called, binding: self.binding };
            let mut outgoing = exchange.proofs().to_vec();
            outgoing.append(&mut self.message);
            self.exchange = Some(exchange);
            return Ok(Step::Say(outgoing));
        };
        let Some(proof) = take(received) else { return Ok(Step::Wait) };
        let key = exchange.key_of_called(&proof);
        key.map(Step::Trusted).ok_or(LinkError::OtherToken { node: Some(node) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(text: &str) -> Vec<u8> {
        let digits = |offset: usize| u8::from_str_radix(&text[offset..offset + 2], 16).unwrap();
        (0..text.len()).step_by(2).map(digits).collect()
    }

    /// Test case 2 of RFC 4231; and RFC 7914, section 11, with one round and 80,000.
    #[test]
    fn primitives_match_standard_test_vectors() {
        let mac = Hmac::<Sha256>::new_from_slice(b"Jefe").unwrap();
        let mac = mac.chain_update(b"what do ya want for nothing?").finalize().into_bytes();
        let said = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
        assert_eq!(mac[..], hex(said));
        let cases = [
            ("passwd", "salt", 1, "55ac046e56e3089fec1691c22544b605"),
            ("Password", "NaCl", 80_000, "4ddcd8f60b98be21830cee5ef22701f9"),
        ];
        for (password, salt, rounds, said) in cases {
            let mut key = [0; 32];
            let (password, salt) = (password.as_bytes(), salt.as_bytes());
            pbkdf2::pbkdf2_hmac::<Sha256>(password, salt, rounds, &mut key);
            assert_eq!(key[..16], hex(said));
        }
    }

    fn greeting(node: u64, to_node: u64, nonce: u8) -> Greeting {
        Greeting { kind: Kind::Token, encrypts: false, node, to_node, nonce: [nonce; 32] }
    }

    #[test]
    fn a_greeting_is_read_back_whole_or_not_at_all() {
        let own = Greeting { kind: Kind::HashedId, encrypts: true, ..greeting(1, 2, 3) };
        let bytes = own.encode(Side::Caller);
        assert_eq!(Greeting::decode(Side::Caller, &bytes), Some(own));
        assert_eq!(Greeting::decode(Side::Called, &bytes), None);
        for offset in 0..GREETING_BYTES {
            let mut damaged = bytes;
            damaged[offset] ^= 1;
            assert_eq!(Greeting::decode(Side::Caller, &damaged), None, "byte {offset}");
        }
    }

    const KEY: Key = Key([9; 32]);

    /// A proof holds for its direction, its greetings, its session and its token alone.
    #[test]
    fn a_proof_is_of_one_exchange_and_one_side() {
        let (caller, called) = (greeting(1, 2, 3).encode(Side::Caller), greeting(2, 1, 4));
        let (keys, binding) = (KEY.into(), Some(Binding([1; 32])));
        let exchange = Exchange { keys, caller, called: called.encode(Side::Called), binding };
        let proofs = exchange.proofs();
        assert_eq!(exchange.key_of_caller(&proofs), Some(KEY));
        assert_eq!(exchange.key_of_called(proofs.first_chunk().unwrap()), None);
        assert_eq!(exchange.key_of_called(&REFUSAL), None);
        let others = [
            Greeting { nonce: [5; 32], ..called },
            Greeting { kind: Kind::HashedId, ..called },
            Greeting { node: 3, ..called },
            Greeting { encrypts: true, ..called },
        ];
        for binding in [None, Some(Binding([2; 32]))] {
            assert_eq!(Exchange { binding, ..exchange }.key_of_caller(&proofs), None);
        }
        for other in others {
            let other = Exchange { called: other.encode(Side::Called), ..exchange };
            assert_eq!(other.key_of_caller(&proofs), None, "{other:?}");
        }
        let stranger = Exchange { keys: Key([8; 32]).into(), ..exchange };
        assert_eq!(stranger.key_of_caller(&proofs), None);
    }

    /// Node 1 calls node 2, which greets with `other`. Returns the last step and unread bytes.
    fn talk(caller: Keys, called: Keys, other: Greeting) -> Result<(Step, Vec<u8>), LinkError> {
        let mut caller = Caller::new(caller, greeting(1, 2, 3), b"message".to_vec());
        let call = *caller.call().first_chunk().unwrap();
        let greeted = other.encode(Side::Called);
        let exchange = Exchange { keys: called, caller: call, called: greeted, binding: None };
        let mut received = greeted[..GREETING_BYTES - 1].to_vec();
        assert_eq!(caller.read(&mut received), Ok(Step::Wait));
        received.push(greeted[GREETING_BYTES - 1]);
        let Step::Say(said) = caller.read(&mut received)? else { panic!("it says nothing") };
        let (proofs, message) = said.split_first_chunk().unwrap();
        assert_eq!(message, b"message");
        let answer = exchange.key_of_caller(proofs).map(|key| exchange.answer(key));
        received.extend_from_slice(&answer.unwrap_or(REFUSAL));
        received.extend_from_slice(b"answer");
        caller.read(&mut received).map(|step| (step, received))
    }

    #[test]
    fn caller_sends_its_proof_and_trusts_a_peer_with_the_token() {
        let (own, other) = (Keys::from(KEY), greeting(2, 1, 4));
        assert_eq!(talk(own, own, other), Ok((Step::Trusted(KEY), b"answer".to_vec())));
        let wrong = LinkError::OtherToken { node: Some(2) };
        assert_eq!(talk(own, Key([1; 32]).into(), other), Err(wrong));
        let third = Greeting { node: 3, ..other };
        assert_eq!(talk(own, own, third), Err(LinkError::OtherNode { node: 3 }));
    }

    /// During a rolling token rotation, two nodes use their newest common key.
    #[test]
    fn two_sides_find_the_newest_key_that_both_have() {
        let first = Key([1; 32]);
        let second = Key([2; 32]);
        let third = Key([3; 32]);
        let both = Keys::from(first).replaced_by(second).unwrap();
        let wrong = Keys::from(first).replaced_by(third).unwrap();
        let mended = wrong.replaced_by(second).unwrap();
        let cases = [
            (both, both, Some(second)),
            (first.into(), both, Some(first)),
            (second.into(), both, Some(second)),
            (first.into(), second.into(), None),
            (wrong, both, Some(first)),
            (wrong, second.into(), None),
            (mended, both, Some(second)),
            (mended, first.into(), Some(first)),
        ];
        for (one, other, common) in cases {
            for (caller, called) in [(one, other), (other, one)] {
                let step = talk(caller, called, greeting(2, 1, 4)).map(|(step, _)| step);
                let wanted = common.map(Step::Trusted);
                assert_eq!(step, wanted.ok_or(LinkError::OtherToken { node: Some(2) }));
            }
        }
    }

    #[test]
    fn keys_are_bounded_and_unique() {
        let keys = [1, 2, 3, 4].map(|byte| Key([byte; 32]));
        let all = Keys::of(keys).unwrap();
        assert_eq!(all.all().collect::<Vec<_>>(), keys);
        assert_eq!(all.replaced_by(keys[2]), Keys::of([keys[2], keys[0], keys[1], keys[3]]));
        assert_eq!(all.replaced_by(KEY), None);
        assert!(all.is_being_replaced() && !Keys::from(KEY).is_being_replaced());
    }
}
