//! A mock of S3, STS, a container endpoint and instance metadata on one loopback port.
//! `clouds` adds the other stores.
//!
//! It checks key ids and tokens. Published vectors and `benches/peers/archive.py` check signatures.

mod clouds;

use std::collections::{BTreeMap, VecDeque};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use harness::certificates::Authority;
use jiff::Timestamp;
use rustls::pki_types::pem::PemObject;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

/// Part of every secret and token.
pub(super) const SECRET: &str = "hidden";

/// A pseudo-status: the request takes effect, and gets no reply.
pub(super) const LOST: u16 = 0;

/// An endpoint that is reached only with the mock as a proxy.
pub(super) const PROXIED: &str = "http://store.localhost";

const PAGE_NAMES: usize = 2;
const ROLES: &str = "/latest/meta-data/iam/security-credentials/";

#[derive(Default)]
pub(super) struct State {
    pub objects: BTreeMap<String, Vec<u8>>,
    /// Method, status and code of the next failures.
    pub faults: VecDeque<(&'static str, u16, &'static str)>,
    /// The source of each issued key, and the token presented for it.
    pub issued: Vec<String>,
    /// The `proxy-authorization` of the last request that came as to a proxy.
    pub proxy_login: String,
    /// The bucket's policy requires this KMS key.
    pub kms_key: &'static str,
    pub lists_nothing: bool,
    /// A multipart upload replaces an existing object.
    pub completes_always: bool,
    /// The parts of the open upload by number, and the most that a completed one had.
    pub parts: BTreeMap<String, Vec<u8>>,
    pub parts_max: usize,
}

pub(super) struct Mock {
    pub url: String,
    state: Arc<Mutex<State>>,
}

struct Request {
    method: String,
    path: String,
    /// Headers, and the parameters of query and form.
    fields: BTreeMap<String, String>,
    body: Vec<u8>,
}

type Reply = (u16, Vec<u8>);

impl Mock {
    pub(super) fn start(tls: Option<&Authority>) -> Mock {
        let tls = tls.map(|ca| {
            let chain = vec![PemObject::from_pem_file(ca.path("server.crt")).unwrap()];
            let key = PemObject::from_pem_file(ca.path("server.key")).unwrap();
            let provider = runtime::tls::provider(&Default::default()).unwrap();
            let builder = ServerConfig::builder_with_provider(Arc::new(provider));
            let config =
                builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
            Arc::new(config.with_single_cert(chain, key).unwrap())
        });
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let mock = Mock { url, state: Arc::default() };
        let state = mock.state.clone();
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let (state, tls) = (state.clone(), tls.clone().map(ServerConnection::new));
                std::thread::spawn(move || match tls {
                    Some(tls) => serve(StreamOwned::new(tls.unwrap(), socket), &state),
                    None => serve(socket, &state),
                });
            }
        });
        mock
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

fn serve(stream: impl Read + Write, state: &Mutex<State>) -> Option<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let request = Request::read(&mut stream)?;
        let ((status, body), more) = state.lock().unwrap().answer(&request)?;
        let head = format!("HTTP/1.1 {status} -\r\n{more}content-length: {}\r\n\r\n", body.len());
        stream.get_mut().write_all(&[head.into_bytes(), body].concat()).ok()?;
    }
}

impl Request {
    fn read(stream: &mut BufReader<impl Read + Write>) -> Option<Request> {
        let mut lines = stream.lines().map_while(Result::ok);
        let first = lines.next()?;
        let (method, target) = first.strip_suffix(" HTTP/1.1")?.split_once(' ')?;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let header = |line: String| line.split_once(": ").map(|(a, b)| (a.into(), b.into()));
        let mut fields: BTreeMap<String, String> = lines.map_while(header).collect();
        if fields.contains_key("expect") {
            stream.get_mut().write_all(b"HTTP/1.1 100 Continue\r\n\r\n").ok()?;
        }
        let mut body = vec![0; fields.get("content-length").map_or(0, |it| it.parse().unwrap())];
        stream.read_exact(&mut body).ok()?;
        let form = if method == "POST" && query.is_empty() {
            str::from_utf8(&body).unwrap()
        } else {
            query
        };
        let pairs = form.split('&').filter_map(|pair| pair.split_once('='));
        fields.extend(pairs.map(|(name, value)| (name.into(), decode(value))));
        Some(Request { method: method.into(), path: decode(path), fields, body })
    }

    fn field(&self, name: &str) -> &str {
        self.fields.get(name).map_or("", String::as_str)
    }
}

impl State {
    /// Returns the reply, and its further header lines.
    fn answer(&mut self, request: &Request) -> Option<(Reply, String)> {
        let is_due = self.faults.front().is_some_and(|fault| fault.0 == request.method);
        match is_due.then(|| self.faults.pop_front().unwrap()) {
            None => Some(self.route(request)),
            Some((_, LOST, _)) => {
                self.route(request);
                None
            }
            Some((_, status, code)) => Some((error(status, code), String::new())),
        }
    }

    fn route(&mut self, request: &Request) -> (Reply, String) {
        self.route_to_cloud(request).unwrap_or_else(|| (self.route_to_aws(request), String::new()))
    }

