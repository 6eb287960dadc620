//! `quoring-ctl console`: a read-only web console. It is an ordinary client of the nodes (ADR 77).
//!
//! Invariant: all that a page shows was fetched with the credentials of its own session.
//!
//! - `site`: routes, logins and the defences against other web pages. `pages`: templates.
//! - `nodes`: one login's connections. `snapshot`: the cluster at one moment.
//! - `health`: findings and remedies. `plots`: time series. `activity`: slow commands and keys.
//! - `names`: the bytes of clients as text.

pub(super) mod activity;
pub(super) mod health;
pub(super) mod names;
pub(super) mod nodes;
mod pages;
pub(super) mod plots;
mod site;
pub(super) mod snapshot;

use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use anyhow::{Context as _, Error, Result, ensure};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use site::Site;
pub(super) use site::random_token;
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::client::Server;
use super::members::Addresses;

pub(super) const LISTEN_DEFAULT: &str = "127.0.0.1:8379";
const CONNECTIONS_MAX: usize = 256;
const THREADS_MAX: usize = 32;
/// A login with a token of 16 KiB, percent-encoded.
const BODY_BYTES_MAX: usize = 64 << 10;
const READ_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(clap::Args)]
pub struct Options {
    /// Address of the web page, which has no TLS of its own
    #[arg(long, value_name = "IP:PORT", default_value = LISTEN_DEFAULT)]
    listen: SocketAddr,
    /// Host name under which a proxy serves the console; may be repeated
    #[arg(long, value_name = "NAME")]
    allow_host: Vec<String>,
    #[command(flatten)]
    addresses: Addresses,
}

impl Options {
    pub(super) fn local(listen: SocketAddr, addresses: Addresses) -> Options {
        Options { listen, allow_host: Vec::new(), addresses }
    }
}

/// Runs until SIGINT, SIGTERM or SIGHUP.
pub fn run(options: &Options, server: Server, out: &mut impl Write) -> Result<bool> {
    let mut console = Console::bind(options, server)?;
    writeln!(out, "The console is at {}", console.url())?;
    out.flush()?;
    while console.serve_for(Duration::from_secs(60)) {}
    Ok(true)
}

pub(super) struct Console {
    signals: Vec<Signal>,
    runtime: tokio::runtime::Runtime,
    site: Arc<Site>,
    address: SocketAddr,
}

impl Console {
    pub(super) fn bind(options: &Options, server: Server) -> Result<Console> {
        let Options { listen, allow_host, addresses } = options;
        ensure!(
            listen.ip().is_loopback() || !allow_host.is_empty(),
            "passwords would reach {listen} unencrypted. Listen on 127.0.0.1, or put a TLS proxy \
             in front and name its host with --allow-host"
        );
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().max_blocking_threads(THREADS_MAX).build()?;
        let listener = runtime.block_on(TcpListener::bind(listen));
        let listener =
            listener.with_context(|| format!("cannot listen on {listen}; see --listen"))?;
        let address = listener.local_addr()?;
        let site = Arc::new(Site::new(server, addresses.clone(), address, allow_host)?);
        runtime.spawn(accept(listener, Arc::clone(&site)));
        let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
        let signals =
            runtime.block_on(async { kinds.into_iter().map(signal).collect::<Result<_, _>>() })?;
        Ok(Console { signals, runtime, site, address })
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}/", self.address)
    }

    /// Returns false once the process is asked to stop.
    pub(crate) fn serve_for(&mut self, time: Duration) -> bool {
        self.site.expire_sessions();
        let stop = std::future::poll_fn(|context| {
            let is_signalled = self.signals.iter_mut().any(|it| it.poll_recv(context).is_ready());
            if is_signalled { Poll::Ready(()) } else { Poll::Pending }
        });
        self.runtime.block_on(async { timeout(time, stop).await.is_err() })
    }
}

async fn accept(listener: TcpListener, site: Arc<Site>) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            // The process may be out of file descriptors.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let site = Arc::clone(&site);
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(READ_TIMEOUT)
            .serve_connection(
                TokioIo::new(stream),
                service_fn(move |it| serve(Arc::clone(&site), it)),
            );
        tokio::spawn(async move { (connection.await, slot) });
    }
}

async fn serve(site: Arc<Site>, request: Request<Incoming>) -> Result<Response<String>> {
    let (head, body) = request.into_parts();
    let body = timeout(READ_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await?;
    let body = body.map_err(Error::msg)?.to_bytes();
    tokio::task::spawn_blocking(move || site.respond(&head, &body)).await?
}
