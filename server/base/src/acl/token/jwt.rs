//! JSON Web Tokens (RFC 7519) in the compact form of a signature (RFC 7515).
//!
//! Invariant: no claim is read before the signature is verified. Of the header only `kid` is used.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde_json::Value;

use super::issuers::Issuer;
use super::jwks::KeySet;
use super::{Rejection, check_times, quoted, reject, text_of};

/// Bounds the work of one login where keys share a `kid` and an algorithm.
const KEYS_TRIED_MAX: usize = 4;

pub struct Jwt<'a> {
    header: Value,
    /// Header and claims, as they were signed.
    message: &'a str,
    claims: &'a str,
    signature: &'a str,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Verified {
    /// The value of the issuer's claim for users.
    pub subject: String,
    /// `exp` with the leeway, in milliseconds since 1970.
    pub until_ms: i64,
}

impl<'a> Jwt<'a> {
    pub fn parse(token: &'a [u8]) -> Result<Jwt<'a>, Rejection> {
        let split = |text: &'a str| {
            let (message, signature) = text.rsplit_once('.')?;
            let (header, claims) = message.split_once('.').filter(|it| !it.1.contains('.'))?;
            Some(Jwt { header: decode_object(header)?, message, claims, signature })
        };
        split(text_of(token)?)
            .map_or_else(|| reject("malformed", "it is not a JWT: HEADER.CLAIMS.SIGNATURE"), Ok)
    }

    pub fn key_id(&self) -> Option<&str> {
        self.header["kid"].as_str()
    }

    pub fn verify(
        &self,
        issuer: &Issuer,
        keys: &KeySet,
        now_ms: i64,
    ) -> Result<Verified, Rejection> {
        self.check_signature(keys)?;
        let Some(claims) = decode_object(self.claims) else {
            return reject("malformed", "its claims are not a JSON object");
        };
        let actual = claims["iss"].as_str().unwrap_or_default();
        if actual != issuer.issuer {
            let (actual, expected) = (quoted(actual), quoted(&issuer.issuer));
            return reject("wrong-issuer", format!("its iss is {actual}, not {expected}"));
        }
        let (claim, audience) = (&issuer.audience_claim, &claims[&issuer.audience_claim]);
        if *audience != *issuer.audience
            && !audience.as_array().is_some_and(|all| all.iter().any(|it| *it == *issuer.audience))
        {
            let actual = audience.as_str().map_or_else(|| audience.to_string(), String::from);
            let (actual, expected) = (quoted(&actual), quoted(&issuer.audience));
            return reject("wrong-audience", format!("its {claim} is {actual}, not {expected}"));
        }
        let Some(until_ms) = time_ms(&claims, "exp")? else {
            return reject("malformed", "it has no exp");
        };
        let from_ms = time_ms(&claims, "nbf")?.max(time_ms(&claims, "iat")?).unwrap_or(i64::MIN);
        let leeway_ms = i64::from(issuer.leeway_s) * 1000;
        check_times(from_ms, until_ms, leeway_ms, now_ms)?;
        let Some(subject) = claims[&issuer.claim].as_str() else {
            return reject("wrong-subject", format!("it has no text in {}", quoted(&issuer.claim)));
        };
        Ok(Verified { subject: subject.into(), until_ms: until_ms.saturating_add(leeway_ms) })
    }

    fn check_signature(&self, keys: &KeySet) -> Result<(), Rejection> {
        if self.header.get("crit").is_some() {
            return reject("malformed", "it needs extensions (crit)");
        }
        let id = self.key_id().map_or("none".into(), quoted);
        let Some(key) = keys.find(self.key_id()) else {
            let count = keys.ids().len();
            return reject("unknown-key", format!("its kid, {id}, is not among {count} keys"));
        };
        let actual = self.header["alg"].as_str().unwrap_or_default();
        let algorithm = actual.parse().ok();
        let matching_keys =
            || keys.candidates(self.key_id()).filter(|it| Some(it.algorithm) == algorithm);
        if matching_keys().next().is_none() {
            let (actual, expected) = (quoted(actual), key.algorithm);
            return reject(
                "wrong-algorithm",
                format!("its alg is {actual}, its key's is {expected:?}"),
            );
        }
        match matching_keys()
            .take(KEYS_TRIED_MAX)
            .any(|key| key.has_signed(self.message, self.signature))
        {
            true => Ok(()),
            false => reject("wrong-signature", format!("it is not signed by its key, kid {id}")),
        }
    }
}

fn decode_object(part: &str) -> Option<Value> {
    let json = BASE64_URL_SAFE_NO_PAD.decode(part).ok()?;
    serde_json::from_slice(&json).ok().filter(Value::is_object)
}

/// Reads a time claim, which may have fractional seconds.
fn time_ms(claims: &Value, name: &str) -> Result<Option<i64>, Rejection> {
    match claims.get(name).map(Value::as_f64) {
        Some(None) => reject("malformed", format!("its {name} is not a number")),
        seconds => Ok(seconds.flatten().map(|seconds| (seconds * 1000.0) as i64)),
    }
}