    fn route_to_aws(&mut self, request: &Request) -> Reply {
        let has_id = |id| request.field("authorization").contains(&format!("Credential={id}/"));
        let is_known =
            has_id("fixed") || has_id("brief") && request.field("x-amz-security-token") == SECRET;
        let proxied = request.path.strip_prefix(PROXIED);
        if proxied.is_some() {
            self.proxy_login = request.field("proxy-authorization").into();
        }
        match (request.method.as_str(), proxied.unwrap_or(&request.path)) {
            ("POST", "/") => self.issue("sts", request.field("WebIdentityToken")),
            ("GET", "/container") => self.issue("container", request.field("authorization")),
            ("PUT", "/latest/api/token") => (200, SECRET.into()),
            ("GET", ROLES) => (200, "role\n".into()),
            ("GET", path) if path.strip_prefix(ROLES) == Some("role") => {
                self.issue("instance", request.field("x-aws-ec2-metadata-token"))
            }
            _ if !is_known => error(403, "InvalidAccessKeyId"),
            ("GET", "/bucket") => self.list(request),
            (_, path) => match path.strip_prefix("/bucket/") {
                Some(key) if request.field("uploadId") == "id" => self.upload(key, request),
                Some(key) => self.object(key, request),
                None => error(404, "NoSuchBucket"),
            },
        }
    }

    fn issue(&mut self, source: &str, shown: &str) -> Reply {
        self.issued.push(format!("{source} {shown}"));
        let end = (Timestamp::now() + Duration::from_secs(1)).to_string();
        let token = if source == "sts" { "SessionToken" } else { "Token" };
        let fields = [
            ("AccessKeyId", "brief"),
            ("SecretAccessKey", SECRET),
            (token, SECRET),
            ("Expiration", &end),
        ];
        match source {
            "sts" => (200, tag("Credentials", &fields.map(|(a, b)| tag(a, b)).concat()).into()),
            _ => (200, format!("{:?}", BTreeMap::from(fields)).into()),
        }
    }

    fn list(&self, request: &Request) -> Reply {
        let after = request.field("start-after").max(request.field("continuation-token"));
        let fits = |key: &&String| key.starts_with(request.field("prefix")) && key.as_str() > after;
        let mut keys = self
            .objects
            .keys()
            .filter(fits)
            .filter(|_| !self.lists_nothing)
            .map(|key| key.replace('&', "&amp;"));
        let most = PAGE_NAMES.min(request.field("max-keys").parse().unwrap());
        let page: Vec<String> = keys.by_ref().take(most).collect();
        let mut xml = tag("IsTruncated", &keys.next().is_some().to_string());
        xml.extend(page.iter().map(|key| tag("Contents", &tag("Key", key))));
        xml.extend(page.last().map(|key| tag("NextContinuationToken", key)));
        (200, tag("ListBucketResult", &xml).into())
    }

    fn upload(&mut self, key: &str, request: &Request) -> Reply {
        match request.method.as_str() {
            "PUT" => {
                drop(self.parts.insert(request.field("partNumber").into(), request.body.clone()))
            }
            "DELETE" => self.parts.clear(),
            _ if self.objects.contains_key(key)
                && request.field("if-none-match") == "*"
                && !self.completes_always =>
            {
                return error(412, "PreconditionFailed");
            }
            _ => {
                let parts = Vec::from_iter(std::mem::take(&mut self.parts).into_values());
                self.parts_max = self.parts_max.max(parts.len());
                self.objects.insert(key.into(), parts.concat());
            }
        }
        (200, tag("ETag", "tag").into())
    }

    fn object(&mut self, key: &str, request: &Request) -> Reply {
        let kms_key = request.field("x-amz-server-side-encryption-aws-kms-key-id");
        let uses_kms = request.field("x-amz-server-side-encryption") == "aws:kms";
        match (request.method.as_str(), self.objects.get(key)) {
            ("PUT" | "POST", _) if kms_key != self.kms_key || uses_kms == kms_key.is_empty() => {
                error(403, "AccessDenied")
            }
            ("POST", _) => (200, tag("UploadId", "id").into()),
            ("PUT", _) if request.field("content-length").is_empty() => {
                error(411, "MissingContentLength")
            }
            ("PUT", Some(_)) if request.field("if-none-match") == "*" => {
                error(412, "PreconditionFailed")
            }
            ("PUT", _) => {
                self.objects.insert(key.into(), request.body.clone());
                (200, Vec::new())
            }
            ("DELETE", _) => {
                self.objects.remove(key);
                (204, Vec::new())
            }
            (_, None) => error(404, "NoSuchKey"),
            (_, Some(bytes)) => match request.field("range").strip_prefix("bytes=0-") {
                Some(last) => (206, bytes[..=(bytes.len() - 1).min(last.parse().unwrap())].into()),
                None => (200, bytes.clone()),
            },
        }
    }
}

/// Echoes part of the request, as S3's errors do.
fn error(status: u16, code: &str) -> Reply {
    (status, tag("Error", &(tag("Code", code) + &tag("Message", SECRET))).into())
}

fn tag(name: &str, text: &str) -> String {
    format!("<{name}>{text}</{name}>")
}

fn decode(text: &str) -> String {
    let Some((plain, rest)) = text.split_once('%') else { return text.into() };
    let byte = u8::from_str_radix(&rest[..2], 16).unwrap();
    format!("{plain}{}{}", char::from(byte), decode(&rest[2..]))
}
