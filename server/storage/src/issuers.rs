//! The threads that keep token issuers' keys current: one reads the issuers' file, and one for each
//! issuer fetches its keys. An unreachable issuer blocks nothing else.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::acl::token::issuers::{Issuer, Issuers};
use base::acl::token::jwks::KeySet;
use base::limits::ISSUER_DOCUMENT_BYTES_MAX;
use base::machine::keyring::{KeyCache, Keyring, Trust};
use serde_json::Value;

use crate::http::{Client, Request, Url};

/// Poll interval for files.
const FILE_PERIOD: Duration = Duration::from_secs(1);

/// Bounds of the exponential backoff after a failed fetch.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Bounds on issuer-supplied text: each rejected login repeats a fetch error in the audit log.
const URL_BYTES_MAX: usize = 2_000;
const SHOWN_CHARS_MAX: usize = 200;

const NO_KEYS: &str = "an issuer has no usable key: RSA from 2,048 bits, P-256, P-384 or Ed25519";

/// Loads the issuers file and watches it. Does not wait for any issuer.
pub fn start(path: &Path) -> Result<Arc<Keyring>, String> {
    let (path, keyring) = (path.to_owned(), Arc::new(Keyring::default()));
    let mut last_seen = read_file(&path);
    load(&path, &last_seen.clone()?, &keyring)?;
    let shared = Arc::clone(&keyring);
    spawn(move || {
        while Arc::strong_count(&shared) > 1 {
            std::thread::sleep(FILE_PERIOD);
            let current = read_file(&path);
            if current == last_seen {
                continue;
            }
            match current.clone().and_then(|bytes| load(&path, &bytes, &shared)) {
                Ok(()) => tracing::info!("token issuers reloaded"),
                Err(why) => {
                    tracing::warn!("cannot reload token issuers; keeping the previous ones: {why}")
                }
            }
            last_seen = current;
        }
    })?;
    Ok(keyring)
}

fn load(path: &Path, bytes: &[u8], keyring: &Keyring) -> Result<(), String> {
    let file = path.display();
    let text = base::text::decode(bytes).map_err(|why| format!("{file}: {why}"))?;
    let Issuers { jwt, iam } = Issuers::parse(&text).map_err(|why| format!("{file}: {why}"))?;
    if iam.is_some() && path.metadata().is_ok_and(|it| it.permissions().mode() & 0o007 != 0) {
        tracing::warn!("{file} has secrets and is world-readable: chmod o= {file}");
    }
    let (before, mut trust) = (keyring.trust(), Trust { iam, ..Trust::default() });
    let folder = path.parent().unwrap_or(path);
    for (name, issuer) in jwt {
        let cache = match before.jwt.get(&name) {
            Some(cache) if cache.issuer == issuer => Arc::clone(cache),
            earlier => start_refresher(&name, issuer, folder, earlier.map(Arc::as_ref))
                .map_err(|why| format!("{file}: [jwt.{name}]: {why}"))?,
        };
        trust.jwt.insert(name, cache);
    }
    keyring.replace(trust);
    Ok(())
}

/// Starts an issuer's thread, which exits once it holds the last reference to the cache.
fn start_refresher(
    name: &str,
    issuer: Issuer,
    folder: &Path,
    earlier: Option<&KeyCache>,
) -> Result<Arc<KeyCache>, String> {
    let source = Source::of(&issuer, folder)?;
    let (keys, period) = match source {
        Source::File(_) => (Arc::new(source.fetch()?), FILE_PERIOD),
        Source::Remote(_) => {
            // Keep the keys across a change of audience or leeway: the issuer may be unreachable.
            let location =
                |it: &Issuer| (it.issuer.clone(), it.keys_url.clone(), it.keys_file.clone());
            let kept =
                earlier.filter(|it| location(&it.issuer) == location(&issuer)).map(KeyCache::keys);
            (kept.unwrap_or_default(), Duration::from_secs(issuer.refresh_s.into()))
        }
    };
    let cache = Arc::new(KeyCache::new(issuer, keys));
    let (name, shared) = (name.to_owned(), Arc::clone(&cache));
    spawn(move || {
        let (mut retry, mut is_first) = (RETRY_MIN, true);
        while Arc::strong_count(&shared) > 1 {
            let result = source.fetch();
            let before = shared.keys();
            let failure = shared.failure();
            let pause = if result.is_ok() { period } else { retry.min(period) };
            retry = if result.is_ok() { RETRY_MIN } else { RETRY_MAX.min(retry * 2) };
            shared.end_fetch(result);
            let has_changed = shared.failure() != failure || shared.keys().ids() != before.ids();
            if std::mem::take(&mut is_first) || has_changed {
                log_keys(&name, &shared);
            }
            shared.begin_fetch_after(pause);
        }
    })?;
    Ok(cache)
}

fn log_keys(issuer: &str, cache: &KeyCache) {
    let keys = cache.keys();
    match (cache.failure(), keys.ids()) {
        (Some(why), kids) => {
            tracing::warn!(
                issuer,
                kept = kids.len(),
                "cannot fetch the signing keys of a token issuer: {why}"
            );
        }
        (None, kids) if kids.is_empty() => tracing::warn!(issuer, "{NO_KEYS}"),
        (None, kids) => tracing::info!(issuer, ?kids, "fetched the signing keys of a token issuer"),
    }
}

enum Source {
    File(PathBuf),
    Remote(Box<Remote>),
}

