//! Incoming peer and client connections during startup. One thread polls them until the cores
//! start.
//!
//! Invariant: nothing blocks. Each poll reads only bytes that have arrived, so an idle or endless
//! sender delays no other session.

use std::io::{ErrorKind, Read, Result, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::acl::user::User;
use base::config::Config;
use base::machine::tls::{HELLO_BEGIN, TLS_AT_PLAIN_PORT};
use base::proxy::{Header, ProxyNetworks};
use base::resp::is_http_request;
use base::resp::parser::{ParseLimits, Parsed, Parser};
use engine::args::Args;
use replication::link::channel::Binding;
use replication::link::proof::Exchange;
use runtime::socket::{Listening, listen_early};
use runtime::tls::{Acceptor, NodeTls, Rules, Session};
use server_core::admin::hello::{HELLO_UNAUTHENTICATED, Hello};
use server_core::connection::ReplyMode;

use super::early_replies::EarlyClient;
use super::startup_auth::StartupAuth;

/// Maximum concurrent sessions. One more evicts the session that has been idle longest.
const SESSIONS_MAX: usize = 256;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a command. Commands served during startup are short.
const COMMAND_BYTES_MAX: usize = 16 * 1024;
const READ_BYTES_MAX: usize = 4096;

/// A set of listeners and their open sessions.
pub(crate) struct PeerSessions {
    /// One per address.
    listeners: Vec<TcpListener>,
    sessions: Vec<PeerSession>,
    /// The port that speaks TLS.
    tls: Option<(u16, Arc<Acceptor>)>,
    /// Set on the peer port, which uses TLS if the peer starts a handshake.
    node_tls: Option<Arc<NodeTls>>,
    /// Empty on the peer port.
    proxy_networks: ProxyNetworks,
}

pub(crate) struct PeerSession {
    stream: TcpStream,
    /// The address of the socket, or the one that a proxy has named.
    peer: SocketAddr,
    /// The beginning of a PROXY header, while one is due.
    proxy_header: Option<Vec<u8>>,
    tls_session: Option<Box<Session>>,
    /// Set on the peer port if this server supports TLS between nodes.
    rules: Option<Arc<Rules>>,
    is_new: bool,
    last_received_at: Instant,
    /// Bytes received but not yet consumed.
    pub received: Vec<u8>,
    /// The user that a client acts as.
    user: Option<Arc<User>>,
    reply_mode: ReplyMode,
    client: EarlyClient,
    unsent_reply: Vec<u8>,
    /// The greetings exchanged on the peer port before authentication.
    pub exchange: Option<Box<Exchange>>,
}

impl PeerSessions {
    /// Listens on the peer port of every bind address, since the first may be loopback.
    pub(crate) fn listen_to_nodes(
        config: &Config,
        node_tls: Option<&Arc<NodeTls>>,
    ) -> std::result::Result<PeerSessions, String> {
        node_tls.map(|node_tls| node_tls.prepare()).transpose().map_err(|why| why.0)?;
        let addresses = config.bind.iter().map(|ip| SocketAddr::new(*ip, config.peer_port));
        let listeners = listen_early(&addresses.collect::<Vec<_>>(), config.tcp_keepalive_s);
        let listeners = listeners.map_err(|error| format!("{error} (--peer-port)"))?;
        Ok(PeerSessions { node_tls: node_tls.cloned(), ..PeerSessions::over(listeners) })
    }

    /// The listeners must be non-blocking.
    pub(crate) fn over(listeners: Vec<TcpListener>) -> PeerSessions {
        let (sessions, proxy_networks) = (Vec::new(), ProxyNetworks::default());
        PeerSessions { listeners, sessions, tls: None, node_tls: None, proxy_networks }
    }

    pub(crate) fn for_clients(self, config: &Config, tls: Option<Arc<Acceptor>>) -> PeerSessions {
        let tls = tls.map(|acceptor| (config.tls.port, acceptor));
        PeerSessions { tls, proxy_networks: config.proxy_networks.clone(), ..self }
    }

    pub(crate) fn copy_listeners(&self) -> Result<Listening> {
        let copies = self.listeners.iter().map(|listener| listener.try_clone());
        Ok(Listening::of(copies.collect::<Result<_>>()?))
    }

    /// The first listener's address.
    pub(crate) fn address(&self) -> Result<SocketAddr> {
        self.listeners.first().ok_or(ErrorKind::AddrNotAvailable)?.local_addr()
    }

    /// Accepts and reads, then calls `handle` for each session. Closes one if `handle` fails or
    /// returns false. Only listener errors are returned.
    pub(crate) fn hear(
        &mut self,
        mut handle: impl FnMut(&mut PeerSession) -> Result<bool>,
    ) -> Result<()> {
        for at in 0..self.listeners.len() {
            self.accept(at)?;
        }
        self.sessions.retain_mut(|session| {
            let keep_open = session.receive().and_then(|()| handle(session)).unwrap_or(false);
            keep_open
                && session.received.len() <= COMMAND_BYTES_MAX
                && session.last_received_at.elapsed() < IDLE_TIMEOUT
        });
        Ok(())
    }

    fn accept(&mut self, listener: usize) -> Result<()> {
        for _ in 0..SESSIONS_MAX {
            match self.listeners[listener].accept() {
                Ok((stream, peer)) => self.add_session(stream, peer)?,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // The client disconnected before the accept.
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
                Err(error) if is_out_of_resources(&error) => {
                    self.evict_idlest();
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn add_session(&mut self, stream: TcpStream, peer: SocketAddr) -> Result<()> {
        stream.set_nonblocking(true)?;
        if self.sessions.len() == SESSIONS_MAX {
            self.evict_idlest();
        }
        let session = match &self.tls {
            Some((port, acceptor)) if *port == stream.local_addr()?.port() => {
                Some(Box::new(acceptor.accept().map_err(std::io::Error::other)?))
            }
            _ => None,
        };
        let (last_received_at, received) = (Instant::now(), Vec::new());
        let rules = self.node_tls.as_ref().map(|node_tls| node_tls.rules()).transpose();
        let (rules, is_new) = (rules.map_err(std::io::Error::other)?, true);
        let (user, exchange) = (None, None);
        self.sessions.push(PeerSession {
            stream,
            peer,
            proxy_header: self.proxy_networks.contains(peer).then(Vec::new),
            tls_session: session,
            rules,
            is_new,
            last_received_at,
            received,
            user,
            reply_mode: ReplyMode::On,
            client: EarlyClient::default(),
            unsent_reply: Vec::new(),
            exchange,
        });
        Ok(())
    }

    fn evict_idlest(&mut self) {
        let idlest = (0..self.sessions.len()).min_by_key(|at| self.sessions[*at].last_received_at);
        idlest.map(|at| self.sessions.swap_remove(at));
    }
}

/// Whether the process or system is out of descriptors or memory. New connections stay queued.
fn is_out_of_resources(error: &std::io::Error) -> bool {
    let errnos = [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM];
    error.raw_os_error().is_some_and(|errno| errnos.contains(&errno))
}

impl PeerSession {
    fn receive(&mut self) -> Result<()> {
        let mut bytes = [0; READ_BYTES_MAX];
        match self.stream.read(&mut bytes) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(len) => {
                self.last_received_at = Instant::now();
                self.on_received(&bytes[..len])
            }
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    fn on_received(&mut self, bytes: &[u8]) -> Result<()> {
        if let Some(mut received) = self.proxy_header.take() {
            received.extend_from_slice(bytes);
            return self.read_proxy_header(received);
        }
        if std::mem::take(&mut self.is_new)
            && let Some(rules) = self.rules.as_ref().filter(|_| bytes[0] == HELLO_BEGIN[0])
        {
            self.tls_session = Some(Box::new(rules.accept().map_err(std::io::Error::other)?));
        }
        let mut keep = |plain: &[u8]| self.received.extend_from_slice(plain);
        let Some(session) = &mut self.tls_session else {
            keep(bytes);
            return Ok(());
        };
        session.receive(bytes, keep).map_err(std::io::Error::other)?;
        let mut records = Vec::new();
        session.flush(&mut records);
        self.stream.write_all(&records)
    }

    fn read_proxy_header(&mut self, received: Vec<u8>) -> Result<()> {
        match Header::parse(&received, self.peer) {
            Header::Incomplete => self.proxy_header = Some(received),
            Header::Invalid => return Err(ErrorKind::InvalidData.into()),
            Header::Complete { client, len } => {
                self.peer = client;
                if len < received.len() {
                    self.on_received(&received[len..])?;
                }
            }
        }
        Ok(())
    }

    /// Whether this server supports TLS on this peer session.
    pub(crate) fn encrypts(&self) -> bool {
        self.rules.is_some()
    }

    /// The TLS channel binding, once the peer has sent data. `None` for plaintext.
    pub(crate) fn binding(&self) -> Result<Option<Binding>> {
        let Some((rules, session)) = self.rules.as_ref().zip(self.tls_session.as_ref()) else {
            return Ok(None);
        };
        rules.admit(session).map(|channel| Some(channel.binding)).map_err(std::io::Error::other)
    }

    /// Sends `bytes`. Fails if the socket buffer is full.
    pub(crate) fn say(&mut self, bytes: &[u8]) -> Result<()> {
        let Some(session) = &mut self.tls_session else { return self.stream.write_all(bytes) };
        let mut records = Vec::new();
        session.send(bytes, &mut records);
        self.stream.write_all(&records)
    }

    /// Serves a client during startup, using `reply` once the client is authenticated. Returns
    /// false to close the session.
    pub(crate) fn obey(
        &mut self,
        startup_auth: &StartupAuth,
        mut reply: impl FnMut(&mut EarlyClient, &[&[u8]]) -> Vec<u8>,
    ) -> Result<bool> {
        if self.received.starts_with(&HELLO_BEGIN) {
            return self.say(format!("-ERR {TLS_AT_PLAIN_PORT}\r\n").as_bytes()).map(|()| false);
        }
        self.user = self.user.take().or_else(|| startup_auth.anonymous());
        while self.send_due_reply()?
            && let Some(args) = self.next_command()?
        {
            if is_http_request(&args[0]) {
                return Ok(false);
            }
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            self.reply_mode = match self.reply_mode {
                ReplyMode::SkipNext => ReplyMode::Skipping,
                ReplyMode::Skipping => ReplyMode::On,
                mode => mode,
            };
            let reply = match &args[..] {
                [first] if first.eq_ignore_ascii_case(b"reset") => {
                    self.user = startup_auth.anonymous();
                    self.client = EarlyClient::default();
                    if self.reply_mode == ReplyMode::Off {
                        self.reply_mode = ReplyMode::On;
                    }
                    "+RESET\r\n".into()
                }
                [first, ..] if first.eq_ignore_ascii_case(b"quit") => {
                    self.say(b"+OK\r\n")?;
                    return Ok(false);
                }
                [first, ..] if first.eq_ignore_ascii_case(b"hello") => {
                    match self.authenticate_hello(startup_auth, &args) {
                        Ok(()) => reply(&mut self.client, &args),
                        Err(why) => format!("-{why}\r\n").into(),
                    }
                }
                [first, rest @ .., password]
                    if first.eq_ignore_ascii_case(b"auth") && rest.len() <= 1 =>
                {
                    match startup_auth.log_in(rest.first().copied(), password) {
                        Ok(user) => {
                            self.user = Some(user);
                            "+OK\r\n".into()
                        }
                        Err(why) => format!("-{why}\r\n").into(),
                    }
                }
                args => match startup_auth.refusal(self.user.as_deref(), self.peer.ip(), args) {
                    Some(why) => format!("-{why}\r\n").into(),
                    None if self.apply_client_reply(args) => "+OK\r\n".into(),
                    None => reply(&mut self.client, args),
                },
            };
            if self.reply_mode == ReplyMode::On {
                self.unsent_reply = reply;
            }
        }
        Ok(true)
    }

    /// Returns false while the last command's reply is delayed.
    fn send_due_reply(&mut self) -> Result<bool> {
        if self.client.reply_due_at.is_some_and(|due_at| Instant::now() < due_at) {
            return Ok(false);
        }
        let reply = std::mem::take(&mut self.unsent_reply);
        self.say(&reply).map(|()| true)
    }

    /// Returns whether the command is CLIENT REPLY. Refusing that would shift the client's replies.
    fn apply_client_reply(&mut self, args: &[&[u8]]) -> bool {
        self.reply_mode = match &args.join(&b' ').to_ascii_lowercase()[..] {
            _ if args.len() != 3 => return false,
            b"client reply on" => ReplyMode::On,
            b"client reply skip" if self.reply_mode != ReplyMode::Off => ReplyMode::SkipNext,
            b"client reply skip" | b"client reply off" => ReplyMode::Off,
            _ => return false,
        };
        true
    }

    /// Handles the authentication part of HELLO.
    fn authenticate_hello(
        &mut self,
        startup_auth: &StartupAuth,
        args: &[&[u8]],
    ) -> std::result::Result<(), String> {
        if let Some((user, password)) = Hello::parse(args)?.login {
            self.user = Some(startup_auth.log_in(Some(user), password)?);
        }
        match self.user.is_none() {
            true => Err(HELLO_UNAUTHENTICATED.into()),
            false => Ok(()),
        }
    }

    /// The arguments of the next complete command.
    pub(crate) fn next_command(&mut self) -> Result<Option<Vec<Vec<u8>>>> {
        let limits = ParseLimits { authenticated: false, bulk_bytes_max: COMMAND_BYTES_MAX as i64 };
        loop {
            let mut parser = Parser::default();
            let parsed =
                parser.parse(&self.received, limits).map_err(|_| ErrorKind::InvalidData)?;
            let (args, consumed) = match parsed {
                Parsed::Incomplete => return Ok(None),
                Parsed::Empty { consumed } => (Vec::new(), consumed),
                Parsed::Command { consumed, inline } => {
                    let text = if inline { &parser.inline_words } else { &self.received };
                    let args = Args::new(text, &parser.ranges);
                    (args.iter_from(0).map(<[u8]>::to_vec).collect(), consumed)
                }
            };
            self.received.drain(..consumed);
            if !args.is_empty() {
                return Ok(Some(args));
            }
        }
    }
}

impl Drop for PeerSession {
    fn drop(&mut self) {
        if let Some(session) = &mut self.tls_session {
            let mut records = Vec::new();
            session.close(&mut records);
            // The client may be gone.
            let _ = self.stream.write_all(&records);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_starting_server_sends_no_reply_that_the_client_has_declined() {
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        let mut sessions = PeerSessions::over(listen_early(&[address], 0).unwrap());
        let mut client = TcpStream::connect(sessions.address().unwrap()).unwrap();
        let commands = "CLIENT REPLY SKIP,GET 1,GET 2,CLIENT REPLY OFF,CLIENT REPLY SKIP,GET 3,\
                        GET 4,CLIENT REPLY ON,CLIENT REPLY OFF,RESET,CLIENT REPLY SKIP,RESET,\
                        GET 5,";
        client.write_all(commands.replace(',', "\r\n").as_bytes()).unwrap();
        let auth = StartupAuth::new(&Config::default());
        let reply = |_: &mut EarlyClient, args: &[&[u8]]| [b"-", args[1], b"\r\n"].concat();
        sessions.hear(|session| session.obey(&auth, reply)).unwrap();
        drop(sessions);
        assert_eq!(std::io::read_to_string(client).unwrap(), "-2\r\n+OK\r\n+RESET\r\n-5\r\n");
    }

    #[test]
    fn a_starting_server_reads_the_proxy_header() {
        let mut config = Config::default();
        config.set("proxy-protocol-from", "127.0.0.1").unwrap();
        let listeners = listen_early(&[SocketAddr::from(([127, 0, 0, 1], 0))], 0).unwrap();
        let mut sessions = PeerSessions::over(listeners).for_clients(&config, None);
        let mut client = TcpStream::connect(sessions.address().unwrap()).unwrap();
        for piece in ["PROXY TCP4 192.0.2.1 ", "127.0.0.1 7 8\r\nPING\r\n"] {
            client.write_all(piece.as_bytes()).unwrap();
            sessions.hear(|_| Ok(true)).unwrap();
        }
        let session = &sessions.sessions[0];
        assert_eq!(session.peer.to_string(), "192.0.2.1:7");
        assert_eq!(session.received, b"PING\r\n");
    }

    /// A new client is served despite a full set of idle sessions and an endless sender.
    #[test]
    fn sessions_do_not_block_new_clients() {
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        let mut peer_sessions = PeerSessions::over(listen_early(&[address], 0).unwrap());
        let address = peer_sessions.address().unwrap();
        let echo = |session: &mut PeerSession| {
            while let Some(args) = session.next_command()? {
                session.say(&args.concat())?;
            }
            Ok(true)
        };
        let mut endless = TcpStream::connect(address).unwrap();
        let mut idlest = Vec::new();
        for _ in 0..3 {
            idlest.extend((0..SESSIONS_MAX / 2).map(|_| TcpStream::connect(address).unwrap()));
            endless.write_all(b"PING\r\nPI").unwrap();
            peer_sessions.hear(echo).unwrap();
            endless.write_all(b"NG\r\n").unwrap();
            let mut asker = TcpStream::connect(address).unwrap();
            asker.write_all(b"*2\r\n$2\r\na \r\n$1\r\nb\r\n").unwrap();
            asker.set_nonblocking(true).unwrap();
            let mut reply = [0; 3];
            // A connection on loopback is there once `connect` returns, and so is what was written.
            peer_sessions.hear(echo).unwrap();
            asker.read_exact(&mut reply).unwrap();
            assert_eq!((&reply, peer_sessions.sessions.len() <= SESSIONS_MAX), (b"a b", true));
        }
        endless.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let mut reply = [0; 24];
        endless.read_exact(&mut reply).unwrap();
        assert_eq!(&reply, b"PINGPINGPINGPINGPINGPING");
        endless.write_all(&[b'x'; COMMAND_BYTES_MAX + 1]).unwrap();
        for _ in 0..=COMMAND_BYTES_MAX / READ_BYTES_MAX {
            peer_sessions.hear(echo).unwrap();
        }
        assert!(matches!(endless.read(&mut reply), Ok(0) | Err(_)));
    }
}
