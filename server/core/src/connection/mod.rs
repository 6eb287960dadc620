//! A client connection: pending input, pending replies and session state. Owned by one core. A
//! tunnel is the connection by which a follower proxies the client to the leader.

mod affinity;
mod cut;
pub(crate) mod departure;
pub mod filter;
mod held_messages;
mod kept;
pub mod listener;
mod load;
pub mod login;
pub(crate) mod meter;
pub(crate) mod order;
pub mod pieces;
pub mod presented_role;
pub(crate) mod publication;
pub mod query;
pub mod replies;
mod reply_check;
mod reply_mode;
pub(crate) mod session;
pub(crate) mod subscriptions;
pub mod timeout;
mod transaction;
pub mod tunnel;
pub mod waiting;
pub mod watched;

use std::net::SocketAddr;

use base::config::Config;
use base::limits::{TUNNEL_BYTES_MAX, TUNNEL_COMMANDS_MAX, UNSENT_REPLY_BYTES_MAX};
use base::machine::io::{ConnId, Now};
use base::machine::rdb_transfer::RdbTransfer;
use base::resp::parser::Parser;
use departure::Departure;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::SETS_REPLY_MODE;
use engine::reply::{Protocol, Reply};
use engine::table::alloc_size;
use faults::Fault;
use listener::ObserverState;
use login::Login;
use pieces::SplitCommand;
use publication::HeldMessages;
use query::QueryBuffer;
use replication::group::NodeId;
use replies::Replies;
use reply_check::ReplyCheck;
pub use reply_mode::ReplyMode;
use subscriptions::{Kind, Subscriptions};
pub(crate) use transaction::CostClass;
pub use transaction::Transaction;
use tunnel::{Tunnel, TunnelWait};
use waiting::Waiting;
use watched::Watched;

/// The options of REPLCONF, and the transfer that SYNC began.
#[derive(Debug, Default)]
pub struct SyncState {
    pub supports_eof_marker: bool,
    pub is_rdb_only: bool,
    pub omits_keys: bool,
    pub is_running: bool,
    /// `None` while a background thread has it.
    pub transfer: Option<Box<RdbTransfer>>,
}

