//! The proxy variables, with the meaning that they have for AWS's tools.

use base64::prelude::{BASE64_STANDARD, Engine};
use ureq::http::request::Builder;
use ureq::unversioned::transport::{Buffers, ConnectionDetails, Connector, NextTimeout, Transport};
use ureq::{Error, Proxy, ProxyProtocol};

use super::Url;

pub(super) struct Proxies {
    pub http: Option<Proxy>,
    pub https: Option<Proxy>,
    no_proxy: String,
}

impl Proxies {
    /// A name in lower case overrides the same name in upper case. SOCKS proxies are ignored.
    pub(super) fn read(variable: impl Fn(&str) -> Option<String>) -> Proxies {
        let get = |name: &str| variable(name).or_else(|| variable(&name.to_uppercase()));
        let [http, https] = ["http_proxy", "https_proxy"].map(|name| {
            let proxy = Proxy::new(get(name).or_else(|| get("all_proxy"))?.trim()).ok()?;
            matches!(proxy.protocol(), ProxyProtocol::Http | ProxyProtocol::Https).then_some(proxy)
        });
        Proxies { http, https, no_proxy: get("no_proxy").unwrap_or_default().to_lowercase() }
    }

    pub(super) fn choose(&self, url: &Url) -> Option<&Proxy> {
        let (proxy, port) = if url.is_secure { (&self.https, "443") } else { (&self.http, "80") };
        let explicit = url.host.rsplit_once(':').filter(|_| !url.host.ends_with(']'));
        let (host, port) = explicit.unwrap_or((&url.host, port));
        let names = [host, host.trim_matches(['[', ']']), &format!("{host}:{port}")];
        let covers = |entry: &str| {
            let domain = entry.trim_start_matches(['*', '.']);
            let mut prefixes = names.iter().filter_map(|name| name.strip_suffix(domain));
            prefixes.any(|prefix| prefix.is_empty() || prefix.ends_with('.'))
                || entry.strip_prefix('*').is_some_and(|end| host.ends_with(end))
                || entry.ends_with(['*', '.']) && host.starts_with(entry.trim_end_matches('*'))
        };
        let mut entries = self.no_proxy.split([',', ' ']).filter(|entry| !entry.is_empty());
        proxy.as_ref().filter(|_| !entries.any(covers))
    }
}

/// Addresses a plain HTTP request to a proxy, since many proxies allow CONNECT only to port 443.
/// `ureq` sends only paths, so the URL goes behind a slash that [`Forwarder`] removes.
pub(super) fn forward(head: Builder, proxy: &Proxy, url: &Url) -> Builder {
    let scheme = proxy.uri().scheme_str().unwrap_or("http");
    let head = head.uri(format!("{scheme}://{}:{}/{url}", proxy.host(), proxy.port()));
    let Some(user) = proxy.username() else { return head };
    let login = BASE64_STANDARD.encode([user, proxy.password().unwrap_or_default()].join(":"));
    head.header("proxy-authorization", format!("Basic {login}"))
}

/// Makes connections that carry one request of [`forward`] each.
#[derive(Debug)]
pub(super) struct Forwarder;

#[derive(Debug)]
pub(super) struct Forwarded<T> {
    socket: T,
    is_used: bool,
}

impl<T: Transport> Connector<T> for Forwarder {
    type Out = Forwarded<T>;

    fn connect(
        &self,
        _: &ConnectionDetails<'_>,
        socket: Option<T>,
    ) -> Result<Option<Self::Out>, Error> {
        Ok(socket.map(|socket| Forwarded { socket, is_used: false }))
    }
}

impl<T: Transport> Transport for Forwarded<T> {
    fn transmit_output(&mut self, mut len: usize, timeout: NextTimeout) -> Result<(), Error> {
        let bytes = &mut self.socket.buffers().output()[..len];
        if !std::mem::replace(&mut self.is_used, true)
            && let Some(slash) = memchr::memchr(b'/', bytes)
        {
            bytes.copy_within(slash + 1.., slash);
            len -= 1;
        }
        self.socket.transmit_output(len, timeout)
    }

    fn is_open(&mut self) -> bool {
        !self.is_used
    }

    fn is_tls(&self) -> bool {
        self.socket.is_tls()
    }

    fn buffers(&mut self) -> &mut dyn Buffers {
        self.socket.buffers()
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.socket.await_input(timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_follows_scheme_and_exceptions() {
        let url = Url::parse("", "http://minio.corp.test:8510").unwrap();
        for (variables, expected) in [
            ("https_proxy=p", None),
            ("HTTP_PROXY=q;http_proxy=p", Some("p")),
            ("HTTP_PROXY=q;http_proxy=", None),
            ("ALL_PROXY=http://q:1", Some("q")),
            ("http_proxy=p;all_proxy=socks5://q", Some("p")),
            ("http_proxy=p;no_proxy=corp.test", None),
            ("http_proxy=p;NO_PROXY=.Corp.test", None),
            ("http_proxy=p;no_proxy=*", None),
            ("http_proxy=p;no_proxy=localhost, minio.corp.test", None),
            ("http_proxy=p;no_proxy=minio.corp.test:8510", None),
            ("http_proxy=p;no_proxy=minio.corp.test:80,orp.test,minio,", Some("p")),
        ] {
            let pairs = || variables.split(';').filter_map(|pair| pair.split_once('='));
            let proxies = Proxies::read(|name| Some(pairs().find(|it| it.0 == name)?.1.into()));
            assert_eq!(proxies.choose(&url).map(Proxy::host), expected, "{variables}");
        }
    }
}
