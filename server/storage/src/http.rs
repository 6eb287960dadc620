//! HTTP with timeouts and retries. Only Vault's redirects are followed; others could leak a token.

mod proxy;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::io::Read;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use base::config::archive::UPLOADS_MAX;
use proxy::{Forwarder, Proxies};
use roxmltree::ParsingOptions;
use runtime::tls::https::{self, Https};
use ureq::http::{HeaderMap, Uri};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector, TcpConnector};
use ureq::{Agent, Error};

/// Timeout for DNS resolution, and again for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Idle timeout in either direction.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Request timeout: 16 MiB at 10 kB/s, or an entry of 1 GiB at 600 kB/s.
const STORE_REQUEST_TIMEOUT: Duration = Duration::from_secs(1800);

/// Request timeout for credential sources, key services and issuers.
const SERVICE_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// S3 takes no larger object in one request.
const OBJECT_BYTES_MAX: u64 = 5 << 30;

/// How far the announced length of a reply is trusted: twice the default size of an object.
const RESERVED_BYTES_MAX: u64 = 64 << 20;

/// Any other reply. A page has 1,000 names of at most 1 KiB, each byte escaped as six at worst.
const DOCUMENT_BYTES_MAX: u64 = 8 << 20;

/// A page has about 40 nodes per name. Each takes about 80 bytes of memory, from 4 bytes of XML.
const XML_NODES_MAX: u32 = 400_000;

/// A larger body waits for `100 Continue`, or a refusal would show as a broken pipe.
const EXPECT_CONTINUE_BYTES: usize = 64 << 10;

const RETRY_PAUSES_MS: [u64; 3] = [50, 200, 800];

/// Further pauses are random, between this and twice this, so that clients do not retry in step.
const LATE_PAUSE_MS: u64 = 1000;

/// How long requests to a throttling key service or credential source are retried.
const THROTTLE_RETRY_WINDOW: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub struct Url {
    pub is_secure: bool,
    /// Includes the port, unless it is the scheme's default.
    pub host: String,
    pub address: Option<IpAddr>,
    pub path: String,
    pub query: String,
}

impl Url {
    /// The error has `what` in place of the text, which may hold a password.
    pub fn parse(what: &str, text: &str) -> Result<Url, String> {
        let parse = || {
            let uri: Uri = text.trim().parse().ok()?;
            let (is_secure, default_port) = match uri.scheme_str()? {
                "https" => (true, ":443"),
                "http" => (false, ":80"),
                _ => return None,
            };
            let (name, host) = (uri.host()?, uri.authority()?.as_str());
            if name.is_empty() || host.contains('@') || name != host && uri.port().is_none() {
                return None;
            }
            let address = if name == "localhost" { "::1" } else { name.trim_matches(['[', ']']) };
            Some(Url {
                is_secure,
                host: host.trim_end_matches(default_port).to_ascii_lowercase(),
                address: address.parse().ok(),
                path: uri.path().into(),
                query: uri.query().unwrap_or_default().into(),
            })
        };
        parse().ok_or_else(|| format!("{what} must be http://HOST[:PORT] or https://HOST[:PORT]"))
    }

    pub fn join(&self, path: &str) -> Url {
        Url { path: format!("{}/{path}", self.path.trim_end_matches('/')), ..self.clone() }
    }

    pub fn is_loopback(&self) -> bool {
        self.address.is_some_and(|address| address.is_loopback())
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_secure { "https" } else { "http" };
        let mark = if self.query.is_empty() { "" } else { "?" };
        write!(f, "{scheme}://{}{}{mark}{}", self.host, self.path, self.query)
    }
}

#[derive(Clone)]
pub struct Request<'a> {
    pub method: &'a str,
    pub url: Url,
    /// Names are in lower case.
    pub headers: BTreeMap<&'a str, String>,
    pub body: &'a [u8],
    /// The target is a local agent, so bypass any proxy.
    pub is_local: bool,
}

impl<'a> Request<'a> {
    pub fn new(method: &'a str, url: Url) -> Self {
        Request { method, is_local: url.is_loopback(), url, headers: BTreeMap::new(), body: &[] }
    }

    pub fn local(method: &'a str, url: Url) -> Self {
        Request { is_local: true, ..Request::new(method, url) }
    }

    pub fn with(mut self, name: &'static str, value: &str) -> Self {
        self.headers.insert(name, value.into());
        self
    }

    /// Whether it asks an object store for names.
    pub(crate) fn is_listing(&self) -> bool {
        self.url.query.split('&').any(|pair| matches!(pair, "list-type=2" | "comp=list"))
    }
}

pub struct Reply {
    pub status: u16,
    /// The bucket's region, if reported.
    pub region: String,
    pub body: Vec<u8>,
}

pub struct Xml<'a>(roxmltree::Document<'a>);

impl Xml<'_> {
    pub fn texts(&self, tag: &str) -> impl Iterator<Item = String> {
        let found = self.0.descendants().filter(move |node| node.tag_name().name() == tag);
        found.filter_map(|node| node.text()).map(String::from)
    }
}

