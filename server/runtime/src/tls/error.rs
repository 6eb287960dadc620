//! TLS errors. Each is one sentence with the cause and the remedy.

use rustls::{
    AlertDescription as Alert, CertificateError, Error, InvalidMessage, PeerIncompatible,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsError(pub String);

impl std::fmt::Display for TlsError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for TlsError {}

/// Makes a certificate that is right for servers and for clients.
pub(super) const ISSUE: &str = "openssl req -x509 -CA ca.crt -CAkey ca.key -key NAME.key \
    -subj /CN=NAME -days 365 -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:NAME \
    -out NAME.crt";

pub(super) const MAKE_KEY: &str =
    "openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out NAME.key";

/// `peer` is "client" or "server".
pub(super) fn explain(error: &Error, peer: &str) -> TlsError {
    TlsError(match error {
        Error::InvalidCertificate(error) => {
            format!("the {peer}'s certificate {}", explain_certificate(error))
        }
        Error::NoCertificatesPresented => format!(
            "the {peer} shows no certificate: set tls-auth-clients no, or issue one with `{ISSUE}`"
        ),
        Error::AlertReceived(Alert::CertificateRequired) => {
            format!("the {peer} requires a certificate: give --cert and --key")
        }
        Error::AlertReceived(
            alert @ (Alert::UnknownCA
            | Alert::BadCertificate
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::DecryptError
            | Alert::UnsupportedCertificate),
        ) => format!(
            "the {peer} refuses this side's certificate ({alert:?}): read the {peer}'s log, and \
             check with `openssl verify -CAfile ca.crt NAME.crt`"
        ),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            format!("the {peer} does not speak TLS here: use tls-port with TLS, and port without")
        }
        Error::PeerIncompatible(why) => format!(
            "the {peer} has no version or cipher in common with this side ({why:?}): it needs TLS \
             1.2 or 1.3, within tls-protocols, tls-ciphers, tls-ciphersuites and tls-groups"
        ),
        error => format!("TLS with the {peer} failed: {error}"),
    })
}

/// Explains a TLS error on a peer connection.
pub(super) fn explain_peer_error(error: &Error) -> TlsError {
    TlsError(match error {
        Error::DecryptError | Error::AlertReceived(Alert::BadRecordMac) => {
            "a TLS record was corrupted in transit; reconnecting. If this repeats, check the \
             network between the nodes"
                .into()
        }
        Error::PeerIncompatible(PeerIncompatible::IncorrectCertificateTypeExtension)
        | Error::AlertReceived(Alert::HandshakeFailure) => {
            "one side shows a node key and the other requires a certificate, or it is not a \
             node: give tls-cluster and tls-replication the same values on all nodes"
                .into()
        }
        Error::InvalidCertificate(_) | Error::AlertReceived(_) => explain(error, "other node").0,
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the peer did not answer with TLS: check that this is its --peer-port".into()
        }
        error => format!("TLS with the peer failed: {error}"),
    })
}

pub(super) fn explain_certificate(error: &CertificateError) -> String {
    use CertificateError as E;
    let cause = match error {
        E::UnknownIssuer | E::BadSignature => {
            return "is not signed by a trusted CA (tls-ca-cert-file, --cacert): check with \
                    `openssl verify -CAfile ca.crt NAME.crt`"
                .into();
        }
        E::Expired | E::ExpiredContext { .. } => "has expired".into(),
        E::NotValidYet | E::NotValidYetContext { .. } => "is not valid yet by this clock".into(),
        E::NotValidForNameContext { expected, .. } => {
            format!("has no subjectAltName {} (--sni names another)", expected.to_str())
        }
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
            "has an extendedKeyUsage that excludes this use".into()
        }
        // `rustls` has no typed variants for these verifier errors.
        other => match format!("{other:?}") {
            name if name.contains("UnsupportedCertVersion") => {
                "is of X.509 version 1, and only version 3 is supported".into()
            }
            name if name.contains("CaUsedAsEndEntity") => "is that of a CA (CA:TRUE)".into(),
            name if name.contains("SignatureAlgorithm") => {
                "is signed with an unsupported algorithm, such as SHA-1".into()
            }
            _ => format!("is invalid ({other})"),
        },
    };
    format!("{cause}: issue another with `{ISSUE}`")
}
