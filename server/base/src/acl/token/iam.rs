//! IAM tokens of MemoryDB and ElastiCache: a presigned GET without its scheme.

use std::collections::BTreeMap;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use subtle::ConstantTimeEq;

use super::issuers::Iam;
use super::sigv4::{ALGORITHM, encode, hash, signature};
use super::{Rejection, check_times, quoted, reject, text_of};

/// As at AWS: a token lasts 15 minutes at most, and its signer's clock may be 5 minutes ahead.
const EXPIRES_S_MAX: i64 = 900;
const CLOCK_SKEW_MS_MAX: i64 = 300_000;

/// Clients send eight to ten.
const PARAMETERS_MAX: usize = 32;

const SIGNATURE: &str = "X-Amz-Signature";

/// Checks a token for a user. Returns its access key.
pub fn verify(iam: &Iam, user: &[u8], token: &[u8], now_ms: i64) -> Result<String, Rejection> {
    let Some((host, parameters)) = parse(text_of(token)?) else {
        return reject("malformed", "it is not a presigned request of the form CLUSTER/?Action=…");
    };
    let get = |name: &str| match parameters.get(name) {
        Some(value) => Ok(value.as_str()),
        None => reject("malformed", format!("it has no {name}")),
    };
    let fixed =
        [("Action", "connect"), ("X-Amz-Algorithm", ALGORITHM), ("X-Amz-SignedHeaders", "host")];
    for (name, value) in fixed {
        if get(name)? != value {
            return reject("malformed", format!("its {name} is not {value}"));
        }
    }
    if !host.eq_ignore_ascii_case(&iam.cluster_name) {
        let (actual, expected) = (quoted(host), quoted(&iam.cluster_name));
        return reject("wrong-audience", format!("it is for the cluster {actual}, not {expected}"));
    }
    let time = get("X-Amz-Date")?;
    let (id, scope) = get("X-Amz-Credential")?.split_once('/').unwrap_or_default();
    check_scope(scope, time)?;
    let Some(key) = iam.keys.get(id) else {
        return reject("unknown-key", format!("there is no access key {}", quoted(id)));
    };
    let expected_signature =
        signature(&key.secret, time, scope, &canonical_request(host, &parameters));
    if !bool::from(expected_signature.as_bytes().ct_eq(get(SIGNATURE)?.as_bytes())) {
        return reject("wrong-signature", format!("the secret is not that of {}", quoted(id)));
    }
    check_age(time, get("X-Amz-Expires")?, now_ms)?;
    if get("User")?.as_bytes() != user {
        return reject("wrong-subject", format!("it is for the user {}", quoted(get("User")?)));
    }
    if !key.users.iter().any(|name| name.as_bytes() == user) {
        return reject("wrong-subject", format!("{} is not issued for this user", quoted(id)));
    }
    Ok(id.into())
}

/// The host and the decoded parameters. Rejects duplicates.
fn parse(token: &str) -> Option<(&str, BTreeMap<String, String>)> {
    let (host, query) = token.split_once('?')?;
    let mut parameters = BTreeMap::new();
    for pair in query.split('&') {
        let (name, value) = pair.split_once('=')?;
        let is_new = parameters.insert(decode(name)?, decode(value)?).is_none();
        if !is_new || parameters.len() > PARAMETERS_MAX {
            return None;
        }
    }
    Some((host.strip_suffix('/').unwrap_or(host), parameters))
}

fn decode(text: &str) -> Option<String> {
    let (mut bytes, mut decoded) = (text.bytes(), Vec::with_capacity(text.len()));
    while let Some(byte) = bytes.next() {
        let mut digit = || char::from(bytes.next()?).to_digit(16);
        decoded.push(if byte == b'%' { (digit()? << 4 | digit()?) as u8 } else { byte });
    }
    String::from_utf8(decoded).ok()
}

/// Any region will do: the signature covers it, and the keys are this cluster's own.
fn check_scope(scope: &str, time: &str) -> Result<(), Rejection> {
    match scope.splitn(5, '/').collect::<Vec<_>>()[..] {
        [day, _, "memorydb" | "elasticache", "aws4_request"] if time.get(..8) == Some(day) => {
            Ok(())
        }
        _ => reject("malformed", "its scope is not DAY/REGION/memorydb or …/elasticache"),
    }
}

fn canonical_request(host: &str, parameters: &BTreeMap<String, String>) -> String {
    let signed = parameters.iter().filter(|(name, _)| *name != SIGNATURE);
    let pairs = signed.map(|(name, value)| [encode(name, b""), encode(value, b"")].join("="));
    let (query, host) = (pairs.collect::<Vec<_>>().join("&"), host.to_ascii_lowercase());
    format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{}", hash(b""))
}

fn check_age(time: &str, expires: &str, now_ms: i64) -> Result<(), Rejection> {
    let signed = DateTime::strptime("%Y%m%dT%H%M%SZ", time);
    let Ok(signed) = signed.and_then(|time| TimeZone::UTC.to_timestamp(time)) else {
        return reject("malformed", "its X-Amz-Date is not a time");
    };
    let Ok(expires_s @ 1..=EXPIRES_S_MAX) = expires.parse() else {
        return reject("malformed", format!("its X-Amz-Expires is not 1 to {EXPIRES_S_MAX}"));
    };
    let signed_ms = signed.as_millisecond();
    check_times(signed_ms, i64::MAX, CLOCK_SKEW_MS_MAX, now_ms)?;
    check_times(i64::MIN, signed_ms + expires_s * 1000, 0, now_ms)
}