impl Reply {
    pub fn xml(&self) -> Option<Xml<'_>> {
        let options = ParsingOptions { nodes_limit: XML_NODES_MAX, ..ParsingOptions::default() };
        let text = str::from_utf8(&self.body).ok()?.trim();
        roxmltree::Document::parse_with_options(text, options).ok().map(Xml)
    }

    /// The error code only: the rest of the reply may echo a token or a signature.
    pub fn code(&self) -> String {
        first_word(&self.xml().and_then(|xml| xml.texts("Code").next()).unwrap_or_default())
    }

    /// AWS's services throttle with various statuses, and name the error in XML or JSON.
    fn is_throttled(&self) -> bool {
        let json: serde_json::Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let code = json["__type"].as_str().map_or_else(|| self.code(), String::from);
        let marks = ["Throttl", "SlowDown", "LimitExceeded", "TooManyRequests"];
        self.status == 429 || marks.iter().any(|mark| code.contains(mark))
    }

    /// Classifies an error reply as transient or permanent, and appends `remedy` to its text.
    pub fn refusal(&self, remedy: &str) -> Failure {
        let (status, code) = (self.status, self.code());
        let name = if code.is_empty() { "an unexpected reply" } else { &code };
        let colon = if remedy.is_empty() { "" } else { ": " };
        let text = format!("{name} (HTTP {status}){colon}{remedy}");
        // 409: two conditional writes conflicted, and both may have failed.
        let is_transient = matches!(status, 408 | 409 | 429 | 500 | 502..=504)
            || self.is_throttled()
            || matches!(
                name,
                "RequestTimeout"
                    | "InternalError"
                    | "ServiceUnavailable"
                    | "BadDigest"
                    | "ExpiredToken"
                    | "IDPCommunicationError"
            );
        if is_transient { Failure::Transient(text) } else { Failure::Lasting(text) }
    }
}

#[derive(Clone, Debug)]
pub enum Failure {
    Transient(String),
    Lasting(String),
}

pub type Attempt<T> = Result<T, Failure>;

pub fn retry<T>(attempt: impl Fn() -> Attempt<T>) -> Result<T, String> {
    retry_within(|| Duration::ZERO, attempt)
}

/// Retries three times, and then for as long as `time_max` allows.
pub(crate) fn retry_within<T>(
    time_max: impl Fn() -> Duration,
    attempt: impl Fn() -> Attempt<T>,
) -> Result<T, String> {
    let (began, mut pauses_ms) = (Instant::now(), RETRY_PAUSES_MS.into_iter());
    let late_ms = || {
        let jitter_ms = RandomState::new().hash_one(began) % LATE_PAUSE_MS;
        (began.elapsed() < time_max()).then_some(LATE_PAUSE_MS + jitter_ms)
    };
    loop {
        match (attempt(), pauses_ms.next().or_else(late_ms)) {
            (Ok(value), _) => return Ok(value),
            (Err(Failure::Transient(_)), Some(ms)) => std::thread::sleep(Duration::from_millis(ms)),
            (Err(Failure::Transient(text) | Failure::Lasting(text)), _) => return Err(text),
        }
    }
}

pub struct Client {
    proxies: Proxies,
    direct: Agent,
    /// For HTTPS through a proxy, and for plain HTTP through one.
    tunnelling: Agent,
    forwarding: Agent,
    /// [`Client::ask_service`] follows one 307, unless that would drop TLS.
    pub follows_redirect: bool,
}

impl Client {
    pub fn new(ca_file: Option<&str>, needs_ca: bool) -> Result<Client, String> {
        https::config(ca_file, needs_ca).map(Client::with_tls).map_err(|error| error.0)
    }

    pub fn with_tls(mut tls: Https) -> Client {
        let proxies = Proxies::read(|name| std::env::var(name).ok());
        tls.proxy = proxies.https.as_ref().map(|proxy| proxy.uri().clone());
        let config = |proxy| {
            Agent::config_builder()
                .proxy(proxy)
                .max_idle_connections(UPLOADS_MAX)
                .max_idle_connections_per_host(UPLOADS_MAX)
                .user_agent(concat!("quoring/", env!("CARGO_PKG_VERSION")))
                .http_status_as_error(false)
                .max_redirects(0)
                .timeout_resolve(Some(CONNECT_TIMEOUT))
                .timeout_connect(Some(CONNECT_TIMEOUT))
                .timeout_per_read(Some(IDLE_TIMEOUT))
                .timeout_per_write(Some(IDLE_TIMEOUT))
                .build()
        };
        let connector = || {
            ().chain(ConnectProxyConnector::default())
                .chain(TcpConnector::default())
                .chain(tls.clone())
        };
        let resolver = DefaultResolver::default;
        Client {
            direct: Agent::with_parts(config(None), connector(), resolver()),
            tunnelling: Agent::with_parts(config(proxies.https.clone()), connector(), resolver()),
            forwarding: Agent::with_parts(config(None), connector().chain(Forwarder), resolver()),
            proxies,
            follows_redirect: false,
        }
    }

