//! AWS Signature Version 4, for both signing and verification.

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// `time` is as in `X-Amz-Date`, and `scope` is `DAY/REGION/SERVICE/aws4_request`.
pub fn signature(secret: &str, time: &str, scope: &str, canonical_request: &str) -> String {
    let text = [ALGORITHM, time, scope, &hash(canonical_request.as_bytes())].join("\n");
    let key = scope.split('/').fold(format!("AWS4{secret}").into_bytes(), hmac);
    hex(&hmac(key, &text))
}

/// SHA-256 in hexadecimal digits.
pub fn hash(bytes: &[u8]) -> String {
    hex(&Sha256::digest(bytes))
}

/// Percent-encodes all except the unreserved characters of RFC 3986 and `kept`.
pub fn encode(text: &str, kept: &[u8]) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) || kept.contains(&byte) {
            true => encoded.push(byte.into()),
            false => encoded += &format!("%{byte:02X}"),
        }
    }
    encoded
}

pub fn hmac(key: Vec<u8>, text: &str) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(&key).expect("a key may have any length");
    mac.chain_update(text).finalize().into_bytes().to_vec()
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
