//! The metrics port: `/metrics` and the health probes. A dedicated thread serves it from before
//! recovery until the cores have stopped, and never blocks on a connection or a core.
//!
//! `http` handles one connection. `rounds` queries the cores and builds the responses.

pub mod http;
mod rounds;

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use base::config::Config;
use base::directory::error::StartError;
use base::limits::{METRICS_CONNECTIONS_MAX, METRICS_TICK_MS};
use http::{Exchange, Route};
use rounds::{Health, Mailbox, Scrape};
use runtime::socket::listen_early;
use runtime::threads::Messenger;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use server_core::metrics::probe::ProbeRequest;

const LOADING: &str = "this node loads its data, or waits for its cluster";

/// The port closes when this is dropped.
pub struct Endpoint {
    mailbox: Arc<Mailbox>,
    shutdown: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    /// Maximum number of open file descriptors.
    pub descriptors: usize,
}

impl Endpoint {
    /// `None` without a metrics port.
    pub fn open(config: &Config) -> Result<Option<Endpoint>, StartError> {
        let port = config.metrics.port;
        if port == 0 {
            return Ok(None);
        }
        let mut others = config.client_ports().chain([config.discovery.sentinel_port]);
        if others.any(|other| other == port) || config.peer_port == port {
            return Err(format!("--metrics-port {port} is another port of this server").into());
        }
        let listeners = listen_early(&config.metrics_addresses(), 0)
            .map_err(|error| format!("--metrics-port: {error}"))?;
        // Two extra: the mailbox, and a connection accepted before the oldest is closed.
        let descriptors = listeners.len() + METRICS_CONNECTIONS_MAX + 2;
        let failed = |error: std::io::Error| format!("cannot serve --metrics-port: {error}");
        let mailbox = Arc::new(Mailbox::new().map_err(failed)?);
        let shutdown = Arc::new(AtomicBool::new(false));
        let server = Server {
            listeners,
            exchanges: Vec::new(),
            health: Health::new(&mailbox, || ProbeRequest::Liveness, None),
            ready: Health::new(&mailbox, || ProbeRequest::Readiness, Some(LOADING)),
            synced: Health::new(&mailbox, || ProbeRequest::Synced, Some(LOADING)),
            scrape: Scrape::new(&mailbox),
            mailbox: mailbox.clone(),
        };
        let builder = std::thread::Builder::new().name("metrics".into());
        let thread_shutdown = shutdown.clone();
        let thread = Some(builder.spawn(move || server.run(&thread_shutdown)).map_err(failed)?);
        Ok(Some(Endpoint { mailbox, shutdown, thread, descriptors }))
    }

    /// Connects the endpoint to the running cores, after recovery.
    pub(crate) fn attach(&self, cores: Messenger) {
        self.mailbox.cores.get_or_init(|| cores);
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.shutdown.store(true, Ordering::Release);
        self.mailbox.ring();
        // A panic has been reported on the thread.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Server {
    listeners: Vec<TcpListener>,
    /// Oldest first.
    exchanges: Vec<Exchange>,
    health: Health,
    ready: Health,
    synced: Health,
    scrape: Scrape,
    mailbox: Arc<Mailbox>,
}

impl Server {
    fn run(mut self, shutdown: &AtomicBool) {
        while !shutdown.load(Ordering::Acquire) {
            self.wait();
            self.accept();
            let now = Instant::now();
            self.exchanges.retain_mut(|exchange| exchange.advance(now));
            self.answer(now);
        }
    }

    fn wait(&self) {
        let listeners = self.listeners.iter().map(|it| PollFd::new(it, PollFlags::IN));
        let exchanges = self.exchanges.iter().filter_map(Exchange::interest);
        let wakeup = PollFd::new(&self.mailbox.event, PollFlags::IN);
        let mut watched: Vec<PollFd<'_>> = listeners.chain(exchanges).chain([wakeup]).collect();
        let tick = Timespec { tv_sec: 0, tv_nsec: METRICS_TICK_MS as i64 * 1_000_000 };
        // The result does not matter: the caller checks every socket next.
        let _ = poll(&mut watched, (!self.exchanges.is_empty()).then_some(&tick));
        self.mailbox.silence();
    }

    /// Accepts one connection per listener, so that a burst cannot evict unread connections.
    fn accept(&mut self) {
        for listener in &self.listeners {
            let stream = match listener.accept() {
                Ok((stream, _)) => stream,
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => continue,
                Err(_) => {
                    // Out of descriptors or memory. Back off: the listener stays readable.
                    std::thread::sleep(Duration::from_millis(METRICS_TICK_MS));
                    continue;
                }
            };
            // Idle connections must not lock out a health probe.
            if self.exchanges.len() == METRICS_CONNECTIONS_MAX {
                let idle = self.exchanges.iter().position(|it| it.awaited().is_none());
                self.exchanges.remove(idle.unwrap_or(0));
            }
            self.exchanges.extend(Exchange::new(stream));
        }
    }

    fn answer(&mut self, now: Instant) {
        let is_awaited = |route| self.exchanges.iter().any(|it| it.awaited() == Some(route));
        let health = self.health.advance(is_awaited(Route::Health), now);
        let ready = self.ready.advance(is_awaited(Route::Readiness), now);
        let synced = self.synced.advance(is_awaited(Route::Synced), now);
        let metrics = self.scrape.advance(is_awaited(Route::Metrics), now);
        for exchange in &mut self.exchanges {
            let response = match exchange.awaited() {
                Some(Route::Health) => health.as_ref(),
                Some(Route::Readiness) => ready.as_ref(),
                Some(Route::Synced) => synced.as_ref(),
                Some(Route::Metrics) => metrics.as_ref(),
                None => None,
            };
            if let Some(response) = response {
                exchange.respond(response);
            }
        }
    }
}
