//! An issuer's public keys, from a JSON Web Key Set (RFC 7517).
//!
//! Invariant: each key has one algorithm, and none is symmetric.

use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::Value;

use crate::limits::ISSUER_KEYS_MAX;

/// 2,048 bits in base64. The library refuses shorter keys too, but without a reason.
const RSA_MODULUS_CHARS_MIN: usize = 342;

#[derive(Default)]
pub struct KeySet(Vec<Key>);

pub struct Key {
    pub id: Option<String>,
    pub algorithm: Algorithm,
    public: DecodingKey,
}

impl KeySet {
    /// Keys of other kinds and for other uses are left out, as the RFC asks.
    pub fn parse(bytes: &[u8]) -> Result<KeySet, String> {
        let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
        let document: Value = serde_json::from_slice(bytes).unwrap_or_default();
        let Some(keys) = document["keys"].as_array() else {
            return Err(r#"it is no JSON Web Key Set of the form {"keys": […]}"#.into());
        };
        if keys.len() > ISSUER_KEYS_MAX {
            return Err(format!("it has {} keys, more than {ISSUER_KEYS_MAX}", keys.len()));
        }
        Ok(KeySet(keys.iter().filter_map(Key::of).collect()))
    }

    /// The key of a token's `kid`. A token without one can only mean the only key.
    pub fn find(&self, id: Option<&str>) -> Option<&Key> {
        match (id, &self.0[..]) {
            (None, [only]) | (_, [only @ Key { id: None, .. }]) => Some(only),
            (None, _) => None,
            (_, keys) => keys.iter().find(|key| key.id.as_deref() == id),
        }
    }

    pub fn ids(&self) -> Vec<&str> {
        self.0.iter().map(|key| key.id.as_deref().unwrap_or_default()).collect()
    }
}

impl Key {
    /// `signature` is in base64, as in the token.
    pub fn has_signed(&self, message: &str, signature: &str) -> bool {
        jsonwebtoken::crypto::verify(signature, message.as_bytes(), &self.public, self.algorithm)
            .unwrap_or(false)
    }

    /// A key without `alg`, as Entra ID publishes, gets its type's usual algorithm.
    fn of(jwk: &Value) -> Option<Key> {
        use Algorithm::{ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
        let text = |name: &str| jwk[name].as_str();
        let part = |name: &str| text(name).map(|it| it.trim_end_matches('='));
        let point = || DecodingKey::from_ec_components(part("x")?, part("y")?).ok();
        let (possible, public): (&[Algorithm], _) = match (text("kty")?, text("crv")) {
            ("RSA", _) => {
                let modulus = part("n").filter(|it| it.len() >= RSA_MODULUS_CHARS_MIN)?;
                let public = DecodingKey::from_rsa_components(modulus, part("e")?).ok()?;
                (&[RS256, RS384, RS512, PS256, PS384, PS512], public)
            }
            ("EC", Some("P-256")) => (&[ES256], point()?),
            ("EC", Some("P-384")) => (&[ES384], point()?),
            ("OKP", Some("Ed25519")) => {
                (&[EdDSA], DecodingKey::from_ed_components(part("x")?).ok()?)
            }
            _ => return None,
        };
        let algorithm = text("alg").map_or(Some(possible[0]), |name| name.parse().ok())?;
        let is_usable = possible.contains(&algorithm) && text("use").is_none_or(|it| it == "sig");
        is_usable.then(|| Key { id: text("kid").map(String::from), algorithm, public })
    }
}
