//! Sockets and their options. The startup thread creates one listener per core and address, all
//! sharing the port. Each core creates its own outgoing peer sockets.

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base::config::unix_socket;
use base::machine::io::Port;
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};

use super::config::Config;
use super::error::RuntimeError;
use super::limits::{
    BIND_PAUSE_MS, BIND_TRIES, LISTEN_BACKLOG, PEER_KEEPALIVE_INTERVAL_S, PEER_KEEPALIVE_S,
    PEER_SILENCE_MS_MAX,
};

/// All listeners of one core: those of `Config::listen`, of `peer_listen`, then of `core_listen`.
pub type CoreListeners = Vec<(Port, OwnedFd)>;

/// The bound addresses, with the actual ports.
#[derive(Clone, Debug, Default)]
pub struct Addresses {
    pub clients: Vec<SocketAddr>,
    pub peers: Vec<SocketAddr>,
}

/// Client listeners opened before the cores start, one per address. The first runtime to start with
/// them takes them.
#[derive(Clone, Debug, Default)]
pub struct Listening {
    tcp: Arc<Mutex<VecDeque<TcpListener>>>,
    unix: Arc<Mutex<Option<OwnedFd>>>,
}

impl Listening {
    pub fn of(listeners: Vec<TcpListener>) -> Listening {
        Listening { tcp: Arc::new(Mutex::new(listeners.into())), unix: Arc::default() }
    }

    /// Switches the listeners to blocking mode.
    pub fn await_clients(&self) -> std::io::Result<()> {
        self.lock().iter().try_for_each(|listener| listener.set_nonblocking(false))
    }

    pub(crate) fn unix_listener(&self) -> MutexGuard<'_, Option<OwnedFd>> {
        self.unix.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_next(&self) -> Option<OwnedFd> {
        self.lock().pop_front().map(OwnedFd::from)
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<TcpListener>> {
        self.tcp.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Opens non-blocking listeners before the cores start.
pub fn listen_early(
    addresses: &[SocketAddr],
    keepalive_s: u32,
) -> Result<Vec<TcpListener>, RuntimeError> {
    let listen = |address: &SocketAddr| -> std::io::Result<TcpListener> {
        let fd = bind_with_retries(|| bind_one(*address, true, Port::Client, keepalive_s))?;
        net::listen(&fd, LISTEN_BACKLOG)?;
        let listener = TcpListener::from(fd);
        listener.set_nonblocking(true)?;
        Ok(listener)
    };
    let explain = |address: &SocketAddr| {
        let address = *address;
        move |error| RuntimeError::Listen { address, error }
    };
    addresses.iter().map(|address| listen(address).map_err(explain(address))).collect()
}

/// Listeners for `cores` cores.
pub(crate) fn listen_all(
    config: &Config,
    cores: usize,
) -> Result<(Vec<CoreListeners>, Addresses), RuntimeError> {
    let mut listeners: Vec<CoreListeners> = (0..cores).map(|_| Vec::new()).collect();
    let mut addresses = Addresses::default();
    let clients = config.listen.iter().map(|address| (Port::Client, *address));
    let peers = config.peer_listen.iter().map(|address| (Port::Peer, *address));
    for (port, mut address) in clients.chain(peers) {
        for (core, core_listeners) in listeners.iter_mut().enumerate() {
            let explain = |error: Errno| RuntimeError::Listen { address, error: error.into() };
            let bind = || bind_one(address, core == 0, port, config.keepalive_s);
            let early = if core == 0 { config.listening.take_next() } else { None };
            let fd = early.map_or_else(|| bind_with_retries(bind), Ok).map_err(explain)?;
            if core == 0 {
                address = local_address(&fd).map_err(explain)?;
            }
            core_listeners.push((port, fd));
        }
        match port {
            Port::Client => addresses.clients.push(address),
            Port::Peer => addresses.peers.push(address),
        }
    }
    let mut exclusive = Vec::new();
    for &(core, address) in &config.core_listen {
        let fd = bind_with_retries(|| bind_one(address, true, Port::Client, config.keepalive_s))
            .and_then(|fd| net::listen(&fd, LISTEN_BACKLOG).map(|()| fd));
        exclusive.push((
            core,
            fd.map_err(|error| RuntimeError::Listen { address, error: error.into() })?,
        ));
    }
    // Listen last, so that no client is queued for a core that never starts.
    for core_listeners in &listeners {
        let all = addresses.clients.iter().chain(&addresses.peers);
        for ((_, fd), address) in core_listeners.iter().zip(all) {
            net::listen(fd, LISTEN_BACKLOG)
                .map_err(|error| RuntimeError::Listen { address: *address, error: error.into() })?;
        }
    }
    for (core, fd) in exclusive {
        listeners[usize::from(core.0)].push((Port::Client, fd));
    }
    if let Some(fd) = config.listening.unix_listener().take() {
        listeners[0].push((Port::Client, fd));
    }
    Ok((listeners, addresses))
}

/// Fails if any socket has this address.
pub(crate) fn try_port_for_nodes(address: SocketAddr) -> Result<(), Errno> {
    bind_one(address, true, Port::Peer, 0).map(drop)
}

/// One running core's listener, after [`try_port_for_nodes`].
pub fn listen_to_nodes(address: SocketAddr) -> Result<OwnedFd, Errno> {
    let fd = bind_one(address, false, Port::Peer, 0)?;
    net::listen(&fd, LISTEN_BACKLOG)?;
    Ok(fd)
}

/// Creates a socket for connecting to a peer. Binds it to a suitable address of `local`, if any,
/// because peers know this node by those.
pub(crate) fn to_peer(address: SocketAddr, local: &[SocketAddr]) -> Result<OwnedFd, Errno> {
    let fd = stream_socket(address)?;
    set_options(&fd, Port::Peer, 0)?;
    let can_reach_peer = |local: &&SocketAddr| {
        let (from, to) = (local.ip(), address.ip());
        let is_same_kind = from.is_ipv4() == to.is_ipv4() && from.is_loopback() == to.is_loopback();
        is_same_kind && !from.is_unspecified()
    };
    if let Some(local) = local.iter().find(can_reach_peer) {
        // If the address is gone, let the kernel choose.
        let _ = net::bind(&fd, &SocketAddr::new(local.ip(), 0));
    }
    Ok(fd)
}

/// Binds, with a few tries while the port is still held by a process that has just ended.
pub(crate) fn bind_with_retries(
    bind: impl Fn() -> Result<OwnedFd, Errno>,
) -> Result<OwnedFd, Errno> {
    for _ in 1..BIND_TRIES {
        match bind() {
            Err(Errno::ADDRINUSE) => std::thread::sleep(Duration::from_millis(BIND_PAUSE_MS)),
            other => return other,
        }
    }
    bind()
}

fn stream_socket(address: SocketAddr) -> Result<OwnedFd, Errno> {
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)
}

/// The first socket binds alone, so that a port another process holds is refused; only then does it
/// share the port with the other cores' sockets.
fn bind_one(
    address: SocketAddr,
    first: bool,
    port: Port,
    keepalive_s: u32,
) -> Result<OwnedFd, Errno> {
    let fd = stream_socket(address)?;
    sockopt::set_socket_reuseaddr(&fd, true)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&fd, true)?;
    }
    if !first {
        sockopt::set_socket_reuseport(&fd, true)?;
    }
    net::bind(&fd, &address)?;
    if first {
        sockopt::set_socket_reuseport(&fd, true)?;
    }
    // Accepted sockets inherit these on Linux, which spares system calls for each client.
    set_options(&fd, port, keepalive_s)?;
    Ok(fd)
}

