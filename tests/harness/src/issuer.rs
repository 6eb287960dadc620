//! A JWT issuer for tests: signing keys derived from a seed, and a key server on loopback.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base::acl::token::issuers::Issuers;
use base::acl::token::jwks::KeySet;
use base::machine::keyring::{KeyCache, Keyring, Trust};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::cases::converse;
use super::client::encode;
use super::{Client, Server};

/// A `token-issuers-file` without the location of the keys.
pub const ISSUER: &str =
    "[jwt.idp]\nissuer = 'https://idp.example'\naudience = 'quoring'\nleeway-seconds = 0\n";

/// Made by botocore for the user `app` at [`IAM_SIGNED_MS`], with the key of [`IAM`].
pub const IAM_TOKEN: &str = "my-cluster/?Action=connect&User=app&X-Amz-Algorithm=AWS4-HMAC-SHA256&\
    X-Amz-Credential=AKIAEXAMPLE%2F20260102%2Fus-east-1%2Fmemorydb%2Faws4_request&\
    X-Amz-Date=20260102T030405Z&X-Amz-Expires=900&X-Amz-SignedHeaders=host&\
    X-Amz-Signature=1694e7a0afa037b66cee61d9427cacec72133730b783eab69d8267a252b2497a";
/// 2026-01-02T03:04:05Z.
pub const IAM_SIGNED_MS: i64 = 1_767_323_045_000;
pub const IAM: &str = "[iam]\ncluster-name = 'my-cluster'\n\
    [iam.keys.AKIAEXAMPLE]\nsecret = 'secret/example+key'\nusers = ['app', 'other']\n";

pub struct SigningKey {
    id: String,
    pair: Ed25519KeyPair,
}

impl SigningKey {
    pub fn new(number: u8) -> SigningKey {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[number; 32]).expect("any seed will do");
        SigningKey { id: format!("key-{number}"), pair }
    }

    pub fn key_set(&self) -> String {
        let x = BASE64.encode(self.pair.public_key());
        json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": self.id, "x": x}]}).to_string()
    }

    pub fn header(&self) -> Value {
        json!({"alg": "EdDSA", "kid": self.id})
    }

    pub fn sign(&self, header: &str, claims: &[u8]) -> String {
        let message = [BASE64.encode(header), BASE64.encode(claims)].join(".");
        format!("{message}.{}", BASE64.encode(self.pair.sign(message.as_bytes())))
    }

    /// A token that [`ISSUER`] accepts for an hour, with these claims changed. Null removes one.
    pub fn token(&self, subject: &str, changes: Value) -> String {
        let Value::Object(mut claims) = claims(subject, now_ms() + 3_600_000) else { panic!() };
        claims.extend(changes.as_object().cloned().unwrap_or_default());
        claims.retain(|_, value| !value.is_null());
        self.sign(&self.header().to_string(), Value::from(claims).to_string().as_bytes())
    }

    pub fn token_until(&self, subject: &str, until_ms: i64) -> String {
        self.sign(&self.header().to_string(), claims(subject, until_ms).to_string().as_bytes())
    }
}

pub fn claims(subject: &str, until_ms: i64) -> Value {
    let exp = until_ms as f64 / 1000.0;
    json!({"iss": "https://idp.example", "aud": "quoring", "sub": subject, "exp": exp})
}

pub fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later").as_millis() as i64
}

/// The keyring of simulated nodes: [`ISSUER`] with the first key.
pub fn keyring() -> &'static Keyring {
    static KEYRING: LazyLock<Keyring> = LazyLock::new(|| {
        let keys = Arc::new(KeySet::parse(SigningKey::new(1).key_set().as_bytes()).expect("keys"));
        let issuers = Issuers::parse(ISSUER).expect("an issuer").jwt.into_iter();
        let jwt = issuers.map(|(name, it)| (name, Arc::new(KeyCache::new(it, keys.clone()))));
        let keyring = Keyring::default();
        keyring.replace(Trust { jwt: jwt.collect(), iam: None });
        keyring
    });
    &KEYRING
}

/// Serves OpenID Connect's discovery and a key set, until the test's process ends.
pub struct KeyServer {
    address: SocketAddr,
    state: Arc<Mutex<Served>>,
}

