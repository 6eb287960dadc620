//! AWS KMS Encrypt and Decrypt over its JSON API, with the same credential sources as S3.

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::provider::{Provider, one_line};
use crate::archive::s3::credentials::Credentials;
use crate::archive::s3::environment::Environment;
use crate::archive::s3::signature::sign_for;
use crate::http::{Client, Reply, Request, Url};

pub(super) struct Kms {
    client: Client,
    credentials: Credentials,
    endpoint: Url,
    region: String,
    key: String,
}

impl Kms {
    pub(super) fn new(key: &str, instance_metadata: &str) -> Result<Kms, String> {
        let environment = Environment::read()?;
        let arn_region = key.strip_prefix("arn:").and_then(|rest| rest.split(':').nth(2));
        let variables = ["AWS_REGION", "AWS_DEFAULT_REGION"];
        let region = environment.choose(arn_region.unwrap_or_default(), &variables, "region");
        let is_word = |it: &&str| it.chars().all(|it| it.is_ascii_alphanumeric() || it == '-');
        let region = region.filter(is_word).ok_or("set AWS_REGION, or give the key's ARN")?;
        let default_endpoint = environment.aws_endpoint("kms", region);
        let endpoint = environment.endpoint("", "kms").unwrap_or(&default_endpoint);
        let endpoint = Url::parse("AWS_ENDPOINT_URL_KMS", endpoint)?;
        if !endpoint.is_secure && !endpoint.is_loopback() {
            tracing::warn!(
                "{} is reached without TLS: the network sees the keys. Use an https:// address",
                endpoint.host
            );
        }
        let ca_file = environment.choose("", &["AWS_CA_BUNDLE"], "ca_bundle");
        let client = Client::new(ca_file, endpoint.is_secure).map_err(reword)?;
        let credentials = Credentials::new(region, instance_metadata.into());
        Ok(Kms { client, credentials, endpoint, region: region.into(), key: key.into() })
    }

    /// The key is named for Decrypt too, so that stored data cannot select another key. Returns the
    /// field's bytes, and the key's ARN.
    fn call(
        &self,
        action: &str,
        (input_field, bytes): (&str, &[u8]),
        field: &str,
    ) -> Result<(Vec<u8>, Option<String>), String> {
        let body = json!({
            "KeyId": self.key,
            "EncryptionContext": { "quoring": "data key" },
            input_field: BASE64_STANDARD.encode(bytes),
        });
        let body = body.to_string();
        let request =
            Request { body: body.as_bytes(), ..Request::new("POST", self.endpoint.clone()) }
                .with("content-type", "application/x-amz-json-1.1")
                .with("x-amz-target", &format!("TrentService.{action}"));
        let signed = || {
            let keys = self.credentials.current(&self.client)?;
            Ok(sign_for("kms", &request, &keys, &self.region, Timestamp::now()))
        };
        let reply = self.client.ask_service(signed).map_err(reword)?;
        read_reply(&reply, field, &self.key)
    }
}

impl Provider for Kms {
    fn wrap(&self, secret: &[u8]) -> Result<(Vec<u8>, Option<String>), String> {
        self.call("Encrypt", ("Plaintext", secret), "CiphertextBlob")
    }

    fn unwrap(&self, wrapped: &[u8]) -> Result<Vec<u8>, String> {
        self.call("Decrypt", ("CiphertextBlob", wrapped), "Plaintext").map(|(secret, _)| secret)
    }
}

/// The field's bytes, and the ARN of the key if it was asked for by another name.
pub fn read_reply(
    reply: &Reply,
    field: &str,
    key: &str,
) -> Result<(Vec<u8>, Option<String>), String> {
    let document: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
    let answer = document[field].as_str().filter(|_| reply.status == 200);
    // The message of an error may repeat a token or a signature.
    let code = document["__type"].as_str().and_then(|name| name.rsplit('#').next());
    let code = one_line(code.unwrap_or("an unexpected reply"));
    let remedy = match code.as_str() {
        "AccessDeniedException" => ": allow kms:Encrypt and kms:Decrypt",
        "InvalidSignatureException" => ": check the credentials and this machine's clock",
        "UnrecognizedClientException" => ": check the credentials",
        "IncorrectKeyException" | "InvalidCiphertextException" => ": it is a wrong key",
        _ => "",
    };
    let answer = answer.and_then(|text| BASE64_STANDARD.decode(text).ok());
    // An alias may be given to another key later.
    let arn = document["KeyId"].as_str().filter(|arn| *arn != key).map(one_line);
    answer
        .map(|bytes| (bytes, arn))
        .ok_or_else(|| format!("{code} (HTTP {}){remedy}", reply.status))
}

fn reword(error: String) -> String {
    let error = error.replace("give --archive-ca-file", "set AWS_CA_BUNDLE");
    error.replace("archive-instance-metadata", "encryption-instance-metadata")
}