/// `keepalive_s` applies to clients, 0 for none.
fn set_options(fd: &OwnedFd, port: Port, keepalive_s: u32) -> Result<(), Errno> {
    sockopt::set_tcp_nodelay(fd, true)?;
    match port {
        Port::Client => set_keepalive_of_clients(fd, keepalive_s),
        Port::Peer => {
            sockopt::set_tcp_user_timeout(fd, PEER_SILENCE_MS_MAX)?;
            set_keepalive(fd, PEER_KEEPALIVE_S, PEER_KEEPALIVE_INTERVAL_S)
        }
    }
}

/// On a listener, applies to future connections. 0 disables probes.
pub(crate) fn set_keepalive_of_clients(fd: &OwnedFd, seconds: u32) -> Result<(), Errno> {
    match seconds {
        _ if sockopt::socket_domain(fd)? == AddressFamily::UNIX => Ok(()),
        0 => sockopt::set_socket_keepalive(fd, false),
        // As Redis: three probes within the same time again.
        _ => set_keepalive(fd, seconds, (seconds / 3).max(1)),
    }
}

fn set_keepalive(fd: &OwnedFd, idle_s: u32, interval_s: u32) -> Result<(), Errno> {
    sockopt::set_socket_keepalive(fd, true)?;
    sockopt::set_tcp_keepidle(fd, Duration::from_secs(u64::from(idle_s)))?;
    sockopt::set_tcp_keepintvl(fd, Duration::from_secs(u64::from(interval_s)))?;
    sockopt::set_tcp_keepcnt(fd, 3)
}

/// Both ends of an accepted connection. Fails if the client is gone already.
pub fn ends(fd: impl AsFd) -> Result<(SocketAddr, SocketAddr), Errno> {
    let peer = net::getpeername(&fd)?.ok_or(Errno::NOTCONN)?;
    if peer.address_family() == AddressFamily::UNIX {
        return Ok((unix_socket::ADDRESS, unix_socket::ADDRESS));
    }
    Ok((SocketAddr::try_from(peer)?, local_address(&fd)?))
}

fn local_address(fd: impl AsFd) -> Result<SocketAddr, Errno> {
    SocketAddr::try_from(net::getsockname(fd)?)
}

/// What to do after accept failed.
#[derive(Debug, PartialEq, Eq)]
pub enum AcceptFailure {
    /// A queued client disconnected: retry now.
    Again,
    /// Out of descriptors or memory: retry later.
    Later,
    /// The listener is broken.
    Fatal,
}

pub(crate) fn judge_accept(errno: i32) -> AcceptFailure {
    match errno {
        libc::ECONNABORTED
        | libc::EINTR
        | libc::EAGAIN
        | libc::EPROTO
        | libc::ENOPROTOOPT
        | libc::EOPNOTSUPP
        | libc::ENONET
        | libc::ENETDOWN
        | libc::EHOSTDOWN
        | libc::EHOSTUNREACH
        | libc::ENETUNREACH
        | libc::EPERM
        | libc::ETIMEDOUT
        | libc::ECANCELED => AcceptFailure::Again,
        libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM => AcceptFailure::Later,
        _ => AcceptFailure::Fatal,
    }
}