#[derive(Debug)]
pub struct Connection {
    pub id: ConnId,
    /// As CLIENT ID gives it: unique in the process, never used again.
    pub client_id: u64,
    pub peer: SocketAddr,
    pub local: SocketAddr,
    /// Bytes received but not run.
    pub query: QueryBuffer,
    pub parser: Parser,
    pub replies: Replies,
    pub waiting: Waiting,
    /// The rest of a command with very many keys or channels, which runs in pieces.
    pub pieces: Option<Box<SplitCommand>>,
    pub db: u16,
    pub protocol: Protocol,
    pub login: Login,
    pub(crate) meter: meter::Meter,
    pub transaction: Option<Transaction>,
    pub watched: Watched,
    /// `None` without subscriptions.
    pub subscriptions: Option<Box<Subscriptions>>,
    /// On a follower: the client has subscriptions at the leader.
    pub subscribed_upstream: bool,
    pub listening: ObserverState,
    pub reply_mode: ReplyMode,
    /// Per local shard, the last log index on which a command without a reply depends. Kept until
    /// that entry is released (committed, along with the rest of its transaction).
    pub unreleased: Vec<(u16, u64)>,
    pub(crate) messages: HeldMessages,
    pub name: Vec<u8>,
    pub library_name: Vec<u8>,
    pub library_version: Vec<u8>,
    pub no_evict: bool,
    pub no_touch: bool,
    pub session_flags: filter::SessionFlags,
    /// READONLY: reads are answered here where another node leads.
    pub reads_replica: bool,
    /// CLIENT MAINT_NOTIFICATIONS: the client is notified when a shard's leader moves.
    pub hears_moves: bool,
    /// This node gave up leadership after the client connected. The client's next read gets MOVED
    /// despite READONLY, which some clients send to leaders too.
    pub expects_leader: bool,
    /// Connected through the Sentinel port.
    pub is_sentinel: bool,
    /// The shard range of the per-core port that the client used, here or on a follower.
    /// Keyspace-wide commands are limited to it.
    pub scope: Option<(u16, u16)>,
    /// On a follower: the proxy state.
    pub tunnel: Option<Box<Tunnel>>,
    /// For a proxied client: the follower that it is connected to.
    pub speaker: Option<NodeId>,
    /// The final message to that follower.
    pub farewell: Option<&'static [u8]>,
    /// One item per replay of proxy-queued commands at the front of `query`. Each holds the
    /// client's open transaction, which is suspended until that replay ends.
    pub replays: Vec<Option<Transaction>>,
    /// The leader changed since WATCH, so the watched keys count as modified.
    pub watch_lost: bool,
    /// Close after the pending replies are sent.
    pub closing: bool,
    /// Close without sending them, as soon as its messages are published.
    pub is_dropped: bool,
    /// End of input was reached, or a client drain has cut the input.
    pub ended: bool,
    pub(crate) departure: Departure,
    /// A send has failed, so replies are dropped.
    pub unheard: bool,
    /// `query` holds no complete command.
    pub needs_bytes: bool,
    /// The next input is the rest of a refused command.
    pub(crate) skipper: Option<Box<base::resp::skipper::Skipper>>,
    /// On the core's list of connections with something to send.
    pub dirty: bool,
    /// On the core's list of connections with commands to run.
    pub runnable: bool,
    /// On the list of connections whose wait condition is polled in each turn.
    pub polled: bool,
    /// The last error written by [`Connection::reply`], until a caller takes it.
    pub replied_error: Option<Box<[u8]>>,
    pub receive_paused: bool,
    /// When the unsent replies began to exceed the soft `client-output-buffer-limit`.
    pub soft_limit_since_ns: Option<u64>,
    /// When a send to this client last started or made progress.
    pub taken_ns: u64,
    /// Since when complete commands have been waiting to run.
    pub queued_ns: Option<u64>,
    /// Its multi-key commands are not split across cores before this time.
    pub no_scatter_until_ns: u64,
    /// Its script or transaction was rolled back because it needed another shard, and has not
    /// finished since.
    pub job_missed_shard: bool,
    /// How often the current command has waited for cold values.
    pub(crate) load_attempts: u8,
    pub created_ns: u64,
    pub last_active_ns: u64,
    pub last_command: Option<&'static CommandSpec>,
    /// The export last read, which is abandoned on disconnect.
    pub export_id: Option<i64>,
    pub sync: SyncState,
    pub commands_total: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// Memory usage when last measured.
    pub noted_bytes: usize,
    /// Its [`Replies::unsized_answers`] at that time.
    pub noted_answers: usize,
}

impl Connection {
    pub fn new(
        id: ConnId,
        client_id: u64,
        peer: SocketAddr,
        local: SocketAddr,
        login: Login,
        now: Now,
    ) -> Connection {
        Connection {
            id,
            client_id,
            peer,
            local,
            query: QueryBuffer::default(),
            parser: Parser::default(),
            replies: Replies::default(),
            waiting: Waiting::Nothing,
            pieces: None,
            db: 0,
            protocol: Protocol::Resp2,
            login,
            meter: Default::default(),
            transaction: None,
            watched: Watched::default(),
            subscriptions: None,
            subscribed_upstream: false,
            listening: ObserverState::default(),
            reply_mode: ReplyMode::On,
            unreleased: Vec::new(),
            messages: HeldMessages::default(),
            name: Vec::new(),
            library_name: Vec::new(),
            library_version: Vec::new(),
            no_evict: false,
            no_touch: false,
            expects_leader: false,
            session_flags: Default::default(),
            reads_replica: false,
            hears_moves: false,
            is_sentinel: false,
            scope: None,
            tunnel: None,
            speaker: None,
            farewell: None,
            replays: Vec::new(),
            watch_lost: false,
            closing: false,
            is_dropped: false,
            ended: false,
            departure: Departure::Stays,
            unheard: false,
            needs_bytes: false,
            skipper: None,
            dirty: false,
            runnable: false,
            polled: false,
            replied_error: None,
            receive_paused: false,
            soft_limit_since_ns: None,
            taken_ns: now.mono_ns,
            queued_ns: None,
            no_scatter_until_ns: 0,
            job_missed_shard: false,
            load_attempts: 0,
            created_ns: now.mono_ns,
            last_active_ns: now.mono_ns,
            last_command: None,
            export_id: None,
            sync: SyncState::default(),
            commands_total: 0,
            bytes_in: 0,
            bytes_out: 0,
            noted_bytes: 0,
            noted_answers: 0,
        }
    }

