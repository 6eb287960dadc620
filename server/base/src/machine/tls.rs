//! The settings of TLS that can change while the server runs, and its statistics. Plain data.

use clap::ValueEnum;

/// An empty string means none, or the default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    pub cert_file: String,
    pub key_file: String,
    pub key_password: String,
    pub ca_file: String,
    pub ca_directory: String,
    pub client_auth: ClientAuth,
    pub user_field: UserField,
    pub protocols: String,
    /// For TLS 1.2.
    pub ciphers: String,
    /// For TLS 1.3.
    pub ciphersuites: String,
    /// Key exchange groups.
    pub groups: String,
    pub prefers_own_ciphers: bool,
    pub resumes_sessions: bool,
    pub session_timeout_s: u32,
    /// 0: never.
    pub reload_interval_s: u32,
    pub handshakes_per_turn: usize,
    pub handshake_timeout_ms: u64,
    /// `tls-cluster` and `tls-replication`. Either enables peer certificates.
    pub for_cluster: bool,
    pub for_replication: bool,
}

impl TlsSettings {
    /// Whether peers authenticate with certificates instead of node keys.
    pub fn covers_nodes(&self) -> bool {
        self.for_cluster || self.for_replication
    }
}

/// Whether a client must show a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ClientAuth {
    No,
    Yes,
    Optional,
}

/// The field of a client's certificate that names its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum UserField {
    #[value(name = "CN")]
    CommonName,
    #[value(name = "URI")]
    Uri,
    Off,
}

/// Process-wide counters since startup.
#[derive(Clone, Copy, Debug, Default)]
pub struct TlsStats {
    pub expires_unix_s: i64,
    pub handshakes: u64,
    pub resumed: u64,
    pub refused: u64,
    pub failed_reloads: u64,
}

impl Default for TlsSettings {
    fn default() -> TlsSettings {
        TlsSettings {
            cert_file: String::new(),
            key_file: String::new(),
            key_password: String::new(),
            ca_file: String::new(),
            ca_directory: String::new(),
            client_auth: ClientAuth::Yes,
            user_field: UserField::Off,
            protocols: String::new(),
            ciphers: String::new(),
            ciphersuites: String::new(),
            groups: String::new(),
            prefers_own_ciphers: false,
            resumes_sessions: true,
            session_timeout_s: 300,
            reload_interval_s: 0,
            handshakes_per_turn: 1,
            handshake_timeout_ms: 10_000,
            for_cluster: false,
            for_replication: false,
        }
    }
}

impl TlsStats {
    /// Lines of INFO.
    pub fn info(&self, now_unix_s: i64) -> String {
        let TlsStats { expires_unix_s, handshakes, resumed, refused, failed_reloads } = self;
        format!(
            "tls_server_cert_expires_in_seconds:{}\r\ntls_handshakes:{handshakes}\r\n\
             tls_handshakes_resumed:{resumed}\r\ntls_handshakes_refused:{refused}\r\n\
             tls_reloads_failed:{failed_reloads}\r\n",
            (expires_unix_s - now_unix_s).max(0),
        )
    }
}

/// The first bytes of a TLS client: a handshake record, and the major version.
pub const HELLO_BEGIN: [u8; 2] = [0x16, 0x03];

pub const TLS_AT_PLAIN_PORT: &str =
    "the client speaks TLS at a plain port: connect to tls-port, or without TLS";
