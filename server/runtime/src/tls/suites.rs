//! Protocol versions and cipher suites, by OpenSSL's names.

use base::machine::tls::TlsSettings;
use rustls::SupportedCipherSuite;
use rustls::crypto::aws_lc_rs::{DEFAULT_KX_GROUPS, cipher_suite as suite, kx_group};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};

use super::error::TlsError;

/// A suite with its name, followed by the keywords that select it.
type NamedSuite = (&'static str, &'static SupportedCipherSuite);

static TLS13_SUITES: &[NamedSuite] = &[
    ("TLS_AES_256_GCM_SHA384", &suite::TLS13_AES_256_GCM_SHA384),
    ("TLS_CHACHA20_POLY1305_SHA256", &suite::TLS13_CHACHA20_POLY1305_SHA256),
    ("TLS_AES_128_GCM_SHA256", &suite::TLS13_AES_128_GCM_SHA256),
];

static TLS12_SUITES: &[NamedSuite] = &[
    (
        "ECDHE-ECDSA-AES256-GCM-SHA384 ECDSA aECDSA AES AESGCM AES256",
        &suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "ECDHE-RSA-AES256-GCM-SHA384 aRSA AES AESGCM AES256",
        &suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "ECDHE-ECDSA-CHACHA20-POLY1305 ECDSA aECDSA CHACHA20",
        &suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    (
        "ECDHE-RSA-CHACHA20-POLY1305 aRSA CHACHA20",
        &suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    (
        "ECDHE-ECDSA-AES128-GCM-SHA256 ECDSA aECDSA AES AESGCM AES128",
        &suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "ECDHE-RSA-AES128-GCM-SHA256 aRSA AES AESGCM AES128",
        &suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    ),
];

const MATCH_ALL_KEYWORDS: &str = "ALL DEFAULT HIGH TLSv1.2 ECDH ECDHE EECDH kECDHE kEECDH";

/// The algorithms that the settings allow. A version without a suite is disabled.
pub fn provider(settings: &TlsSettings) -> Result<CryptoProvider, TlsError> {
    let protocols = Some(settings.protocols.trim()).filter(|text| !text.is_empty());
    let unknown = || TlsError("tls-protocols must name TLSv1.2, TLSv1.3 or both".into());
    let mut cipher_suites = Vec::new();
    for version in protocols.unwrap_or("TLSv1.3 TLSv1.2").split_whitespace() {
        let suites = match version.to_ascii_lowercase().as_str() {
            "tlsv1.3" => select("tls-ciphersuites", &settings.ciphersuites, TLS13_SUITES)?,
            "tlsv1.2" => select("tls-ciphers", &settings.ciphers, TLS12_SUITES)?,
            "tlsv1" | "tlsv1.1" => continue,
            _ => return Err(unknown()),
        };
        cipher_suites.extend(suites.into_iter().map(|(_, suite)| *suite));
    }
    if cipher_suites.is_empty() {
        return Err(unknown());
    }
    let kx_groups = match settings.groups.as_str() {
        "" => DEFAULT_KX_GROUPS.to_vec(),
        list => list.split(':').map(find_group).collect::<Result<_, _>>()?,
    };
    let defaults = rustls::crypto::aws_lc_rs::default_provider();
    Ok(CryptoProvider { cipher_suites, kx_groups, ..defaults })
}

fn find_group(name: &str) -> Result<&'static dyn SupportedKxGroup, TlsError> {
    match name.to_ascii_lowercase().as_str() {
        "p-384" | "secp384r1" => Ok(kx_group::SECP384R1),
        "p-256" | "secp256r1" | "prime256v1" => Ok(kx_group::SECP256R1),
        "x25519" => Ok(kx_group::X25519),
        "x25519mlkem768" => Ok(kx_group::X25519MLKEM768),
        _ => Err(TlsError(format!(
            "tls-groups has '{name}', which is none of P-384:P-256:X25519:X25519MLKEM768"
        ))),
    }
}

/// Evaluates a cipher list of OpenSSL. An unknown word selects nothing, as there.
fn select(setting: &str, list: &str, suites: &[NamedSuite]) -> Result<Vec<NamedSuite>, TlsError> {
    let (mut allowed, mut chosen) = (suites.to_vec(), Vec::new());
    for term in if list.is_empty() { "ALL" } else { list }.split([':', ',', ' ', '@']) {
        let is_match = |entry: &NamedSuite| {
            let has =
                |word| entry.0.split(' ').chain(MATCH_ALL_KEYWORDS.split(' ')).any(|k| k == word);
            term.trim_start_matches(['!', '-', '+']).split('+').all(has)
        };
        match term.chars().next() {
            Some('+') => chosen.sort_by_key(is_match),
            Some(sign @ ('!' | '-')) => {
                chosen.retain(|entry| !is_match(entry));
                allowed.retain(|entry| sign == '-' || !is_match(entry));
            }
            _ => {
                let new = allowed.iter().filter(|entry| is_match(entry) && !chosen.contains(entry));
                chosen.extend(new.collect::<Vec<_>>());
            }
        }
    }
    match chosen.is_empty() {
        true => Err(TlsError(format!("{setting} must allow one of {}", names(suites)))),
        false => Ok(chosen),
    }
}

fn names(suites: &[NamedSuite]) -> String {
    suites.iter().filter_map(|entry| entry.0.split(' ').next()).collect::<Vec<_>>().join(":")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs openssl"]
    fn cipher_lists_select_as_openssl_does() {
        let known = names(TLS12_SUITES);
        for list in [
            "DEFAULT:!MEDIUM",
            "HIGH:!aNULL:!MD5:!RSA:!SHA256",
            "EECDH+AESGCM:EDH+AESGCM",
            "ALL:-AES256:aRSA",
            "ALL:!AES256:aRSA",
            "ALL:+ECDSA",
            "ECDHE-RSA-AES128-GCM-SHA256,CHACHA20",
            "AES128-SHA256",
        ] {
            let real = std::process::Command::new("openssl").args(["ciphers", list]).output();
            let real = String::from_utf8(real.unwrap().stdout).unwrap();
            let real = real.trim().split(':').filter(|name| known.split(':').any(|k| k == *name));
            let chosen = select("", list, TLS12_SUITES).unwrap_or_default();
            assert_eq!(names(&chosen), real.collect::<Vec<_>>().join(":"), "{list}");
        }
    }
}
