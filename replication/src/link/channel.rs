//! The properties of a connection's TLS session (`docs/adr/0048`). Plain data: the runtime
//! implements TLS.

use faults::Fault;
use sha2::{Digest, Sha256};

/// The SHA-256 of a node's public key, in the form of a SubjectPublicKeyInfo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(pub [u8; 32]);

/// The identity that a node presented in its handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    /// A self-generated key. Only a pin in the replicated member list ties it to a node.
    Key(Fingerprint),
    /// A certificate of a trusted CA.
    Certificate,
}

/// The TLS channel binding: a secret that both ends export from their session. A man in the middle
/// has two sessions, and so two secrets.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Binding(pub [u8; 32]);

/// An encrypted connection, as one end sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Channel {
    pub binding: Binding,
    pub peer: Credential,
}

impl Fingerprint {
    pub fn of(public_key: &[u8]) -> Fingerprint {
        Fingerprint(Sha256::digest(public_key).into())
    }
}

impl Credential {
    pub fn key(self) -> Option<Fingerprint> {
        match self {
            Credential::Key(key) => Some(key),
            Credential::Certificate => None,
        }
    }

    /// Whether a node with this pin has shown another key. Certificates are not pinned.
    pub fn contradicts(self, pin: Option<Fingerprint>) -> bool {
        self.key().zip(pin).is_some_and(|(key, pin)| key != pin)
            && !Fault::PinsUnchecked.is_injected()
    }

    /// The protection of a link, as INFO and NODES name it.
    pub fn name(credential: Option<Credential>) -> &'static str {
        match credential {
            Some(Credential::Key(_)) => "tls-key",
            Some(Credential::Certificate) => "tls-certificate",
            None => "plain",
        }
    }
}

impl std::fmt::Debug for Binding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Binding(secret)")
    }
}
