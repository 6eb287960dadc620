//! Token authentication (ADR 49). Pure: the caller supplies the time and the keys.
//!
//! - [`issuers`]: the file of trusted issuers. [`jwt`]: signed claims. [`jwks`]: their keys.
//! - [`iam`]: the presigned requests of MemoryDB's and ElastiCache's clients. [`sigv4`]: their
//!   signature.
//!
//! Invariant: a rejection never holds a token, a signature or a secret.

pub mod iam;
pub mod issuers;
pub mod jwks;
pub mod jwt;
pub mod sigv4;

use crate::limits::TOKEN_BYTES_MAX;

/// Characters of a token's field that a rejection repeats.
const QUOTED_CHARS_MAX: usize = 128;

/// The reason for a refused login. It is for the operator: the client gets WRONGPASS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// A reason listed in `docs/operate/security.md`.
    pub reason: &'static str,
    pub detail: String,
}

pub fn reject<T>(reason: &'static str, detail: impl Into<String>) -> Result<T, Rejection> {
    Err(Rejection { reason, detail: detail.into() })
}

/// Whether a word seems to be a token, as when a client swaps user and password.
pub fn is_like_token(word: &[u8]) -> bool {
    let has = |part: &[u8]| memchr::memmem::find(word, part).is_some();
    word.starts_with(b"eyJ") && has(b".") || has(b"X-Amz-")
}

/// A token that was read from a file may end with a line break.
fn text_of(token: &[u8]) -> Result<&str, Rejection> {
    if token.len() > TOKEN_BYTES_MAX {
        return reject("malformed", format!("it has more than {TOKEN_BYTES_MAX} bytes"));
    }
    str::from_utf8(token.trim_ascii()).or_else(|_| reject("malformed", "it is not valid UTF-8"))
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.chars().take(QUOTED_CHARS_MAX).collect::<String>())
}

/// Checks a token's validity period, extended by `leeway_ms` on each side.
fn check_times(from_ms: i64, until_ms: i64, leeway_ms: i64, now_ms: i64) -> Result<(), Rejection> {
    let (early_ms, late_ms) = (from_ms.saturating_sub(now_ms), now_ms.saturating_sub(until_ms));
    if early_ms > leeway_ms {
        let detail =
            format!("it is not valid for another {} s: check for clock skew", early_ms / 1000);
        return reject("not-yet-valid", detail);
    }
    if late_ms >= leeway_ms {
        let detail = format!("it expired {} s ago by this node's clock", late_ms / 1000);
        return reject("expired", detail);
    }
    Ok(())
}
