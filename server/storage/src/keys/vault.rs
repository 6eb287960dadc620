//! The transit engine of Vault and OpenBao, with the variables of their own command-line tools.

use std::path::PathBuf;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use runtime::secrets::read_bounded;
use runtime::tls::https;
use serde_json::{Value, json};

use super::provider::{Provider, one_line};
use crate::http::{Client, Reply, Request, Url};

/// A token has about a hundred bytes.
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// The longest interval between token renewals. A token file may get a shorter-lived token.
const RENEWAL_PAUSE_MAX: Duration = Duration::from_secs(600);

pub(super) struct Vault {
    client: Client,
    server: Url,
    mount: String,
    key: String,
    token: String,
}

impl Vault {
    /// `location` is `MOUNT/KEY`, optionally prefixed by a URL.
    pub(super) fn new(location: &str) -> Result<Vault, String> {
        let (server, path) = if location.contains("://") {
            let url = Url::parse("its address", location)?;
            let path = url.path.trim_start_matches("/v1/").to_owned();
            (Url { path: String::new(), ..url }, path)
        } else {
            let address = variable("ADDR").ok_or("set VAULT_ADDR, or give vault:URL/MOUNT/KEY")?;
            (Url::parse("VAULT_ADDR", &address)?, location.to_owned())
        };
        let (mount, key) = path.trim_matches('/').rsplit_once('/').ok_or("it lacks MOUNT/KEY")?;
        if !server.is_secure && !server.is_loopback() {
            tracing::warn!(
                "{} is reached without TLS: the network sees the keys. Use an https:// address",
                server.host
            );
        }
        let ca_path = variable("CACERT").or_else(|| variable("CAPATH"));
        let mut tls =
            https::config(ca_path.as_deref(), server.is_secure).map_err(|it| reword(it.0))?;
        tls.server_name = variable("TLS_SERVER_NAME");
        if let Some(cert) = variable("CLIENT_CERT") {
            let key = variable("CLIENT_KEY").ok_or("VAULT_CLIENT_CERT needs VAULT_CLIENT_KEY")?;
            tls.set_identity(&cert, &key).map_err(|error| error.0)?;
        }
        let mut client = Client::with_tls(tls);
        // A standby may name the active node.
        client.follows_redirect = true;
        let mount = mount.trim_end_matches("/keys").into();
        Ok(Vault { client, server, mount, key: key.into(), token: read_token()? })
    }

    fn call_transit(&self, action: &str, payload: &Value, field: &str) -> Result<String, String> {
        let path = format!("{}/{action}/{}", self.mount, self.key);
        read_reply(&self.send("POST", &path, &payload.to_string())?, field, !self.token.is_empty())
    }

    /// Returns the time until the next renewal, and a warning if the token is bound to end.
    fn renew_token(&self) -> Result<(Duration, Option<&'static str>), String> {
        const ENDS: &str = "it has a limited life. Use a periodic token, or Vault Agent";
        if self.token.is_empty() {
            return Ok((RENEWAL_PAUSE_MAX, None));
        }
        let call = |method, action: &str, body| {
            let reply = self.send(method, &format!("auth/token/{action}"), body)?;
            let document = serde_json::from_slice::<Value>(&reply.body).ok();
            document.filter(|_| reply.status == 200).ok_or_else(|| {
                let status = reply.status;
                format!(
                    "{action} fails (HTTP {status}). It must be valid and have the default policy"
                )
            })
        };
        let token = &call("GET", "lookup-self", "")?["data"];
        let number = |field: &str| token[field].as_u64().unwrap_or(0);
        // Each further request would spend one of its uses.
        if number("num_uses") > 0 {
            return Ok((Duration::MAX, Some(ENDS)));
        }
        let mut pause = RENEWAL_PAUSE_MAX;
        if token["renewable"] == true {
            let life_s = call("POST", "renew-self", "{}")?["auth"]["lease_duration"].as_u64();
            pause = pause.min(Duration::from_secs(life_s.unwrap_or(0).max(1)) / 3);
        }
        let is_periodic = number("period") > 0 && number("explicit_max_ttl") == 0;
        // An agent replaces the token in a file before its end.
        let will_expire = number("ttl") > 0 && !is_periodic && variable("TOKEN").is_some();
        Ok((pause, will_expire.then_some(ENDS)))
    }

