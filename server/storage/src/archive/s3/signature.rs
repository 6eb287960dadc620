//! AWS Signature Version 4 in the header `Authorization`, as S3's API reference describes it.

pub(crate) use base::acl::token::sigv4::encode;
use base::acl::token::sigv4::{ALGORITHM, hex, hmac};
use jiff::Timestamp;
use sha2::{Digest, Sha256};

use crate::http::Request;

/// No `Debug`, to keep the secrets out of logs.
#[derive(Clone)]
pub struct Keys {
    pub id: String,
    pub secret: String,
    pub token: Option<String>,
    pub expires: Option<Timestamp>,
}

/// Signs an S3 request. The body is not hashed over TLS.
pub(crate) fn sign<'a>(
    request: &Request<'a>,
    keys: &Keys,
    region: &str,
    now: Timestamp,
) -> Request<'a> {
    sign_for("s3", request, keys, region, now)
}

/// Path and query must be in their canonical form.
pub(crate) fn sign_for<'a>(
    service: &str,
    request: &Request<'a>,
    keys: &Keys,
    region: &str,
    now: Timestamp,
) -> Request<'a> {
    let Request { method, url, body, .. } = request;
    let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    let payload = match service == "s3" && url.is_secure && !body.is_empty() {
        true => "UNSIGNED-PAYLOAD".into(),
        false => hex(&Sha256::digest(body)),
    };
    let mut signed = request.clone().with("host", &url.host).with("x-amz-date", &time);
    signed.headers.insert("x-amz-content-sha256", payload.clone());
    signed.headers.extend(keys.token.clone().map(|token| ("x-amz-security-token", token)));

    let names = signed.headers.keys().copied().collect::<Vec<_>>().join(";");
    let lines: String =
        signed.headers.iter().flat_map(|(name, value)| [*name, ":", value, "\n"]).collect();
    let canonical = [*method, &url.path, &url.query, &lines, &names, &payload].join("\n");
    let scope = format!("{}/{region}/{service}/aws4_request", &time[..8]);
    let text = [ALGORITHM, &time, &scope, &hex(&Sha256::digest(canonical))].join("\n");
    let key = scope.split('/').fold(format!("AWS4{}", keys.secret).into_bytes(), hmac);
    let (id, signature) = (&keys.id, hex(&hmac(key, &text)));
    let proof = format!("Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}");
    signed.with("authorization", &format!("{ALGORITHM} {proof}"))
}

pub(crate) fn encode_query(mut pairs: Vec<(&str, String)>) -> String {
    pairs.sort();
    let pairs = pairs.iter().map(|(name, value)| format!("{name}={}", encode(value, b"")));
    pairs.collect::<Vec<_>>().join("&")
}
