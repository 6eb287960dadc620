//! The server's side of TLS, shared by all cores: certificate, CAs, rules and ticket keys.
//!
//! A reload is atomic, and applies to connections accepted afterwards.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use base::machine::tls::{ClientAuth, TlsSettings, TlsStats, UserField};
use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{RootCertStore, ServerConfig};

use super::error::{ISSUE, TlsError, explain};
use super::files::{read_authorities, read_identity};
use super::node_trust::Rules;
use super::session::Session;
use super::suites::provider;
use super::tickets::Tickets;
use super::wire::Wire;
use super::x509::Fields;

pub struct Acceptor {
    /// Locked for a moment only.
    policy: Mutex<Arc<Policy>>,
    stats: Mutex<TlsStats>,
    /// The sessions of clients that move between cores, by client id.
    pub(super) in_transit: Mutex<BTreeMap<u64, Box<Wire>>>,
}

/// TLS settings with their loaded certificates and keys.
pub(super) struct Policy {
    pub settings: TlsSettings,
    identity: Arc<CertifiedKey>,
    authorities: Arc<RootCertStore>,
    verifier: Arc<dyn ClientCertVerifier>,
    config: Arc<ServerConfig>,
    /// Set if peers use certificates. A standalone server starts in spite of an error here.
    pub peer_rules: Option<Result<Arc<Rules>, TlsError>>,
}

impl Acceptor {
    /// Reads the files, and starts the thread that watches them.
    pub fn start(settings: TlsSettings) -> Result<Arc<Acceptor>, TlsError> {
        let policy = Policy::load(settings)?;
        // Only warn: refusing to restart would also take the node out of its cluster.
        if let Err(why) = policy.check_dates() {
            tracing::warn!("{why}");
        }
        let policy = Mutex::new(Arc::new(policy));
        let acceptor =
            Arc::new(Acceptor { policy, stats: Mutex::default(), in_transit: Mutex::default() });
        let watched = Arc::downgrade(&acceptor);
        let thread = std::thread::Builder::new().name("tls-reload".into());
        thread.spawn(move || watch(&watched)).map_err(setup_error)?;
        Ok(acceptor)
    }

    pub fn accept(&self) -> Result<Session, TlsError> {
        self.policy().accept()
    }

    /// Changes the settings and reads all files again. Blocks. If anything differs, earlier tickets
    /// become void: they vouch for clients under the old rules.
    pub fn change(&self, edit: &dyn Fn(&mut TlsSettings)) -> Result<(), TlsError> {
        let changed = self.replace(edit);
        if let Err(why) = &changed {
            lock(&self.stats).failed_reloads += 1;
            tracing::warn!("TLS reload failed; keeping the previous configuration: {why}");
        }
        changed
    }

    pub fn figures(&self) -> TlsStats {
        let expires_unix_s = self.policy().fields().expires_unix_s;
        TlsStats { expires_unix_s, ..*lock(&self.stats) }
    }

    pub(super) fn update_stats(&self, update: impl FnOnce(&mut TlsStats)) {
        update(&mut lock(&self.stats));
    }

    pub(super) fn policy(&self) -> Arc<Policy> {
        lock(&self.policy).clone()
    }

    fn replace(&self, edit: &dyn Fn(&mut TlsSettings)) -> Result<(), TlsError> {
        loop {
            let old = self.policy();
            let mut settings = old.settings.clone();
            edit(&mut settings);
            let new = Policy::load(settings)?;
            if let Some(Err(why)) = &new.peer_rules
                && !matches!(old.peer_rules, Some(Err(_)))
            {
                return Err(why.clone());
            }
            if new.identity.cert != old.identity.cert {
                new.check_dates()?;
            } else if new.settings == old.settings && new.authorities.roots == old.authorities.roots
            {
                return Ok(());
            }
            let mut current = lock(&self.policy);
            // Retry after a concurrent change, so that it is not lost.
            if Arc::ptr_eq(&current, &old) {
                *current = Arc::new(new);
                break;
            }
        }
        tracing::info!("TLS configuration reloaded");
        Ok(())
    }
}

impl Policy {
    pub(super) fn accept(&self) -> Result<Session, TlsError> {
        Session::accept(self.config.clone())
    }

