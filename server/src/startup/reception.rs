//! Answers clients during startup with the reason why the server is not ready. The listening
//! sockets are then handed to the cores, so no connection attempt is refused in between.

use std::io::Result;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use base::config::Config;
use base::directory::identity::Identity;
use base::refusal::RefusalKind;
use runtime::error::RuntimeError;
use runtime::signals;
use runtime::socket::{Listening, listen_early};
use runtime::tls::Acceptor;
use server_core::admin::hello::{Hello, hello_early};
use storage::progress;

use super::join_requests::LOOK_PERIOD;
use super::peer_sessions::{PeerSession, PeerSessions};
use super::startup_auth::StartupAuth;

pub(super) const AWAITS_CLUSTER: &str = RefusalKind::AwaitsCluster.text();

pub(crate) struct Reception {
    peer_sessions: PeerSessions,
    startup_auth: StartupAuth,
    /// The reported role. A cluster node cannot be the leader before it is ready.
    role: &'static str,
    mode: &'static str,
    version: String,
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
        let role =
            if is_node && !config.discovery.follower_acts_as_master() { "slave" } else { "master" };
        Ok(Reception {
            peer_sessions: PeerSessions::over(listeners).with_tls(config.tls.port, tls),
            startup_auth: StartupAuth::new(config),
            role,
            mode: config.discovery.mode(),
            version: config.discovery.version_text(),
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
        let role = self.role;
        let mode = self.mode;
        let reply = |args: &[&[u8]]| {
            handle(args).unwrap_or_else(|| loading_reply(args, why, role, mode, &self.version))
        };
        let mut reply = reply;
        self.peer_sessions.hear(|session: &mut PeerSession| session.obey(startup_auth, &mut reply))
    }

    /// Serves clients on a separate thread during recovery. If the spawn fails, clients wait.
    pub(crate) fn hear_meanwhile(self) -> ReceptionThread {
        let should_stop = Arc::new(AtomicBool::new(false));
        let listeners = self.peer_sessions.copy_listeners();
        let stop_flag = should_stop.clone();
        let serve = move || {
            let mut reception = self;
            while !stop_flag.load(Ordering::Acquire) {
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
        ReceptionThread { listeners, should_stop, thread }
    }
}

/// Handle of the thread that answers clients during recovery. Dropping it stops the thread.
pub(crate) struct ReceptionThread {
    listeners: Result<Listening>,
    should_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl ReceptionThread {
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

/// Replies like a Redis server that is loading, so that clients retry. Connection settings are
/// acknowledged but not stored, since the connection will be closed.
fn loading_reply(args: &[&[u8]], why: &str, role: &str, mode: &str, version: &str) -> String {
    let is = |index: usize, name: &str| {
        args.get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(name.as_bytes()))
    };
    if is(0, "info") {
        return info(why, role, mode, version);
    }
    if is(0, "hello") {
        let protocol = Hello::parse(args).ok().and_then(|hello| hello.protocol);
        let role = if role == "slave" { "replica" } else { role };
        return hello_early(protocol.unwrap_or_default(), role, mode, version);
    }
    if is(0, "shutdown") {
        // The signal thread ends the process, which closes this connection.
        signals::ask_for_end();
    }
    // Only with these options can a client cache values that it has not read here.
    let tracks_others = (3..args.len()).any(|index| is(index, "bcast") || is(index, "redirect"));
    let is_setting = ["setname", "setinfo", "no-evict", "no-touch"].iter().any(|name| is(1, name))
        || is(1, "tracking") && !tracks_others;
    if is(0, "select") || is(0, "client") && is_setting {
        return "+OK".into();
    }
    format!("-LOADING {why}")
}

fn info(why: &str, role: &str, mode: &str, version: &str) -> String {
    let text = format!(
        "# Server\r\nredis_version:{version}\r\nquoring_version:{}\r\n\
         redis_mode:{mode}\r\nprocess_id:{}\r\nquoring_ready:0\r\nquoring_waits_for:{why}\r\n\
         \r\n# Replication\r\nrole:{role}\r\n\r\n# Persistence\r\nloading:1\r\n{}",
        env!("CARGO_PKG_VERSION"),
        std::process::id(),
        progress::info(),
    );
    format!("${}\r\n{text}", text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starting_server_accepts_the_handshake_of_a_caching_library() {
        let reply = |command: &str| {
            let args = Vec::from_iter(command.split(' ').map(str::as_bytes));
            loading_reply(&args, "data", "master", "standalone", "7.4.0")
        };
        for command in ["CLIENT TRACKING ON OPTIN", "client no-touch on", "CLIENT NO-EVICT ON"] {
            assert_eq!(reply(command), "+OK", "{command}");
        }
        for command in ["CLIENT TRACKING ON BCAST", "CLIENT TRACKING ON REDIRECT 1", "GET a"] {
            assert_eq!(reply(command), "-LOADING data", "{command}");
        }
    }
}