#[derive(Default)]
pub struct Served {
    /// `None` simulates an outage: every connection is closed.
    pub key_set: Option<String>,
    /// The header `Authorization` of each request for the key set.
    pub fetches: Vec<String>,
}

impl KeyServer {
    pub fn start() -> KeyServer {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("its address");
        let state = Arc::new(Mutex::new(Served::default()));
        let shared = KeyServer { address, state: Arc::clone(&state) };
        std::thread::spawn(move || listener.incoming().flatten().for_each(|it| shared.answer(it)));
        KeyServer { address, state }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn served(&self) -> MutexGuard<'_, Served> {
        self.state.lock().expect("no thread has failed")
    }

    fn answer(&self, mut stream: TcpStream) {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let mut served = self.served();
        let (Some(first), Some(mut body)) = (head.first(), served.key_set.clone()) else { return };
        if first.starts_with("GET /.well-known/openid-configuration ") {
            body = json!({"issuer": self.url(), "jwks_uri": self.url() + "/keys"}).to_string();
        } else {
            let bearer = head.iter().find_map(|line| line.strip_prefix("authorization: "));
            served.fetches.push(bearer.unwrap_or_default().into());
        }
        let head =
            format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}", body.len());
        // The server under test may have ended.
        let _ = write!(stream, "{head}\r\n\r\n{body}");
    }
}

/// An issuers' file and an audit log, in a directory of their own.
pub struct Files(TempDir);

impl Files {
    /// [`ISSUER`] with the first key in a file, and [`IAM`].
    pub fn create() -> Files {
        let files = Files(tempfile::tempdir().expect("a directory for the test"));
        files.write("keys.json", &SigningKey::new(1).key_set());
        files.write("issuers.toml", &format!("{ISSUER}keys-file = 'keys.json'\n{IAM}"));
        files
    }

    pub fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    pub fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path("new"), text).expect("it is written");
        std::fs::rename(self.path("new"), self.path(name)).expect("it is renamed");
    }

    pub fn start(&self, extra_flags: &[&str]) -> Server {
        let (issuers, audit) = (self.path("issuers.toml"), self.path("audit"));
        let base_flags = ["--cores", "2", "--token-issuers-file", &issuers, "--audit-log", &audit];
        let arguments = [&base_flags[..], &["--auth-delay-max", "0"], extra_flags].concat();
        Server::start(self.path("data").as_ref(), &arguments).expect("it starts")
    }

    /// Waits for `count` complete audit log lines of an event, and returns them.
    pub fn events(&self, event: &str, count: usize) -> Vec<Value> {
        let began = Instant::now();
        loop {
            let text = std::fs::read(self.path("audit")).unwrap_or_default();
            let lines =
                text.split_inclusive(|byte| *byte == b'\n').filter(|it| it.ends_with(b"\n"));
            let lines = lines.map(|line| serde_json::from_slice::<Value>(line).expect("JSON"));
            let found: Vec<Value> = lines.filter(|line| line["event"] == event).collect();
            if found.len() >= count {
                return found;
            }
            assert!(began.elapsed() < Duration::from_secs(60), "{count} of {event}: {found:?}");
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

/// Logs in as `app` with a sub-second token, and pipelines `next`. On a loaded machine the token
/// may expire in transit; then a longer-lived one is tried.
pub fn log_in_briefly(address: SocketAddr, setup: &str, next: &[&str]) -> Client {
    let key = SigningKey::new(1);
    for lifetime_ms in [400, 2_000, 10_000] {
        let mut client = Client::connect(address).expect("a connection");
        converse(&mut client, setup);
        let token = key.token_until("app", now_ms() + lifetime_ms);
        client.send_raw(&[encode(&["AUTH", "app", &token]), encode(next)].concat()).expect("sent");
        if client.read().is_ok_and(|reply| reply.flat() == "OK") {
            return client;
        }
    }
    panic!("no token is taken");
}

/// Reads up to the end of the connection.
#[track_caller]
pub fn await_disconnect(client: &mut Client) {
    let error = (0..100).find_map(|_| client.read().err()).expect("it ends").to_string();
    assert!(error.contains("closed") || error.contains("reset"), "{error}");
}
