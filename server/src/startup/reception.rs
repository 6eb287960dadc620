//! Answers clients during startup with the reason why the server is not ready. The listening
//! sockets are then handed to the cores, so no connection attempt is refused in between.

use std::io::Result;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use base::config::Config;
use base::directory::identity::Identity;
use base::refusal::RefusalKind;
use runtime::error::RuntimeError;
use runtime::socket::{Listening, listen_early};
use runtime::tls::Acceptor;
use storage::progress;

use super::early_replies::{EarlyClient, EarlyServer};
use super::join_requests::LOOK_PERIOD;
use super::peer_sessions::{PeerSession, PeerSessions};
use super::startup_auth::StartupAuth;

pub(super) const AWAITS_CLUSTER: &str = RefusalKind::AwaitsCluster.text();

pub(crate) struct Reception {
    peer_sessions: PeerSessions,
    startup_auth: StartupAuth,
    server: EarlyServer,
}

impl Reception {
    /// Fails if a client port is in use.
    pub(crate) fn open(
        config: &Config,
        tls: Option<Arc<Acceptor>>,
    ) -> std::result::Result<Reception, RuntimeError> {
        let on = |port| config.bind.iter().map(move |ip| SocketAddr::new(*ip, port));
        let addresses: Vec<_> = config.client_ports().flat_map(on).collect();
        let listeners = listen_early(&addresses, config.tcp_keepalive_s)?;
        let is_node = config.cluster.is_some()
            || config.join.is_some()
            || Identity::load(&config.dir).is_ok_and(|identity| identity.is_member());
        Ok(Reception {
            peer_sessions: PeerSessions::over(listeners).for_clients(config, tls),
            startup_auth: StartupAuth::new(config),
            server: EarlyServer { discovery: config.discovery.clone(), is_node },
        })
    }

    /// The first address listened on.
    pub(crate) fn address(&self) -> Result<SocketAddr> {
        self.peer_sessions.address()
    }

    /// Serves the commands received so far. `handle` may override the default replies; `why` says
    /// what the server is waiting for.
    pub(crate) fn hear(
        &mut self,
        why: &str,
        mut handle: impl FnMut(&[&[u8]]) -> Option<String>,
    ) -> Result<()> {
        let startup_auth = &self.startup_auth;
        let mut reply = |client: &mut EarlyClient, args: &[&[u8]]| match handle(args) {
            Some(line) => format!("{line}\r\n").into(),
            None => self.server.reply(client, args, why),
        };
        self.peer_sessions.hear(|session: &mut PeerSession| session.obey(startup_auth, &mut reply))
    }

    /// Serves clients on a separate thread during recovery. If the spawn fails, clients wait.
    pub(crate) fn hear_meanwhile(self) -> ReceptionThread {
        let should_stop = Arc::new(AtomicBool::new(false));
        let listeners = self.peer_sessions.copy_listeners();
        let stop_flag = should_stop.clone();
        let (peer_port, opened) = mpsc::channel::<PeerSessions>();
        let serve = move || {
            let (mut reception, mut peers) = (self, None);
            while !stop_flag.load(Ordering::Acquire) {
                peers = opened.try_recv().ok().or(peers);
                peers.take_if(|it| it.hear(|_| Ok(false)).is_err());
                if let Err(error) = reception.hear(&progress::text(), |_| None) {
                    tracing::warn!(
                        "cannot answer clients during startup: {error}. Startup continues"
                    );
                    break;
                }
                std::thread::sleep(LOOK_PERIOD);
            }
        };
        let thread = std::thread::Builder::new().name("reception".into()).spawn(serve).ok();
        ReceptionThread { listeners, peer_port, should_stop, thread }
    }
}

/// Handle of the thread that answers clients during recovery. Dropping it stops the thread.
pub(crate) struct ReceptionThread {
    listeners: Result<Listening>,
    peer_port: mpsc::Sender<PeerSessions>,
    should_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl ReceptionThread {
    /// Accepts and closes connections at the peer port. Peers that have started then know that this
    /// node is about to, and delay their first election (`docs/adr/0141`).
    pub(crate) fn show_to_peers(&self, config: &Config) {
        // The cores report a port that is in use.
        if let Ok(peers) = PeerSessions::listen_to_nodes(config, None) {
            let _ = self.peer_port.send(peers);
        }
    }

    /// Stops the thread and returns the listeners for the cores. Accepted clients must reconnect.
    pub(crate) fn end(mut self) -> Result<Listening> {
        self.stop();
        let listeners = std::mem::replace(&mut self.listeners, Ok(Listening::default()))?;
        listeners.await_clients()?;
        Ok(listeners)
    }

    fn stop(&mut self) {
        self.should_stop.store(true, Ordering::Release);
        // The thread exits within one `LOOK_PERIOD`.
        self.thread.take().map(JoinHandle::join);
    }
}

impl Drop for ReceptionThread {
    fn drop(&mut self) {
        self.stop();
    }
}