    /// Sends one request to the store, without retries.
    pub fn send(&self, request: &Request<'_>) -> Attempt<(Reply, HeaderMap)> {
        let is_object = request.method == "GET" && !request.is_listing();
        let body_limit = if is_object { OBJECT_BYTES_MAX } else { DOCUMENT_BYTES_MAX };
        self.exchange(request, STORE_REQUEST_TIMEOUT, body_limit)
            .map_err(|error| classify_error(error, &request.url))
    }

    /// Sends a request with retries, and requires status 200.
    pub fn ask(&self, request: &Request<'_>) -> Result<Reply, String> {
        self.send_with_retries(
            || Ok(request.clone()),
            |reply, _| (reply.status != 200).then(|| reply.refusal("")),
        )
    }

    /// Returns a key service's reply, even a rejection. Each attempt builds a new request.
    pub(crate) fn ask_service<'a>(
        &self,
        build_request: impl Fn() -> Result<Request<'a>, String>,
    ) -> Result<Reply, String> {
        self.send_with_retries(build_request, |reply, Url { host, .. }| {
            // 412 comes from a Vault standby that lags.
            let is_busy = matches!(reply.status, 412 | 500 | 502..=504) || reply.is_throttled();
            let text = format!("{host} is sealed or busy (HTTP {})", reply.status);
            is_busy.then_some(Failure::Transient(text))
        })
    }

    fn send_with_retries<'a>(
        &self,
        build_request: impl Fn() -> Result<Request<'a>, String>,
        failure: impl Fn(&Reply, &Url) -> Option<Failure>,
    ) -> Result<Reply, String> {
        let time_max = Cell::new(Duration::ZERO);
        let exchange = |request: &Request<'_>| {
            self.exchange(request, SERVICE_REQUEST_TIMEOUT, DOCUMENT_BYTES_MAX)
                .map_err(|error| classify_error(error, &request.url))
        };
        let attempt = || {
            let mut request = build_request().map_err(Failure::Lasting)?;
            let (mut reply, headers) = exchange(&request)?;
            if self.follows_redirect
                && reply.status == 307
                && let Ok(url) = Url::parse("", header(&headers, "location"))
                && (url.is_secure || !request.url.is_secure)
            {
                request = Request { is_local: url.is_loopback(), url, ..request };
                (reply, _) = exchange(&request)?;
            }
            if reply.status == 412 || reply.is_throttled() {
                time_max.set(THROTTLE_RETRY_WINDOW);
            }
            failure(&reply, &request.url).map_or(Ok(reply), Err)
        };
        retry_within(|| time_max.get(), attempt)
    }

    fn exchange(
        &self,
        request: &Request<'_>,
        time_max: Duration,
        bytes_max: u64,
    ) -> Result<(Reply, HeaderMap), Error> {
        let Request { method, url, .. } = request;
        let head = ureq::http::Request::builder().method(*method).header("host", &url.host);
        let (agent, mut head) = match self.proxies.choose(url).filter(|_| !request.is_local) {
            None => (&self.direct, head.uri(url.to_string())),
            Some(_) if url.is_secure => (&self.tunnelling, head.uri(url.to_string())),
            Some(proxy) => (&self.forwarding, proxy::forward(head, proxy, url)),
        };
        for (name, value) in request.headers.iter().filter(|(name, _)| **name != "host") {
            head = head.header(*name, value);
        }
        if request.body.len() > EXPECT_CONTINUE_BYTES {
            head = head.header("expect", "100-continue");
        }
        let head = agent.configure_request(head.body(())?).timeout_global(Some(time_max)).build();
        let mut response = match request.method {
            "GET" | "DELETE" => agent.run(head)?,
            _ => agent.run(head.map(|()| request.body))?,
        };
        let (status, headers) = (response.status(), std::mem::take(response.headers_mut()));
        let region = first_word(header(&headers, "x-amz-bucket-region"));
        let body_limit = if status.is_success() { bytes_max } else { DOCUMENT_BYTES_MAX };
        // Growing would hold an object twice.
        let expected_bytes = response.body().content_length().unwrap_or(0);
        let mut body = Vec::with_capacity(expected_bytes.min(RESERVED_BYTES_MAX) as usize);
        response.body_mut().with_config().limit(body_limit).reader().read_to_end(&mut body)?;
        Ok((Reply { status: status.as_u16(), region, body }, headers))
    }
}

/// Empty if the header is missing or is not text.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn classify_error(error: Error, Url { host, .. }: &Url) -> Failure {
    use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    if let Some(cause) = https::explain(&error) {
        return Failure::Lasting(format!("{host} {cause}"));
    }
    Failure::Transient(match error {
        Error::Http(_) => return Failure::Lasting("a key or token is not printable ASCII".into()),
        Error::Timeout(_) => format!("{host} does not answer in time"),
        Error::Protocol(_) => format!("{host} does not answer in HTTP"),
        Error::Io(error)
            if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) =>
        {
            format!("{host} closed the connection")
        }
        error => format!("{host}: {}", error.into_io()),
    })
}

/// Sanitizes untrusted text for a line of INFO.
fn first_word(text: &str) -> String {
    text.chars()
        .take_while(|it| it.is_ascii_alphanumeric() || "-.".contains(*it))
        .take(64)
        .collect()
}
