//! Peer TLS state shared by all cores and by startup: the node's key or certificate, and sessions
//! being moved between cores.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};

use replication::link::channel::{Binding, Channel, Credential};

use super::acceptor::{Acceptor, lock};
use super::error::TlsError;
use super::node_key;
use super::node_trust::Rules;
use super::wire::Wire;
use crate::limits::PARKED_NS_MAX;

pub struct NodeTls {
    directory: PathBuf,
    /// Holds the configured certificate and the current settings.
    acceptor: Option<Arc<Acceptor>>,
    /// Peer certificates were required at startup, but none was configured.
    is_certificate_missing: bool,
    key_rules: OnceLock<Arc<Rules>>,
    parked: Mutex<HashMap<Binding, Parked>>,
}

/// A session whose socket travels between two cores.
pub(super) struct Parked {
    pub wire: Wire,
    pub channel: Channel,
    /// Plaintext already received by the source core.
    pub plain: Vec<u8>,
    pub since_ns: u64,
}

impl NodeTls {
    /// Touches no file: a standalone server needs no key until it grows.
    pub fn new(
        directory: PathBuf,
        acceptor: Option<Arc<Acceptor>>,
        wants_certificate: bool,
    ) -> NodeTls {
        let is_certificate_missing = wants_certificate && acceptor.is_none();
        let (key_rules, parked) = (OnceLock::new(), Mutex::default());
        NodeTls { directory, acceptor, is_certificate_missing, key_rules, parked }
    }

    /// Loads or creates the node key. Blocks. Call after locking the directory and before
    /// contacting peers.
    pub fn prepare(&self) -> Result<Credential, TlsError> {
        if self.is_certificate_missing {
            let why = "tls-cluster and tls-replication need tls-cert-file, tls-key-file and \
                       tls-ca-cert-file. Without these settings nodes encrypt by keys of their own";
            return Err(TlsError(why.into()));
        }
        if !self.is_prepared() {
            let (key, fingerprint) = node_key::load_or_create(&self.directory)?;
            let rules = Arc::new(Rules::from_key(key, fingerprint)?);
            self.key_rules.get_or_init(|| rules);
        }
        Ok(self.rules()?.own)
    }

    pub(crate) fn is_prepared(&self) -> bool {
        self.key_rules.get().is_some()
    }

    /// The TLS policy for a new connection.
    pub fn rules(&self) -> Result<Arc<Rules>, TlsError> {
        let certificate_rules =
            self.acceptor.as_ref().and_then(|tls| tls.policy().peer_rules.clone());
        let key_rules = || {
            self.key_rules
                .get()
                .cloned()
                .ok_or(TlsError("node key not loaded: this server is not a cluster member".into()))
        };
        certificate_rules.unwrap_or_else(key_rules)
    }

    /// Also drops expired sessions: a socket that fails in transit never claims its own.
    pub(super) fn park(&self, parked: Parked) {
        let mut sessions = lock(&self.parked);
        sessions.retain(|_, other| other.since_ns + PARKED_NS_MAX > parked.since_ns);
        sessions.insert(parked.channel.binding, parked);
    }

    pub(super) fn claim(&self, binding: Binding) -> Option<Parked> {
        lock(&self.parked).remove(&binding)
    }
}
