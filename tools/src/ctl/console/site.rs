//! Routes requests, keeps login sessions, and rejects cross-site requests.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Error, Result};
use hyper::http::request::Parts;
use hyper::http::response::Builder;
use hyper::http::uri::Authority;
use hyper::{Method, Response};

use super::pages::{ASSETS, PAGES, Pages, Session};
use crate::ctl::client::Server;
use crate::ctl::members::Addresses;

/// Each session has a connection to every node.
const SESSIONS_MAX: usize = 32;
const IDLE_MAX: Duration = Duration::from_secs(30 * 60);
const AGE_MAX: Duration = Duration::from_secs(12 * 3600);

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

pub(super) struct Site {
    /// Its credentials are never used.
    seed: Server,
    addresses: Addresses,
    /// The last known members, so that a login works while the seed is down.
    fallbacks: Mutex<Vec<String>>,
    hosts: Vec<String>,
    logins: Mutex<HashMap<String, Login>>,
    pages: Pages,
}

struct Login {
    began: Instant,
    used: Instant,
    session: Arc<Mutex<Session>>,
}

pub(crate) fn random_token() -> Result<String> {
    let bytes: [u8; 32] = runtime::secrets::random_bytes().map_err(Error::msg)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

impl Site {
    pub(super) fn new(
        seed: Server,
        addresses: Addresses,
        listen: SocketAddr,
        hosts: &[String],
    ) -> Result<Site> {
        let local = ["localhost", "127.0.0.1", "[::1]", &listen.ip().to_string()].map(String::from);
        Ok(Site {
            seed,
            fallbacks: Mutex::new(addresses.overrides()),
            addresses,
            hosts: [&local, hosts].concat(),
            logins: Mutex::default(),
            pages: Pages::new()?,
        })
    }

    pub(crate) fn respond(&self, request: &Parts, body: &[u8]) -> Result<Response<String>> {
        match self.rejection_reason(request) {
            Some(why) => text(403, why),
            None => self.route(request, body).or_else(|error| text(500, &format!("{error:#}"))),
        }
    }

    pub(crate) fn expire_sessions(&self) {
        lock(&self.logins)
            .retain(|_, it| it.used.elapsed() < IDLE_MAX && it.began.elapsed() < AGE_MAX);
    }

    /// The host check defeats DNS rebinding. Other pages may link here, and nothing else.
    fn rejection_reason(&self, request: &Parts) -> Option<&'static str> {
        let host = header(request, "host").unwrap_or_default();
        let is_known =
            |it: Authority| self.hosts.iter().any(|name| name.eq_ignore_ascii_case(it.host()));
        if !host.parse().is_ok_and(is_known) {
            return Some("Unknown host name. Start the console with --allow-host NAME.");
        }
        let is_get = request.method == Method::GET;
        // A proxy may drop the port from `Host`. The browser's own verdict covers that.
        let is_same_origin = |origin: &str| {
            origin.split_once("://").is_some_and(|(_, it)| it == host)
                || header(request, "sec-fetch-site") == Some("same-origin")
        };
        let is_link = is_get && header(request, "sec-fetch-dest") == Some("document");
        let is_foreign =
            matches!(header(request, "sec-fetch-site"), Some("cross-site" | "same-site"));
        let is_allowed =
            header(request, "origin").map_or(is_get, is_same_origin) && (is_link || !is_foreign);
        (!is_allowed).then_some(
            "Requests from other web pages are refused. A proxy must pass on Host with its port.",
        )
    }

    fn route(&self, request: &Parts, body: &[u8]) -> Result<Response<String>> {
        let token = session_token(request).unwrap_or_default();
        match (request.method.as_str(), request.uri.path().trim_start_matches('/')) {
            ("POST", "login") => self.log_in(request, body),
            ("POST", "logout") => self.log_out(request, "/login"),
            ("GET", "login") => self.show_login(request.uri.query().unwrap_or_default().as_bytes()),
            ("GET", "") => self.show(PAGES[0], token, request),
            ("GET", page) if PAGES.contains(&page) => self.show(page, token, request),
            ("GET", path) => match ASSETS.iter().find(|(name, ..)| *name == path) {
                Some((_, kind, content)) => Ok(response(200, kind).body(content.to_string())?),
                None => text(404, "There is no such page."),
            },
            _ => text(405, "The console changes nothing."),
        }
    }

    fn show(&self, page: &str, token: &str, request: &Parts) -> Result<Response<String>> {
        let session = lock(&self.logins).get_mut(token).map(|login| {
            login.used = Instant::now();
            Arc::clone(&login.session)
        });
        let end = |why: &str| self.log_out(request, &format!("/login?page={page}&why={why}"));
        let Some(session) = session else {
            return end(if token.is_empty() { "" } else { "ended" });
        };
        let mut session = lock(&session);
        if !session.nodes.refresh(&self.addresses) {
            return end("refused");
        }
        if let members @ [_, _, ..] = &session.nodes.addresses()[..] {
            *lock(&self.fallbacks) = members.to_vec();
        }
        let html =
            self.pages.render(page, request.uri.query().unwrap_or_default(), &mut session)?;
        Ok(response(200, "text/html").body(html)?)
    }

    fn show_login(&self, query: &[u8]) -> Result<Response<String>> {
        let notice = match form_field(query, "why").as_deref() {
            Some("ended") => "Your session has timed out, or the console has restarted.",
            Some("refused") => {
                "The cluster no longer accepts your login. Your user, password or rights have \
                 changed, or your token has expired."
            }
            _ => "",
        };
        Ok(response(200, "text/html").body(self.pages.login(notice, "", wanted_page(query))?)?)
    }

    fn log_in(&self, request: &Parts, body: &[u8]) -> Result<Response<String>> {
        let (field, page) = (|name| form_field(body, name), wanted_page(body));
        // A user is always named, so that nobody inherits the console's client certificate.
        let user = field("user").filter(|name| !name.is_empty()).or(Some("default".into()));
        let seed = Server { user, password: field("password"), ..self.seed.clone() };
        let fallbacks = lock(&self.fallbacks).clone();
        let session = match Session::open(seed, &fallbacks) {
            Ok(session) => Arc::new(Mutex::new(session)),
            Err(why) => {
                let (why, user) = (format!("{why:#}"), field("user").unwrap_or_default());
                return Ok(response(403, "text/html").body(self.pages.login(&why, &user, page)?)?);
            }
        };
        let token = random_token()?;
        let now = Instant::now();
        let mut logins = lock(&self.logins);
        let idlest =
            logins.values().map(|it| it.used).min().filter(|_| logins.len() >= SESSIONS_MAX);
        logins.retain(|_, login| Some(login.used) != idlest);
        let is_https = header(request, "origin").is_some_and(|it| it.starts_with("https:"));
        let secure = if is_https { "; Secure" } else { "" };
        let name = cookie_prefix(request);
        let cookie = format!("{name}{token}; Path=/; HttpOnly; SameSite=Strict{secure}");
        logins.insert(token, Login { began: now, used: now, session });
        Ok(redirect(&format!("/{page}")).header("set-cookie", cookie).body(String::new())?)
    }

    fn log_out(&self, request: &Parts, location: &str) -> Result<Response<String>> {
        lock(&self.logins).remove(session_token(request).unwrap_or_default());
        let cookie = format!("{}; Path=/; Max-Age=0", cookie_prefix(request));
        Ok(redirect(location).header("set-cookie", cookie).body(String::new())?)
    }
}

