//! Definitions of the TLS settings. The runtime validates them together, with their files.

use clap::ValueEnum;

use super::row::Change::Always;
use super::row::Set::Text;
use super::row::Setting;
use super::values::{number, put, switch, word, yes_no};

pub(super) static TLS: &[Setting] = &[
    Setting::new(
        "tls-port",
        "PORT",
        "TLS client port; 0: none",
        |c| c.tls.port.to_string(),
        Text(|c, v| put(&mut c.tls.port, number(v, 0, u16::MAX.into()))),
    ),
    Setting::new(
        "tls-cert-file",
        "FILE",
        "The server's certificate in PEM form, followed by intermediate ones",
        |c| c.tls.settings.cert_file.clone(),
        Text(|c, v| put(&mut c.tls.settings.cert_file, Ok(v.into()))),
    )
    .changes(Always),
    Setting::new(
        "tls-key-file",
        "FILE",
        "The server's private key in PEM form",
        |c| c.tls.settings.key_file.clone(),
        Text(|c, v| put(&mut c.tls.settings.key_file, Ok(v.into()))),
    )
    .changes(Always),
    Setting::new(
        "tls-key-file-pass",
        "PASSPHRASE",
        "Passphrase of that key",
        |c| c.tls.settings.key_password.clone(),
        Text(|c, v| put(&mut c.tls.settings.key_password, Ok(v.into()))),
    )
    .changes(Always)
    .env("QUORING_TLS_KEY_FILE_PASS"),
    Setting::new(
        "tls-ca-cert-file",
        "FILE",
        "CA certificates for verifying clients",
        |c| c.tls.settings.ca_file.clone(),
        Text(|c, v| put(&mut c.tls.settings.ca_file, Ok(v.into()))),
    )
    .changes(Always),
    Setting::new(
        "tls-ca-cert-dir",
        "DIRECTORY",
        "More CAs, prepared with `openssl rehash`",
        |c| c.tls.settings.ca_directory.clone(),
        Text(|c, v| put(&mut c.tls.settings.ca_directory, Ok(v.into()))),
    )
    .changes(Always),
    Setting::new(
        "tls-auth-clients",
        "yes|no|optional",
        "Clients must show a certificate; `optional`: one that is shown must be valid",
        |c| name_of(&c.tls.settings.client_auth),
        Text(|c, v| put(&mut c.tls.settings.client_auth, word(v))),
    )
    .changes(Always),
    Setting::new(
        "tls-auth-clients-user",
        "off|CN|URI",
        "The field of a client's certificate that logs it in as a user",
        |c| name_of(&c.tls.settings.user_field),
        Text(|c, v| put(&mut c.tls.settings.user_field, word(v))),
    )
    .changes(Always),
    Setting::new(
        "tls-protocols",
        "VERSION…",
        "`TLSv1.2` or `TLSv1.3`; none: both",
        |c| c.tls.settings.protocols.clone(),
        Text(|c, v| put(&mut c.tls.settings.protocols, Ok(v.into()))),
    )
    .changes(Always),
    Setting::new(
        "tls-ciphers",
        "LIST",
        "Ciphers of TLS 1.2, as a cipher list of OpenSSL; none: all",
        |c| c.tls.settings.ciphers.clone(),
        Text(|c, v| put(&mut c.tls.settings.ciphers, Ok(v.into()))),
    )
    .changes(Always),
    Setting::new(
        "tls-ciphersuites",
        "LIST",
        "Ciphers of TLS 1.3, with colons between them; none: all",
        |c| c.tls.settings.ciphersuites.clone(),
        Text(|c, v| put(&mut c.tls.settings.ciphersuites, Ok(v.into()))),
    )
    .changes(Always),
    Setting::new(
        "tls-groups",
        "LIST",
        "Key exchanges among `X25519MLKEM768:P-384:X25519:P-256`; none: all, in this ranking",
        |c| c.tls.settings.groups.clone(),
        Text(|c, v| put(&mut c.tls.settings.groups, Ok(v.into()))),
    )
    .changes(Always),
    Setting::new(
        "tls-prefer-server-ciphers",
        "yes|no",
        "The server's order of ciphers decides",
        |c| yes_no(c.tls.settings.prefers_own_ciphers),
        Text(|c, v| put(&mut c.tls.settings.prefers_own_ciphers, switch(v))),
    )
    .changes(Always),
    Setting::new(
        "tls-session-caching",
        "yes|no",
        "Clients get tickets to resume their sessions",
        |c| yes_no(c.tls.settings.resumes_sessions),
        Text(|c, v| put(&mut c.tls.settings.resumes_sessions, switch(v))),
    )
    .changes(Always),
    Setting::new(
        "tls-session-cache-timeout",
        "SECONDS",
        "Lifetime of a ticket",
        |c| c.tls.settings.session_timeout_s.to_string(),
        Text(|c, v| put(&mut c.tls.settings.session_timeout_s, number(v, 0, i32::MAX.into()))),
    )
    .changes(Always),
    Setting::new(
        "tls-auto-reload-interval",
        "SECONDS",
        "Interval for reloading the certificate, key and CAs; 0: never",
        |c| c.tls.settings.reload_interval_s.to_string(),
        Text(|c, v| put(&mut c.tls.settings.reload_interval_s, number(v, 0, i32::MAX.into()))),
    )
    .changes(Always),
    Setting::new(
        "tls-handshake-timeout-ms",
        "MILLISECONDS",
        "Timeout for a client's TLS handshake",
        |c| c.tls.settings.handshake_timeout_ms.to_string(),
        Text(|c, v| put(&mut c.tls.settings.handshake_timeout_ms, number(v, 1, 3_600_000))),
    )
    .changes(Always),
    Setting::new(
        "max-new-tls-connections-per-cycle",
        "COUNT",
        "Maximum handshakes per event loop iteration of a core",
        |c| c.tls.settings.handshakes_per_turn.to_string(),
        Text(|c, v| put(&mut c.tls.settings.handshakes_per_turn, number(v, 1, 1000))),
    )
    .changes(Always),
    Setting::new(
        "cluster-announce-tls-port",
        "PORT",
        "TLS port announced to cluster and Sentinel clients; 0: `tls-port`",
        |c| c.tls.announced_port.to_string(),
        Text(|c, v| put(&mut c.tls.announced_port, number(v, 0, u16::MAX.into()))),
    ),
    Setting::new(
        "tls-cluster",
        "yes|no",
        "Authenticate peers with `tls-cert-file` instead of node keys",
        |c| yes_no(c.tls.settings.for_cluster),
        Text(|c, v| put(&mut c.tls.settings.for_cluster, switch(v))),
    )
    .changes(Always),
    Setting::new(
        "tls-replication",
        "yes|no",
        "Equivalent to `tls-cluster`",
        |c| yes_no(c.tls.settings.for_replication),
        Text(|c, v| put(&mut c.tls.settings.for_replication, switch(v))),
    )
    .changes(Always),
    Setting::new(
        "sentinel-tls",
        "yes|no",
        "The Sentinel port speaks TLS",
        |c| yes_no(c.has_sentinel_tls()),
        Text(|c, v| put(&mut c.tls.for_sentinel, switch(v).map(Some))),
    )
    .default_is("yes if there is no plain port"),
];

fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().into()).unwrap_or_default()
}