    /// Validates an established session. Returns the user names in its certificate.
    pub(super) fn admit(&self, session: &Session) -> Result<Vec<Vec<u8>>, TlsError> {
        let Some((leaf, intermediates)) = session.peer_chain().split_first() else {
            return Ok(Vec::new());
        };
        // Each resumption yields a new ticket, so repeated resumptions could outlive the
        // certificate.
        if session.is_resumed() {
            let verified = self.verifier.verify_client_cert(leaf, intermediates, UnixTime::now());
            verified.map_err(|error| explain(&error, "client"))?;
        }
        Ok(match (self.settings.user_field, Fields::of(leaf)) {
            (UserField::CommonName, Some(fields)) => {
                Vec::from_iter(fields.common_name().map(Vec::from))
            }
            (UserField::Uri, Some(fields)) => fields.uris().map(Vec::from).collect(),
            _ => Vec::new(),
        })
    }

    fn load(settings: TlsSettings) -> Result<Policy, TlsError> {
        let TlsSettings { cert_file, key_file, key_password, ca_file, ca_directory, .. } =
            &settings;
        if cert_file.is_empty() || key_file.is_empty() {
            return Err(TlsError("tls-port needs tls-cert-file and tls-key-file".into()));
        }
        let identity = Arc::new(read_identity(cert_file, key_file, key_password)?);
        let authorities = Arc::new(read_authorities(ca_file, ca_directory)?);
        let provider = Arc::new(provider(&settings)?);
        // As in Redis, do not send the CA list to clients.
        let verifier_builder =
            WebPkiClientVerifier::builder_with_provider(authorities.clone(), provider.clone())
                .clear_root_hint_subjects();
        let verifier = match settings.client_auth {
            ClientAuth::No => WebPkiClientVerifier::no_client_auth(),
            _ if authorities.is_empty() => {
                let why = "clients' certificates need a CA: set tls-ca-cert-file, or \
                           tls-auth-clients no";
                return Err(TlsError(why.into()));
            }
            ClientAuth::Yes => verifier_builder.build().map_err(setup_error)?,
            ClientAuth::Optional => {
                verifier_builder.allow_unauthenticated().build().map_err(setup_error)?
            }
        };
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(setup_error)?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity.clone())));
        config.ignore_client_order = settings.prefers_own_ciphers;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        if settings.resumes_sessions && settings.session_timeout_s > 0 {
            config.ticketer =
                Arc::new(Tickets::new(settings.session_timeout_s).map_err(setup_error)?);
            config.send_tls13_tickets = 1;
        }
        let peer_rules = || Rules::from_certificate(identity.clone(), authorities.clone());
        let peer_rules = settings.covers_nodes().then(|| peer_rules().map(Arc::new));
        Ok(Policy {
            settings,
            identity,
            authorities,
            verifier,
            config: Arc::new(config),
            peer_rules,
        })
    }

    fn fields(&self) -> Fields<'_> {
        Fields::of(&self.identity.cert[0]).expect("they were read when the file was")
    }

    fn check_dates(&self) -> Result<(), TlsError> {
        let (fields, file) = (self.fields(), &self.settings.cert_file);
        let cause = match UnixTime::now().as_secs() as i64 {
            now_s if now_s > fields.expires_unix_s => "has expired",
            now_s if now_s < fields.begins_unix_s => "is not valid yet by this clock",
            _ => return Ok(()),
        };
        Err(TlsError(format!("the certificate in {file} {cause}: issue another with `{ISSUE}`")))
    }
}

/// Reloads the files every `tls-auto-reload-interval`, which may change at any time.
fn watch(acceptor: &Weak<Acceptor>) {
    let mut last = Instant::now();
    while let Some(acceptor) = acceptor.upgrade() {
        let interval_s = u64::from(acceptor.policy().settings.reload_interval_s);
        if interval_s > 0 && last.elapsed().as_secs() >= interval_s {
            last = Instant::now();
            // A failure is logged and counted, and the next round tries again.
            let _ = acceptor.change(&|_| {});
        }
        std::thread::sleep(Duration::from_secs(1));
    }
}

fn setup_error(why: impl std::fmt::Display) -> TlsError {
    TlsError(format!("cannot set up TLS: {why}"))
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