fn form_field(form: &[u8], name: &str) -> Option<String> {
    form_urlencoded::parse(form).find(|it| it.0 == name).map(|it| it.1.into_owned())
}

/// Only one of the console's pages, so that a link cannot redirect a login elsewhere.
fn wanted_page(form: &[u8]) -> &'static str {
    let wanted = form_field(form, "page");
    PAGES.into_iter().find(|page| wanted.as_deref() == Some(page)).unwrap_or(PAGES[0])
}

/// Browsers share cookies among ports, so the name has the port that the browser uses. Through a
/// tunnel that is not the listening port.
fn cookie_prefix(request: &Parts) -> String {
    let host = header(request, "host").and_then(|it| it.parse::<Authority>().ok());
    format!("quoring-console-{}=", host.and_then(|it| it.port_u16()).unwrap_or(0))
}

/// Other applications on the same host add cookies with any bytes.
fn session_token(request: &Parts) -> Option<&str> {
    let (prefix, headers) = (cookie_prefix(request), request.headers.get_all("cookie"));
    let mut cookies = headers.iter().flat_map(|it| it.as_bytes().split(|byte| *byte == b';'));
    str::from_utf8(cookies.find_map(|it| it.trim_ascii().strip_prefix(prefix.as_bytes()))?).ok()
}

fn header<'a>(request: &'a Parts, name: &str) -> Option<&'a str> {
    request.headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

fn response(status: u16, kind: &str) -> Builder {
    Response::builder()
        .status(status)
        .header("content-type", format!("{kind}; charset=utf-8"))
        .header("content-security-policy", POLICY)
        .header("cross-origin-opener-policy", "same-origin")
        .header("cross-origin-resource-policy", "same-origin")
        .header("referrer-policy", "same-origin")
        .header("x-content-type-options", "nosniff")
        .header("cache-control", "no-store")
}

fn redirect(to: &str) -> Builder {
    response(303, "text/plain").header("location", to)
}

fn text(status: u16, message: &str) -> Result<Response<String>> {
    Ok(response(status, "text/plain").body(format!("{message}\n"))?)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
