//! Fuzzes tokens, key sets and the issuers file. An intact token is accepted exactly while valid. A
//! corrupt one is never accepted as a different token, and no error reveals a signature.

use base::acl::token::iam;
use base::acl::token::issuers::Issuers;
use base::acl::token::jwks::KeySet;
use base::acl::token::jwt::Jwt;
use engine::rng::Rng;
use harness::issuer::{IAM, IAM_SIGNED_MS, IAM_TOKEN, ISSUER, SigningKey, claims};
use serde_json::{Value, json};

const ODD_BYTES: &[u8] = b"%&=?/.\"'\\{}[]:,-+0Aaz \n\0\xff\xc3";
const EXPIRES_MS: i64 = 1_800_000_000_000;

pub fn case(seed: u64) {
    let rng = &mut Rng::new(seed);
    jwt_case(rng);
    key_case(rng);
    iam_case(rng);
    let file = damaged(rng, [ISSUER, IAM].concat().as_bytes());
    if let Err(error) = Issuers::parse(&String::from_utf8_lossy(&file)) {
        assert!(!error.contains("example+key"), "{error}");
    }
}

fn jwt_case(rng: &mut Rng) {
    let (key, issuers) = (SigningKey::new(rng.below(256) as u8), Issuers::parse(ISSUER));
    let issuer = &issuers.expect("it is whole").jwt["idp"];
    let keys = KeySet::parse(key.key_set().as_bytes()).expect("it is whole");
    let now_ms = EXPIRES_MS - 3 + rng.below(5) as i64;
    let verify = |token: &[u8]| Jwt::parse(token)?.verify(issuer, &keys, now_ms);
    let token = key.token_until("app", EXPIRES_MS);
    assert_eq!(verify(token.as_bytes()).is_ok(), now_ms < EXPIRES_MS);

    let changed = damaged(rng, token.as_bytes());
    match verify(&changed) {
        Ok(_) => assert_eq!(changed.trim_ascii(), token.as_bytes()),
        Err(rejection) => assert!(!rejection.detail.contains(&token[token.len() - 20..])),
    }

    // Unusual contents with a genuine signature.
    let (mut header, mut odd_claims) = (key.header(), claims("app", EXPIRES_MS));
    let name = *pick(rng, &["iss", "aud", "sub", "exp", "nbf", "iat", "alg", "kid", "crit"]);
    let value = odd_value(rng);
    header[name] = value.clone();
    odd_claims[name] = value.clone();
    if verify(key.sign(&header.to_string(), odd_claims.to_string().as_bytes()).as_bytes()).is_ok() {
        let is_harmless = match name {
            "sub" => value.is_string(),
            "aud" => value == json!([1, "quoring"]),
            "exp" => value.as_f64().is_some_and(|it| it > 1e9),
            "nbf" | "iat" => value.as_f64().is_some_and(|it| it < 1e9),
            "kid" => !value.is_string(),
            _ => false,
        };
        assert!(is_harmless, "{name}: {value}");
    }
    let odd_claims = damaged(rng, odd_claims.to_string().as_bytes());
    let _ = verify(key.sign(&key.header().to_string(), &odd_claims).as_bytes());
}

/// No random key may verify a random signature.
fn key_case(rng: &mut Rng) {
    let mut digits = |lengths: &[usize]| -> String {
        let count = *pick(rng, lengths);
        (0..count)
            .map(|at| if at + 1 < count { *pick(rng, &['_', 'w', '9', 'c']) } else { 'w' })
            .collect()
    };
    let n = digits(&[0, 342, 343, 1400]);
    let x = digits(&[0, 43, 64]);
    let y = digits(&[1, 43, 64]);
    let signature = digits(&[0, 86, 128, 342]);
    let mut jwk = json!({"n": n, "e": "AQAB", "x": x, "y": y});
    jwk["kty"] = (*pick(rng, &["RSA", "EC", "OKP", "oct"])).into();
    jwk["crv"] = (*pick(rng, &["P-256", "P-384", "Ed25519", "P-521"])).into();
    jwk[*pick(rng, &["alg", "use", "kid", "e", "k", "x5c"])] = odd_value(rng);
    let intact = json!({"keys": [jwk]}).to_string().into_bytes();
    for bytes in [damaged(rng, &intact), intact] {
        let keys = KeySet::parse(&bytes).unwrap_or_default();
        if let Some(key) = keys.find(None) {
            assert!(!format!("{:?}", key.algorithm).starts_with("HS"));
            assert!(!key.has_signed("a.b", &signature));
        }
    }
}

fn iam_case(rng: &mut Rng) {
    let settings = Issuers::parse(IAM).expect("it is whole").iam.expect("it has one");
    let age_ms = *pick(rng, &[-300_001, -300_000, 0, 899_999, 900_000]);
    let verify = |token: &[u8]| iam::verify(&settings, b"app", token, IAM_SIGNED_MS + age_ms);
    let (host, query) = IAM_TOKEN.split_once('?').expect("it has a query");
    let mut pairs: Vec<&str> = query.split('&').collect();
    let count = pairs.len() as u64;
    pairs.swap(rng.below(count) as usize, rng.below(count) as usize);
    let token = format!("{host}?{}", pairs.join("&"));
    assert_eq!(verify(token.as_bytes()).is_ok(), (-300_000..900_000).contains(&age_ms));

    let changed = damaged(rng, token.as_bytes());
    // The same request may be written in several ways.
    let normalize = |token: &[u8]| {
        let text = String::from_utf8_lossy(token.trim_ascii()).to_lowercase();
        text.replace("%2f", "/").replace("/?", "?")
    };
    match verify(&changed) {
        Ok(_) => assert_eq!(normalize(&changed), normalize(token.as_bytes())),
        Err(rejection) => assert!(!rejection.detail.contains(&IAM_TOKEN[IAM_TOKEN.len() - 64..])),
    }
}

fn odd_value(rng: &mut Rng) -> Value {
    let texts = ["", "none", "HS256", "PS256", "sig", "é"].map(Value::from);
    let numbers = [json!(0), json!(-1e300), json!(1e300), json!(u64::MAX), json!(i64::MIN)];
    let others = [Value::Null, json!(true), json!([]), json!([1, "quoring"]), json!({"a": {}})];
    pick(rng, &[&texts[..], &numbers, &others].concat()).clone()
}

fn damaged(rng: &mut Rng, intact: &[u8]) -> Vec<u8> {
    let mut bytes = intact.to_vec();
    for _ in 0..=rng.below(2) {
        let at = rng.below(bytes.len() as u64) as usize;
        match rng.below(6) {
            0 => bytes[at] ^= 1 << rng.below(8),
            1 => bytes[at] = *pick(rng, ODD_BYTES),
            2 => bytes.insert(at, *pick(rng, ODD_BYTES)),
            3 if at > 0 => drop(bytes.remove(at)),
            4 => bytes.truncate(at + 1),
            _ => drop(bytes.splice(at..at, vec![*pick(rng, ODD_BYTES); rng.below(300) as usize])),
        }
    }
    bytes
}

fn pick<'a, T>(rng: &mut Rng, all: &'a [T]) -> &'a T {
    &all[rng.below(all.len() as u64) as usize]
}