    /// Counts commands that are taken from the input.
    #[inline(always)]
    pub(crate) fn count_commands(&mut self, count: u64) {
        self.commands_total += count;
        self.replies.origin.count += count;
    }

    pub(crate) fn uncount_internal_command(&mut self) {
        self.commands_total -= 1;
        self.replies.origin.count -= 1;
    }

    /// The database of its next command, which may follow a SELECT in its transaction.
    pub(crate) fn queued_db(&self) -> u16 {
        self.transaction.as_ref().and_then(|transaction| transaction.db).unwrap_or(self.db)
    }

    /// Whether this is a client proxied by another node.
    pub(crate) fn is_tunnelled(&self) -> bool {
        self.speaker.is_some()
    }

    /// Whether the client connected directly to this core's own port.
    pub(crate) fn is_at_core_port(&self) -> bool {
        self.scope.is_some() && !self.is_tunnelled()
    }

    /// Whether the next command may run now.
    pub(crate) fn may_run(&self) -> bool {
        matches!(self.waiting, Waiting::Nothing) && !self.closing && self.pieces.is_none()
    }

    /// Whether its next commands wait until it has read some of their replies.
    pub(crate) fn must_read(&self) -> bool {
        self.replies.unsent_bytes() > UNSENT_REPLY_BYTES_MAX && !self.replies.allows_backlog
    }

    /// Whether a follower stops reading from the leader until this client has read. A subscriber's
    /// output limit applies instead, so that its subscriptions can follow a hand-over at once.
    pub(crate) fn pauses_upstream(&self) -> bool {
        // A former leader runs no more commands, and may be about to stop. So its last replies are
        // read at once. So is the next leader's hello, which has a deadline.
        let is_urgent = |tunnel: &Tunnel| {
            tunnel.stale_leader_since_ns.is_some()
                || !matches!(tunnel.upstream, tunnel::Upstream::Open { .. })
        };
        self.must_read()
            && !self.subscribed_upstream
            && !self.tunnel.as_deref().is_some_and(is_urgent)
    }

    /// Whether the client is blocked on another client or node.
    pub(crate) fn waits_for_others(&self) -> bool {
        matches!(self.waiting, Waiting::Key(_) | Waiting::Nodes(_) | Waiting::Pause { .. })
            || self.blocks_upstream()
    }

    /// Buffers input that cannot run yet.
    pub fn keep(&mut self, bytes: &[u8]) {
        self.query.push(bytes, self.parser.bytes_wanted());
    }

    /// Whether the next command has an incomplete argument and needs at least `bytes_min` bytes.
    pub fn awaits_long_word(&self, bytes_min: usize) -> bool {
        let wanted = self.parser.bytes_wanted();
        wanted >= bytes_min && (1..wanted).contains(&self.query.len()) && !self.closing
    }

    /// Whether a command has begun to run, or to arrive in a buffer that the runtime may hold.
    pub(crate) fn has_partial_work(&self, long_word_bytes_min: usize) -> bool {
        self.pieces.is_some()
            || self.query.is_lent()
            || self.parser.bytes_wanted() >= long_word_bytes_min
    }