    fn send(&self, method: &'static str, path: &str, body: &str) -> Result<Reply, String> {
        let url = self.server.join(&format!("v1/{path}"));
        let mut request = Request { body: body.as_bytes(), ..Request::new(method, url) };
        request.headers.insert("x-vault-request", "true".into());
        request.headers.insert("content-type", "application/json".into());
        request.headers.extend(variable("NAMESPACE").map(|name| ("x-vault-namespace", name)));
        // The token is optional: a Vault agent adds its own.
        request
            .headers
            .extend((!self.token.is_empty()).then(|| ("x-vault-token", self.token.clone())));
        self.client.ask_service(|| Ok(request.clone())).map_err(reword)
    }
}

impl Provider for Vault {
    fn wrap(&self, secret: &[u8]) -> Result<(Vec<u8>, Option<String>), String> {
        let payload = json!({ "plaintext": BASE64_STANDARD.encode(secret) });
        let text = self.call_transit("encrypt", &payload, "ciphertext")?;
        // The form is `vault:v1:…`.
        let version = text.split(':').nth(1).map(one_line);
        Ok((text.into_bytes(), version))
    }

    /// A trial encryption shows the newest version, without the right to read the key.
    fn is_current(&self, _: &[u8], by: &str) -> bool {
        let newest = self.wrap(b"version").ok().and_then(|(_, version)| version);
        newest.is_none_or(|version| by.ends_with(&format!("({version})")))
    }

    fn unwrap(&self, wrapped: &[u8]) -> Result<Vec<u8>, String> {
        let payload = json!({ "ciphertext": String::from_utf8_lossy(wrapped) });
        let answer = self.call_transit("decrypt", &payload, "plaintext")?;
        BASE64_STANDARD.decode(answer).map_err(|_| "its reply is not Base64".into())
    }
}

/// Renews the token after each third of its life, since use does not extend it. Never returns.
pub(crate) fn keep_token_alive(location: &str) {
    let (mut last_warning, mut failures) = (None, 0);
    loop {
        let outcome = Vault::new(location).and_then(|vault| vault.renew_token());
        failures = if outcome.is_ok() { 0 } else { failures + 1 };
        let (pause, warning) = match outcome {
            Ok((pause, warning)) => (pause, warning.map(String::from)),
            Err(error) => (RENEWAL_PAUSE_MAX.min(Duration::from_secs(failures)), Some(error)),
        };
        if let Some(why) = warning.as_ref().filter(|_| warning != last_warning) {
            tracing::warn!("the Vault token may expire, which would prevent a restart: {why}");
        }
        last_warning = warning;
        std::thread::sleep(pause);
    }
}

/// A field of the reply's data, or the reason of the refusal.
pub fn read_reply(reply: &Reply, field: &str, has_token: bool) -> Result<String, String> {
    let document: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
    let message = one_line(document["errors"][0].as_str().unwrap_or("an unexpected reply"));
    let remedy = match reply.status {
        403 if !has_token => ". Set VAULT_TOKEN or VAULT_TOKEN_FILE",
        403 => ". The key must exist, and a valid token needs `update` on its paths",
        _ => "",
    };
    let answer = document["data"][field].as_str().filter(|_| reply.status == 200);
    answer.map(String::from).ok_or_else(|| format!("{message} (HTTP {}){remedy}", reply.status))
}

fn variable(name: &str) -> Option<String> {
    let read_var = |product| std::env::var(format!("{product}_{name}")).ok();
    ["BAO", "VAULT"].into_iter().filter_map(read_var).find(|value| !value.trim().is_empty())
}

/// Empty if no token is configured.
fn read_token() -> Result<String, String> {
    if let Some(token) = variable("TOKEN") {
        return Ok(token.trim().into());
    }
    let default_path =
        || Some(std::env::home_dir()?.join(".vault-token")).filter(|path| path.exists());
    let Some(path) = variable("TOKEN_FILE").map(PathBuf::from).or_else(default_path) else {
        return Ok(String::new());
    };
    let bytes = read_bounded(&path, TOKEN_BYTES_MAX);
    let bytes = bytes.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    Ok(String::from_utf8_lossy(&bytes).trim().into())
}

fn reword(error: String) -> String {
    error.replace("give --archive-ca-file", "set VAULT_CACERT")
}
