//! The TLS policy between nodes: TLS 1.3 only, and both sides present a key or a certificate.
//!
//! The handshake proves only possession of that credential. Higher layers verify membership with
//! the cluster token, and the node's identity with the member list (roster).

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use replication::link::channel::{Channel, Credential, Fingerprint};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    AlwaysResolvesClientRawPublicKeys, ClientSessionStore, Resumption, Tls12ClientSessionValue,
    Tls13ClientSessionValue, verify_server_cert_signed_by_trust_anchor,
};
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider, kx_group};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{
    AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage, ParsedCertificate,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, DistinguishedName, Error, NamedGroup,
    PeerIncompatible, RootCertStore, ServerConfig, ServerConnection, SignatureScheme,
};

use super::acceptor::lock;
use super::error::{TlsError, explain_peer_error};
use super::session::Session;
use super::tickets::Tickets;
use crate::limits::{NODE_TICKET_ADDRESSES_MAX, NODE_TICKET_S, NODE_TICKETS_MAX};

/// A peer TLS configuration, using either node keys or certificates.
pub struct Rules {
    /// The credential that this node presents.
    pub own: Credential,
    verifier: Arc<Verifier>,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl Rules {
    /// Raw public keys (RFC 7250).
    pub(super) fn from_key(key: CertifiedKey, fingerprint: Fingerprint) -> Result<Rules, TlsError> {
        let rules = Rules::build(Arc::new(key), Credential::Key(fingerprint), None);
        rules.map_err(|error| explain_peer_error(&error))
    }

    pub(super) fn from_certificate(
        identity: Arc<CertifiedKey>,
        authorities: Arc<RootCertStore>,
    ) -> Result<Rules, TlsError> {
        if authorities.is_empty() {
            let why = "tls-cluster and tls-replication need the CA of the nodes' certificates: \
                       set tls-ca-cert-file";
            return Err(TlsError(why.into()));
        }
        let rules = Rules::build(identity, Credential::Certificate, Some(authorities));
        rules.map_err(|error| explain_peer_error(&error))
    }

    pub fn accept(&self) -> Result<Session, TlsError> {
        Session::for_peer(ServerConnection::new(self.server.clone()).map(Into::into))
    }

    pub fn connect(&self, address: SocketAddr) -> Result<Session, TlsError> {
        // The name is never sent. It keys the ticket cache, and nodes may share an IP address.
        let ip = address.ip().to_string().replace([':', '.'], "-");
        let name = ServerName::try_from(format!("at{ip}p{}", address.port()));
        let name = name.unwrap_or_else(|_| address.ip().into());
        Session::for_peer(ClientConnection::new(self.client.clone(), name).map(Into::into))
    }

    /// Validates an established session.
    pub fn admit(&self, session: &Session) -> Result<Channel, TlsError> {
        let chain = session.peer_chain().split_first();
        let (leaf, intermediates) =
            chain.ok_or_else(|| explain_peer_error(&Error::NoCertificatesPresented))?;
        // Each resumption yields new tickets, so repeated resumptions could outlive a certificate.
        if session.is_resumed() {
            let verified = self.verifier.verify(leaf, intermediates, UnixTime::now());
            verified.map_err(|error| explain_peer_error(&error))?;
        }
        let peer = match self.own {
            Credential::Key(_) => Credential::Key(Fingerprint::of(leaf)),
            Credential::Certificate => Credential::Certificate,
        };
        Ok(Channel { binding: session.binding()?, peer })
    }

    fn build(
        identity: Arc<CertifiedKey>,
        credential: Credential,
        authorities: Option<Arc<RootCertStore>>,
    ) -> Result<Rules, Error> {
        let provider = Arc::new(CryptoProvider {
            cipher_suites: vec![cipher_suite::TLS13_AES_256_GCM_SHA384],
            kx_groups: vec![kx_group::X25519],
            ..default_provider()
        });
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Arc::new(Verifier { authorities, algorithms });
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier.clone());
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone());
        let (mut server, mut client) = if verifier.authorities.is_some() {
            let resolver = Arc::new(SingleCertAndKey::from(identity));
            (
                server.with_cert_resolver(resolver.clone()),
                client.with_client_cert_resolver(resolver),
            )
        } else {
            let server_resolver =
                Arc::new(AlwaysResolvesServerRawPublicKeys::new(identity.clone()));
            let client_resolver = Arc::new(AlwaysResolvesClientRawPublicKeys::new(identity));
            (
                server.with_cert_resolver(server_resolver),
                client.with_client_cert_resolver(client_resolver),
            )
        };
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.ticketer = Arc::new(Tickets::new(NODE_TICKET_S)?);
        // A connection consumes one ticket, so the cache grows to cover concurrent connects.
        server.send_tls13_tickets = 2;
        client.resumption = Resumption::store(Arc::new(TicketCache::default()));
        client.enable_sni = false;
        Ok(Rules { own: credential, verifier, server: Arc::new(server), client: Arc::new(client) })
    }
}

/// Verifies peers in both directions: a node uses its server certificate as a client too.
#[derive(Debug)]
struct Verifier {
    /// `None`: raw keys.
    authorities: Option<Arc<RootCertStore>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// No name is checked, as in Redis: nodes move, and are reached by address.
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let Some(authorities) = &self.authorities else { return Ok(()) };
        let (leaf, algorithms) = (ParsedCertificate::try_from(leaf)?, self.algorithms.all);
        verify_server_cert_signed_by_trust_anchor(
            &leaf,
            authorities,
            intermediates,
            now,
            algorithms,
        )
    }

    fn verify_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.authorities.is_some() {
            return verify_tls13_signature(message, certificate, signed, &self.algorithms);
        }
        let key = certificate.as_ref().into();
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }
}

/// The methods that the two traits have in common.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            shown: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.verify_signature(message, shown, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }

        fn requires_raw_public_keys(&self) -> bool {
            self.authorities.is_none()
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(leaf, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    signatures!();
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(leaf, intermediates, now).map(|()| ClientCertVerified::assertion())
    }

    signatures!();
}

/// Peer session tickets, shared by all cores. `rustls` keeps only eight per server: too few for the
/// proxy connections after a failover.
#[derive(Default)]
struct TicketCache(Mutex<HashMap<ServerName<'static>, VecDeque<Tls13ClientSessionValue>>>);

impl std::fmt::Debug for TicketCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TicketCache(secret)")
    }
}

impl ClientSessionStore for TicketCache {
    fn insert_tls13_ticket(&self, name: ServerName<'static>, ticket: Tls13ClientSessionValue) {
        let mut cache = lock(&self.0);
        if cache.len() >= NODE_TICKET_ADDRESSES_MAX && !cache.contains_key(&name) {
            cache.clear();
        }
        let tickets = cache.entry(name).or_default();
        tickets.truncate(NODE_TICKETS_MAX - 1);
        tickets.push_front(ticket);
    }

    /// Takes the newest ticket: older ones may predate a peer restart.
    fn take_tls13_ticket(&self, name: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        lock(&self.0).get_mut(name)?.pop_front()
    }

    fn set_kx_hint(&self, _: ServerName<'static>, _: NamedGroup) {}

    fn kx_hint(&self, _: &ServerName<'_>) -> Option<NamedGroup> {
        None
    }

    fn set_tls12_session(&self, _: ServerName<'static>, _: Tls12ClientSessionValue) {}

    fn tls12_session(&self, _: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        None
    }

    fn remove_tls12_session(&self, _: &ServerName<'static>) {}
}

#[cfg(test)]
mod tests;