struct Remote {
    url: Url,
    /// The expected issuer, if `url` is an OpenID Connect discovery endpoint.
    expected_issuer: Option<String>,
    ca_file: Option<String>,
    bearer_file: Option<PathBuf>,
}

impl Source {
    /// Relative paths begin in the folder of the issuers' file.
    fn of(issuer: &Issuer, folder: &Path) -> Result<Source, String> {
        let path = |name: &Option<String>| name.as_ref().map(|name| folder.join(name));
        if let Some(path) = path(&issuer.keys_file) {
            return Ok(Source::File(path));
        }
        let url = match &issuer.keys_url {
            Some(url) => secure_url("keys-url", url)?,
            None => secure_url("without keys-url and keys-file, issuer", &issuer.issuer)?
                .join(".well-known/openid-configuration"),
        };
        let remote = Remote {
            url,
            expected_issuer: issuer.keys_url.is_none().then(|| issuer.issuer.clone()),
            ca_file: path(&issuer.ca_file).map(|path| path.display().to_string()),
            bearer_file: path(&issuer.bearer_file),
        };
        // Detect wrong file names at startup.
        remote.client().map_err(rename_ca_flag)?;
        remote.bearer()?;
        Ok(Source::Remote(Box::new(remote)))
    }

    fn fetch(&self) -> Result<KeySet, String> {
        let (location, bytes) = match self {
            Source::File(path) => (path.display().to_string(), read_file(path)?),
            Source::Remote(remote) => remote.fetch().map_err(rename_ca_flag)?,
        };
        KeySet::parse(&bytes).map_err(|why| format!("{location}: {why}"))
    }
}

impl Remote {
    /// The address of the key set, and its bytes.
    fn fetch(&self) -> Result<(String, Vec<u8>), String> {
        let client = self.client()?;
        let first = self.get(&client, &self.url)?;
        let Some(issuer) = &self.expected_issuer else { return Ok((self.url.to_string(), first)) };
        let url = keys_url_in(&first, issuer, &self.url)?;
        Ok((url.to_string(), self.get(&client, &url)?))
    }

    /// The bearer token goes only to the host that the operator has named.
    fn get(&self, client: &Client, url: &Url) -> Result<Vec<u8>, String> {
        let mut request = Request::new("GET", url.clone());
        if let Some(bearer) = self.bearer()?.filter(|_| url.host == self.url.host) {
            request = request.with("authorization", &format!("Bearer {bearer}"));
        }
        let reply = client.ask(&request).map_err(|why| format!("{url}: {why}"))?;
        check_size(reply.body).map_err(|why| format!("{url}: {why}"))
    }

    /// Made for each fetch, since the CA file may be replaced.
    fn client(&self) -> Result<Client, String> {
        Client::new(self.ca_file.as_deref(), self.url.is_secure)
    }

    /// Read for each request: Kubernetes replaces the file.
    fn bearer(&self) -> Result<Option<String>, String> {
        let bytes = self.bearer_file.as_deref().map(read_file).transpose()?;
        Ok(bytes.map(|bytes| String::from_utf8_lossy(bytes.trim_ascii()).into()))
    }
}

/// The address of the key set in a discovery document that was fetched from `discovery_url`.
pub fn keys_url_in(document: &[u8], issuer: &str, discovery_url: &Url) -> Result<Url, String> {
    let document: Value = serde_json::from_slice(document).unwrap_or_default();
    if document["issuer"] != issuer {
        let named = document["issuer"].to_string().replace(|it| !matches!(it, ' '..='~'), "?");
        return Err(format!("{discovery_url} has the issuer {named:.SHOWN_CHARS_MAX$}"));
    }
    let text = document["jwks_uri"].as_str().unwrap_or_default();
    if text.len() > URL_BYTES_MAX {
        return Err(format!("{discovery_url} names a jwks_uri of more than {URL_BYTES_MAX} bytes"));
    }
    match secure_url("jwks_uri", text)? {
        url if discovery_url.is_secure && !url.is_secure => {
            Err(format!("{discovery_url} names a jwks_uri without https"))
        }
        url => Ok(url),
    }
}

/// Requires HTTPS except on loopback: altering keys in transit would allow any login.
fn secure_url(what: &str, text: &str) -> Result<Url, String> {
    let url = Url::parse(what, text)?;
    match url.is_secure || url.is_loopback() {
        true => Ok(url),
        false => Err(format!("{what} needs https, except on loopback")),
    }
}

/// Replaces the archive's CA flag in an HTTP client error.
fn rename_ca_flag(error: String) -> String {
    error.replace("--archive-ca-file", "ca-file")
}

fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    let (mut bytes, limit) = (Vec::new(), ISSUER_DOCUMENT_BYTES_MAX as u64 + 1);
    let read = File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes));
    let read = read.map_err(|error| error.to_string()).and_then(|_| check_size(bytes));
    read.map_err(|why| format!("cannot read {}: {why}", path.display()))
}

fn check_size(bytes: Vec<u8>) -> Result<Vec<u8>, String> {
    match bytes.len() <= ISSUER_DOCUMENT_BYTES_MAX {
        true => Ok(bytes),
        false => Err(format!("it has more than {ISSUER_DOCUMENT_BYTES_MAX} bytes")),
    }
}

fn spawn(work: impl FnOnce() + Send + 'static) -> Result<(), String> {
    let thread = std::thread::Builder::new().name("issuers".into()).spawn(work);
    thread.map(drop).map_err(|error| format!("cannot start the token issuer thread: {error}"))
}
