//! The transit engine of Vault and OpenBao, with the variables of their own command-line tools.

use std::path::PathBuf;

use base64::prelude::{BASE64_STANDARD, Engine};
use runtime::secrets::read_bounded;
use serde_json::{Value, json};

use super::provider::{Provider, one_line};
use crate::http::{Client, Reply, Request, Url};

/// A token has about a hundred bytes.
const TOKEN_BYTES_MAX: usize = 16 << 10;

pub struct Vault {
    client: Client,
    /// The URL of the transit engine's mount.
    mount: Url,
    key: String,
    token: String,
}

impl Vault {
    /// `place` is `MOUNT/KEY`, optionally prefixed by a URL.
    pub fn new(place: &str) -> Result<Vault, String> {
        let (server, path) = if place.contains("://") {
            let url = Url::parse("its address", place)?;
            let path = url.path.trim_start_matches("/v1/").to_owned();
            (Url { path: String::new(), ..url }, path)
        } else {
            let address = variable("ADDR").ok_or("set VAULT_ADDR, or give vault:URL/MOUNT/KEY")?;
            (Url::parse("VAULT_ADDR", &address)?, place.to_owned())
        };
        let (mount, key) = path.trim_matches('/').rsplit_once('/').ok_or("it lacks MOUNT/KEY")?;
        if !server.is_secure && !server.is_loopback() {
            tracing::warn!("{} is reached without TLS: the network sees the keys", server.host);
        }
        let client =
            Client::new(variable("CACERT").as_deref(), server.is_secure).map_err(reword)?;
        let mount = server.join(&format!("v1/{}", mount.trim_end_matches("/keys")));
        Ok(Vault { client, mount, key: key.into(), token: read_token()? })
    }

    fn ask(&self, act: &str, question: &Value, field: &str) -> Result<String, String> {
        let body = question.to_string();
        let url = self.mount.join(&format!("{act}/{}", self.key));
        let mut request = Request { body: body.as_bytes(), ..Request::new("POST", url) };
        request.headers.insert("content-type", "application/json".into());
        request.headers.extend(variable("NAMESPACE").map(|name| ("x-vault-namespace", name)));
        // The token is optional: a Vault agent adds its own.
        request
            .headers
            .extend((!self.token.is_empty()).then(|| ("x-vault-token", self.token.clone())));
        let reply = self.client.ask_service(|| Ok(request.clone())).map_err(reword)?;
        read_reply(&reply, field, !self.token.is_empty())
    }
}

impl Provider for Vault {
    fn wrap(&self, secret: &[u8]) -> Result<(Vec<u8>, Option<String>), String> {
        let question = json!({ "plaintext": BASE64_STANDARD.encode(secret) });
        self.ask("encrypt", &question, "ciphertext").map(|text| (text.into_bytes(), None))
    }

    fn unwrap(&self, wrapped: &[u8]) -> Result<Vec<u8>, String> {
        let question = json!({ "ciphertext": String::from_utf8_lossy(wrapped) });
        let answer = self.ask("decrypt", &question, "plaintext")?;
        BASE64_STANDARD.decode(answer).map_err(|_| "its reply is not Base64".into())
    }
}

/// A field of the reply's data, or the reason of the refusal.
pub fn read_reply(reply: &Reply, field: &str, has_token: bool) -> Result<String, String> {
    let document: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
    let said = one_line(document["errors"][0].as_str().unwrap_or("an unexpected reply"));
    let remedy = match reply.status {
        403 if !has_token => ". Set VAULT_TOKEN or VAULT_TOKEN_FILE",
        403 => ". The key must exist, and a valid token needs `update` on its paths",
        _ => "",
    };
    let answer = document["data"][field].as_str().filter(|_| reply.status == 200);
    answer.map(String::from).ok_or_else(|| format!("{said} (HTTP {}){remedy}", reply.status))
}

fn variable(name: &str) -> Option<String> {
    let of = |product| std::env::var(format!("{product}_{name}")).ok();
    ["BAO", "VAULT"].into_iter().filter_map(of).find(|value| !value.trim().is_empty())
}

/// Empty if no token is configured.
fn read_token() -> Result<String, String> {
    if let Some(token) = variable("TOKEN") {
        return Ok(token.trim().into());
    }
    let usual = || Some(std::env::home_dir()?.join(".vault-token")).filter(|path| path.exists());
    let Some(path) = variable("TOKEN_FILE").map(PathBuf::from).or_else(usual) else {
        return Ok(String::new());
    };
    let bytes = read_bounded(&path, TOKEN_BYTES_MAX);
    let bytes = bytes.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    Ok(String::from_utf8_lossy(&bytes).trim().into())
}

fn reword(error: String) -> String {
    error.replace("give --archive-ca-file", "set VAULT_CACERT")
}