    /// Whether more replies are due from shards, independently of any client's action.
    pub(crate) fn awaits_shards(&self) -> bool {
        match self.replies.has_held() {
            true => self.replies.awaits_answer_soon() || self.replies.awaits_exec(),
            false => matches!(
                self.waiting,
                Waiting::Shard { .. } | Waiting::Trip { .. } | Waiting::Order { .. }
            ),
        }
    }

    /// Whether a complete command has not run, or its reply has not been passed to the runtime.
    #[inline]
    pub(crate) fn has_unfinished_requests(&self) -> bool {
        self.replies.has_held()
            || self.replies.has_ready()
            || !self.may_run()
            || self.is_tunnel_busy()
            || !self.query.is_empty() && !self.needs_bytes
    }

    /// Whether ready replies wait for the next ones, so that a pipeline costs one send. They do so
    /// only for requests that arrived with theirs: on a shared connection there is always a next.
    #[inline]
    pub(crate) fn delays_ready_replies(&self) -> bool {
        self.awaits_shards()
            && !self.replies.is_ready_plenty()
            && (!self.replies.has_overlapping_requests
                || Fault::RepliesAwaitLaterRequests.is_injected())
            || self.replies.ends_in_transaction() && self.awaits_muted_exec()
    }

    /// Whether an EXEC with CLIENT REPLY is under way. Redisson 3 loses its reply unless that
    /// arrives together with the last QUEUED.
    #[cold]
    fn awaits_muted_exec(&self) -> bool {
        let mutes = |it: &Transaction| it.specs.iter().any(|spec| spec.has(SETS_REPLY_MODE));
        let is_here = self.waiting.is_running() && self.transaction.as_ref().is_some_and(mutes);
        let is_at_leader = self.tunnel.as_ref().is_some_and(|it| it.queue.sets_reply_mode());
        (is_here || is_at_leader) && !self.replies.is_ready_plenty()
    }

    /// CLIENT REPLY OFF or SKIP: what its commands answer is not sent.
    pub fn is_silent(&self) -> bool {
        matches!(self.reply_mode, ReplyMode::Off | ReplyMode::Skipping)
    }

    /// Reserves a reply slot, which stays empty if replies are turned off.
    pub(crate) fn expect_answer(&mut self, ticket: u64, soon: bool) {
        let silent = self.is_silent();
        self.replies.expect_answer(ticket, soon, silent);
    }

    /// Reserves a reply slot for a forwarded command. `brief`: the reply is a status or a number.
    pub(crate) fn expect_forwarded(&mut self, ticket: u64, brief: bool, bytes: usize) {
        let silent = self.is_silent();
        self.replies.expect_forwarded(ticket, silent, brief, bytes);
    }

    /// Whether a reply, or a command without one, waits for an entry of `shard` after `released`.
    pub(crate) fn rests_on(&self, shard: u16, released: u64) -> bool {
        let silent_fences = self.unreleased.iter().copied();
        silent_fences
            .chain(self.replies.fences())
            .any(|(fence_shard, index)| fence_shard == shard && index > released)
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        self.subscribed_upstream || self.subscriptions.is_some()
    }

    /// On a follower: whether the client uses CLIENT TRACKING or MONITOR at the leader.
    pub(crate) fn listens_upstream(&self) -> bool {
        self.tunnel.as_ref().is_some_and(|tunnel| tunnel.observer.any())
    }

    /// On a follower: whether the leader sends this client pushes as well as replies.
    pub(crate) fn hears_upstream(&self) -> bool {
        self.subscribed_upstream || self.listens_upstream()
    }

    /// Whether its subscriptions and its tracking at this node can move to the next leader.
    pub(crate) fn can_listen_elsewhere(&self) -> bool {
        self.pieces.is_none()
            && !(self.listening.ends_with_leader() || self.is_sentinel || self.closing)
    }

