//! An issuer's public keys, from a JSON Web Key Set (RFC 7517).
//!
//! Invariant: each key has one algorithm, and none is symmetric.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::Value;

use crate::limits::ISSUER_KEYS_MAX;

/// 2,048 bits. The library refuses shorter keys too, but without a reason.
const RSA_MODULUS_BYTES_MIN: usize = 256;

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
        let document: Value =
            serde_json::from_str(&crate::text::decode_lossy(bytes)).unwrap_or_default();
        let Some(keys) = document["keys"].as_array() else {
            return Err(r#"it is no JSON Web Key Set of the form {"keys": […]}"#.into());
        };
        if keys.len() > ISSUER_KEYS_MAX {
            return Err(format!("it has {} keys, more than {ISSUER_KEYS_MAX}", keys.len()));
        }
        Ok(KeySet(keys.iter().filter_map(Key::from_jwk).collect()))
    }

    /// The key of a token's `kid`. A token without one can only mean the only key.
    pub fn find(&self, id: Option<&str>) -> Option<&Key> {
        self.candidates(id).next()
    }

    /// All keys of that `kid`, which RFC 7517 does not require to be unique.
    pub fn candidates(&self, id: Option<&str>) -> impl Iterator<Item = &Key> {
        self.0.iter().filter(move |key| match id.zip(key.id.as_deref()) {
            Some((wanted, key_id)) => wanted == key_id,
            None => self.0.len() == 1,
        })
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
    fn from_jwk(jwk: &Value) -> Option<Key> {
        use Algorithm::{ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
        let text = |name: &str| jwk[name].as_str();
        let part = |name: &str| text(name).map(|it| it.trim_end_matches('='));
        // Some issuers write a sign byte before an integer (RFC 7518, 6.3.1.1).
        let integer = |name: &str| -> Option<Vec<u8>> {
            let bytes = BASE64_URL_SAFE_NO_PAD.decode(part(name)?).ok()?;
            Some(bytes.into_iter().skip_while(|byte| *byte == 0).collect())
        };
        let point = || DecodingKey::from_ec_components(part("x")?, part("y")?).ok();
        let (algorithms, public): (&[Algorithm], _) = match (text("kty")?, text("crv")) {
            ("RSA", _) => {
                let modulus = integer("n").filter(|it| it.len() >= RSA_MODULUS_BYTES_MIN)?;
                let public = DecodingKey::from_rsa_raw_components(&modulus, &integer("e")?);
                (&[RS256, RS384, RS512, PS256, PS384, PS512], public)
            }
            ("EC", Some("P-256")) => (&[ES256], point()?),
            ("EC", Some("P-384")) => (&[ES384], point()?),
            ("OKP", Some("Ed25519")) => {
                (&[EdDSA], DecodingKey::from_ed_components(part("x")?).ok()?)
            }
            _ => return None,
        };
        let algorithm = text("alg").map_or(Some(algorithms[0]), |name| name.parse().ok())?;
        let is_usable = algorithms.contains(&algorithm)
            && text("use").is_none_or(|it| matches!(it, "sig" | "jwt-svid"));
        is_usable.then(|| Key { id: text("kid").map(String::from), algorithm, public })
    }
}