    /// Whether it has sent MONITOR, here or to the leader.
    pub(crate) fn monitors(&self) -> bool {
        self.listening.monitors() || self.tunnel.as_ref().is_some_and(|it| it.observer.monitors)
    }

    /// The number of local subscriptions. Those made through a tunnel are counted by the leader.
    pub(crate) fn subscription_count(&self, kind: Kind) -> usize {
        self.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.count(kind))
    }

    /// Whether any proxied command is queued or in flight.
    pub(crate) fn is_tunnel_busy(&self) -> bool {
        self.tunnel.as_ref().is_some_and(|tunnel| !tunnel.queue.is_empty())
    }

    /// Whether the client has a blocking command at the leader.
    pub(crate) fn blocks_upstream(&self) -> bool {
        self.tunnel.as_ref().is_some_and(|tunnel| tunnel.queue.has_blocking())
    }

    /// Whether the current commands are replayed from the proxy queue, not read from the client.
    pub(crate) fn replays_own(&self) -> bool {
        !self.replays.is_empty()
    }

    fn open_transactions(&self) -> impl Iterator<Item = &Transaction> {
        self.transaction.iter().chain(self.replays.iter().flatten())
    }

    pub fn memory_bytes(&self) -> usize {
        let queued: usize = match self.transaction.is_some() || self.replays_own() {
            true => self.open_transactions().map(Transaction::memory_bytes).sum(),
            false => 0,
        };
        let subscribed =
            self.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.memory_bytes());
        let proxied = self.tunnel.as_ref().map_or(0, |tunnel| tunnel.memory_bytes());
        alloc_size(self.query.capacity())
            + self.parser.memory_bytes()
            + proxied
            + subscribed
            + queued
            + self.waiting.memory_bytes()
            + self.watched.memory_bytes()
            + self.messages.memory_bytes()
            + self.replies.memory_bytes()
            // All builds report the same size.
            + (size_of::<Connection>() - size_of::<ReplyCheck>())
    }

    /// Size of the buffered input and queued transactions, for limits and CLIENT LIST.
    pub(crate) fn query_bytes(&self) -> usize {
        let queued: usize = self.open_transactions().map(|open| open.bytes).sum();
        self.query.received_bytes() + queued
    }

    /// Writes a reply that does not depend on the keyspace.
    pub fn reply(&mut self, write: impl FnOnce(&mut Reply<'_>)) {
        let (out, start) = self.replies.begin();
        write(&mut Reply::new(out, self.protocol));
        if out.get(start) == Some(&b'-') {
            self.replied_error = Some(out[start + 1..].into());
        }
        self.silence(start);
    }

    /// With debug assertions, panics unless these bytes give each command one whole reply. A
    /// proxied client is checked by its follower.
    #[inline(always)]
    pub(crate) fn check_replies<'a>(&mut self, parts: impl IntoIterator<Item = &'a [u8]>) {
        if !cfg!(debug_assertions) || self.is_tunnelled() {
            return;
        }
        let is_idle = self.may_run()
            && !(self.replies.has_held() || self.is_tunnel_busy() || self.replays_own());
        if let Err(problem) = self.replies.check.on_send(parts, is_idle) {
            let command = self.last_command.map_or("none", |spec| spec.full_name);
            panic!("client {} was sent {problem}; its last command is {command}", self.client_id);
        }
    }

    pub(crate) fn reply_ok(&mut self) {
        self.reply(|reply| reply.ok());
    }

    pub(crate) fn reply_result(&mut self, result: Result<(), String>) {
        self.reply(|reply| match &result {
            Ok(()) => reply.ok(),
            Err(text) => reply.error(text),
        });
    }

    /// CLIENT REPLY OFF and SKIP: takes back the reply that begins there.
    #[inline]
    pub fn silence(&mut self, start: usize) {
        if self.is_silent() {
            self.replies.discard_from(start);
        }
    }

    /// Runs `action` now, and orders its reply after those that the leader still owes.
    pub(crate) fn behind_tunnel(&mut self, action: impl FnOnce(&mut Connection)) {
        let start = self.is_tunnel_busy().then(|| self.replies.begin().1);
        action(self);
        let output = start.map(|start| self.replies.take_from(start));
        if let Some(tunnel) = &mut self.tunnel {
            tunnel.queue.push_said(output.unwrap_or_default());
        }
    }

    /// Whether the client waits for its tunnel and can now continue.
    pub(crate) fn is_tunnel_ready(&self) -> bool {
        let Waiting::Tunnel { until, .. } = self.waiting else { return false };
        match (until, &self.tunnel) {
            (TunnelWait::Local, _) => !self.replies.has_held(),
            (_, None) => true,
            (_, Some(tunnel)) if tunnel.is_retiring => false,
            (TunnelWait::Room, Some(tunnel)) if !tunnel.is_half_closed => {
                tunnel.queue.bytes() <= TUNNEL_BYTES_MAX / 2
                    && tunnel.queue.len() <= TUNNEL_COMMANDS_MAX / 2
            }
            (TunnelWait::Room | TunnelWait::Empty, Some(tunnel)) => tunnel.queue.is_empty(),
        }
    }

    /// Whether an earlier command still awaits release. `released` is indexed by shard.
    pub(crate) fn has_unreleased(&mut self, released: &[u64]) -> bool {
        let released = |shard: u16| released[usize::from(shard)];
        self.replies.open(released);
        self.unreleased.retain(|(shard, index)| released(*shard) < *index);
        self.replies.has_held() || !self.unreleased.is_empty()
    }

    /// Whether a command may still take effect, or has taken effect without its reply being ready.
    /// Ending the connection's wait does not stop such a command.
    pub(crate) fn has_running_command(&self) -> bool {
        let is_running = self.waiting.is_running();
        self.replies.has_held() || is_running && !faults::Fault::RunningJobDenied.is_injected()
    }

    /// Whether each of its commands has been answered, or else has not begun.
    pub(crate) fn is_settled(&mut self, released: &[u64]) -> bool {
        let has_begun = match &self.waiting {
            Waiting::Key(blocked) => blocked.retrying,
            Waiting::Nothing
            | Waiting::Nodes(_)
            | Waiting::Pause { .. }
            | Waiting::Rate { .. }
            | Waiting::Release { .. }
            | Waiting::Tunnel { .. } => false,
            Waiting::Login { .. } => self.sync.is_running,
            _ => true,
        };
        !(has_begun || self.has_unreleased(released) || self.has_ready_replies())
    }

    /// Whether output is ready that could show outdated data. Messages and invalidations cannot.
    fn has_ready_replies(&self) -> bool {
        let has_only_pushes = || match (self.protocol, &self.subscriptions) {
            _ if self.is_tunnelled() => false,
            (Protocol::Resp2, Some(subscriptions)) => subscriptions.has_sent_all_replies,
            _ => self.replies.unsent_count() == Some(0),
        };
        self.replies.has_ready() && !has_only_pushes()
    }

    /// Makes EXEC fail, since a command has been refused with this error.
    #[cold]
    pub(crate) fn fail_queueing(&mut self, error: &[u8]) {
        let is_unseen = self.is_tunnelled() || self.replays_own();
        self.keep_trace(|| replies::kept::Trace::Rejected);
        if let Some(transaction) = self.transaction.as_mut().filter(|it| !it.failed) {
            transaction.failed = true;
            transaction.unseen_error = is_unseen.then(|| error.into());
        }
    }

    #[inline]
    pub(crate) fn is_at_replica_port(&self, config: &Config) -> bool {
        config.discovery.replica_port_offset != 0
            && config.replica_ports().any(|port| port == self.local.port())
    }
}
