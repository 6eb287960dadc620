//! A peer node: its addresses, its core count, and this core's links (connections) to it. A route
//! is the state of one link: due to be dialled, connecting, in its handshake, or established.

use std::net::SocketAddr;

use base::limits::GOSSIP_NS;
use base::machine::io::ConnId;
use base::placement::home_of;
use replication::ids::ShardId;
use replication::link::backoff::Backoff;
use replication::link::channel::Credential;
use replication::link::hello::CORE_UNKNOWN;
use replication::link::start::StartId;
use replication::version::Versions;

use super::addresses::Addresses;
use super::identity::LocalIdentity;

pub(super) struct Peer {
    pub addresses: Addresses,
    /// From the peer's latest hello.
    pub cores: Option<u16>,
    /// The cluster versions that the peer supports, as of its latest link.
    pub applied: Versions,
    /// The ID of the peer's process start, as of its latest link.
    pub start: StartId,
    /// The peer proved the newest token on its latest link.
    pub has_newest_token: bool,
    /// The TLS credential of the latest link; `None` for plaintext.
    pub credential: Option<Credential>,
    pub duplicate_check: DuplicateCheck,
    /// Ascending by link.
    pub routes: Vec<Route>,
    /// A dial that only verifies the peer's address.
    pub probe: Option<Route>,
    /// Set if the address changed while connected. Traffic on link 0 after this time shows that the
    /// peer is still at the link's address, so the change may be stale.
    pub doubted_ns: Option<u64>,
    /// Limits that check to once per link, so nodes that see different addresses do not flap.
    pub is_rechecked: bool,
    /// The peer has been logged as unreachable.
    pub told: bool,
}

/// Examines a new start ID from a peer that is still connected. Either it restarted before the old
/// link broke, or two processes run as one node.
#[derive(Clone, Copy, Default)]
pub(super) struct DuplicateCheck {
    start: StartId,
    /// When the old process was last seen alive during such an attempt, and how many times.
    last_alive_ns: u64,
    alive_count: u8,
}

impl DuplicateCheck {
    /// Signs of life required from the old process. A dead process's buffered data arrives in one
    /// read, or in a few if this process is paused in between.
    const LIVENESS_READS_MIN: u8 = 3;

    /// Records an attempt by `start`. Returns whether the connected process, whose last traffic
    /// came at `last_received_ns`, is certainly alive.
    pub(crate) fn on_attempt(
        &mut self,
        start: StartId,
        last_received_ns: u64,
        now_ns: u64,
    ) -> bool {
        if self.start != start {
            *self = DuplicateCheck { start, last_alive_ns: now_ns, alive_count: 0 };
        } else if (self.last_alive_ns + GOSSIP_NS / 2..=now_ns).contains(&last_received_ns) {
            // The range excludes future times, which predate a backward step of the clock.
            self.last_alive_ns = now_ns;
            self.alive_count = self.alive_count.saturating_add(1);
        }
        self.alive_count >= DuplicateCheck::LIVENESS_READS_MIN
    }
}

/// One of the links between the two nodes, that ends at this core.
pub(super) struct Route {
    pub link: u16,
    state: RouteState,
    /// It is up to this side to connect.
    is_dialler: bool,
    backoff: Backoff,
    /// Addresses that have failed since the last backoff.
    pub tried: usize,
    restart: RotationRestart,
}

/// Rotating through a peer's addresses may take seconds for each dead one. The rotation restarts
/// when the peer dials in from the likeliest address. Only once, so that the last address is tried
/// too.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RotationRestart {
    Unused,
    /// Restart if the attempt in progress fails.
    Wanted,
    Used,
}

#[derive(Clone, Copy)]
enum RouteState {
    /// To be connected at this time.
    Due {
        at_ns: u64,
    },
    Connecting {
        attempt: u64,
    },
    /// Connected, with the handshake in progress.
    Handshaking {
        conn: ConnId,
    },
    Established {
        conn: ConnId,
    },
}

/// The core at which a link ends, on a node with `cores` cores.
pub(super) fn core_of(link: u16, cores: Option<u16>) -> u16 {
    cores.map_or(CORE_UNKNOWN, |cores| link % cores)
}

impl Peer {
    pub(super) fn new(address: SocketAddr) -> Peer {
        let (applied, start) = (Versions::OWN, StartId::UNSAID);
        let (duplicate_check, addresses) = (DuplicateCheck::default(), Addresses::new(address));
        Peer {
            addresses,
            cores: None,
            applied,
            start,
            has_newest_token: false,
            credential: None,
            duplicate_check,
            routes: Vec::new(),
            probe: None,
            doubted_ns: None,
            is_rechecked: false,
            told: false,
        }
    }

    /// Sets the peer's address. If it changed, unconnected links redial at once.
    pub(super) fn move_to(&mut self, address: SocketAddr, now_ns: u64) {
        if self.addresses.know(address) {
            self.dial_anew(now_ns);
            self.doubted_ns =
                (self.is_linked() && !self.is_rechecked).then_some(now_ns + GOSSIP_NS);
        }
    }

    /// Gives up the connects in progress, and begins with the likeliest address.
    pub(crate) fn dial_anew(&mut self, now_ns: u64) {
        for route in self.routes.iter_mut().filter(|route| route.conn().is_none()) {
            route.state = RouteState::Due { at_ns: now_ns };
            route.backoff = Backoff::default();
            route.tried = 0;
        }
    }

    /// Ends the backoff of all links.
    pub(crate) fn hurry(&mut self, now_ns: u64) {
        for route in self.routes.iter_mut().filter(|route| route.due_ns().is_some()) {
            route.state = RouteState::Due { at_ns: now_ns };
        }
    }

    /// Restarts the address rotation, after the peer called from its likeliest address.
    pub(crate) fn restart_rounds(&mut self, now_ns: u64) {
        let may_restart =
            |route: &&mut Route| !route.stands() && route.restart == RotationRestart::Unused;
        for route in self.routes.iter_mut().filter(may_restart) {
            match route.state {
                RouteState::Due { .. } | RouteState::Connecting { .. } if route.tried > 0 => {
                    route.restart_rotation(now_ns);
                }
                RouteState::Due { .. } => {}
                _ => route.restart = RotationRestart::Wanted,
            }
        }
    }

    /// The peer has dialled in from a new address, at this position of the rotation. Routes whose
    /// likeliest address has failed continue there.
    pub(crate) fn skip_to_address(&mut self, position: usize, now_ns: u64) {
        for route in self.routes.iter_mut().filter(|it| it.conn().is_none() && it.tried > 0) {
            route.state = RouteState::Due { at_ns: now_ns };
            route.tried = position;
        }
    }

    /// Another core has reached the peer, at this position of the rotation. Routes that are trying
    /// other addresses return there at once. The others get one more attempt if theirs fails.
    pub(crate) fn return_to_address(&mut self, position: usize, now_ns: u64) {
        for route in self.routes.iter_mut().filter(|route| !route.stands()) {
            if route.conn().is_none() && route.tried != position {
                route.state = RouteState::Due { at_ns: now_ns };
                route.tried = position;
            } else {
                route.restart = RotationRestart::Wanted;
            }
        }
        self.hurry(now_ns);
    }

    /// Schedules a dial that tests the peer's known address, then its source address.
    pub(super) fn probe(&mut self, now_ns: u64) {
        let state = RouteState::Due { at_ns: now_ns };
        self.probe.get_or_insert_with(|| Route::new(0, state, true));
    }

    /// Makes this side responsible for dialling and redialling a link.
    pub(crate) fn dial(&mut self, link: u16, now_ns: u64) {
        let Err(index) = self.routes.binary_search_by_key(&link, |route| route.link) else {
            return;
        };
        let state = RouteState::Due { at_ns: now_ns };
        self.routes.insert(index, Route::new(link, state, true));
    }

    /// Dials once although the peer is the dialler, to get its handshake response.
    pub(super) fn ask(&mut self, link: u16, now_ns: u64) {
        if let Err(index) = self.routes.binary_search_by_key(&link, |route| route.link) {
            let state = RouteState::Due { at_ns: now_ns };
            self.routes.insert(index, Route::new(link, state, false));
        }
    }

    /// Handles a failed dial. A one-off dial ends after all addresses were tried. A probe repeats
    /// while the peer is connected, since no other node may know its address.
    pub(crate) fn on_failed(
        &mut self,
        (link, is_probe): (u16, bool),
        address_count: usize,
        now_ns: u64,
        jitter: u64,
    ) {
        if is_probe {
            let is_linked = self.is_linked();
            self.probe
                .take_if(|probe| !(probe.on_failed(address_count, now_ns, jitter) && is_linked));
            return;
        }
        let Some(index) = self.routes.iter().position(|route| route.link == link) else { return };
        if !self.routes[index].on_failed(address_count, now_ns, jitter) {
            self.routes.remove(index);
        }
    }

    pub(crate) fn route_mut(&mut self, link: u16) -> Option<&mut Route> {
        self.routes.iter_mut().find(|route| route.link == link)
    }

    /// Assigns a connection to a link. Returns the replaced one, and whether it was established.
    pub(crate) fn on_linked(
        &mut self,
        link: u16,
        conn: ConnId,
        now_ns: u64,
    ) -> Option<(ConnId, bool)> {
        let state = RouteState::Established { conn };
        self.told = false;
        if link == 0 {
            self.doubted_ns = None;
            self.is_rechecked = false;
        }
        match self.routes.binary_search_by_key(&link, |route| route.link) {
            Ok(index) => {
                let route = &mut self.routes[index];
                route.backoff.on_made(now_ns);
                route.tried = 0;
                route.restart = RotationRestart::Unused;
                let was_established = route.stands();
                let replaced = std::mem::replace(&mut route.state, state).conn()?;
                (replaced != conn).then_some((replaced, was_established))
            }
            Err(index) => {
                self.routes.insert(index, Route::new(link, state, false));
                None
            }
        }
    }

    /// Handles a closed connection. Returns whether the link was established, or `None` if it
    /// already has another connection.
    pub(super) fn on_broken(
        &mut self,
        (link, conn): (u16, ConnId),
        address_count: usize,
        now_ns: u64,
        jitter: u64,
    ) -> Option<bool> {
        if self.probe.as_ref().is_some_and(|probe| probe.conn() == Some(conn)) {
            self.on_failed((link, true), address_count, now_ns, jitter);
            return None;
        }
        let route = self.routes.iter().find(|route| route.link == link)?;
        if route.conn() != Some(conn) {
            return None;
        }
        let was_established = route.stands();
        // An established link is redialled at the same address, after a backoff.
        self.on_failed(
            (link, false),
            if was_established { 1 } else { address_count },
            now_ns,
            jitter,
        );
        Some(was_established)
    }

    /// Ends a probe or one-off dial that got its response.
    pub(crate) fn on_answered(&mut self, conn: ConnId) {
        self.probe.take_if(|probe| probe.conn() == Some(conn));
        self.routes.retain(|route| route.conn() != Some(conn));
    }

    /// Removes the links numbered `links` and above.
    pub(crate) fn cut_routes(&mut self, links: u16) -> Vec<Route> {
        let kept = self.routes.partition_point(|route| route.link < links);
        self.routes.split_off(kept)
    }

    pub(super) fn is_linked(&self) -> bool {
        self.routes.iter().any(Route::stands)
    }

    /// The link for a shard's messages: preferably one that ends at the peer's core that owns the
    /// shard, otherwise one chosen by shard number.
    pub(super) fn choose(&self, shard: ShardId, identity: &LocalIdentity) -> Option<ConnId> {
        let shard = usize::from(shard.0);
        let mut established = self.routes.iter().filter(|route| route.stands());
        let count = established.clone().count();
        if count <= 1 {
            return established.next()?.conn();
        }
        let owner =
            self.cores.map(|cores| home_of(shard, identity.shard_count, usize::from(cores)));
        let direct =
            established.clone().find(|route| Some(core_of(route.link, self.cores)) == owner);
        direct.or_else(|| established.nth(shard % count))?.conn()
    }
}

impl Route {
    fn new(link: u16, state: RouteState, is_dialler: bool) -> Route {
        let (backoff, restart) = (Backoff::default(), RotationRestart::Unused);
        Route { link, state, is_dialler, backoff, tried: 0, restart }
    }

    fn restart_rotation(&mut self, now_ns: u64) {
        self.state = RouteState::Due { at_ns: now_ns };
        self.tried = 0;
        self.restart = RotationRestart::Used;
    }

    pub(super) fn conn(&self) -> Option<ConnId> {
        self.state.conn()
    }

    /// Whether the link is established.
    pub(super) fn stands(&self) -> bool {
        matches!(self.state, RouteState::Established { .. })
    }

    pub(crate) fn is_connecting(&self, attempt: u64) -> bool {
        matches!(self.state, RouteState::Connecting { attempt: own } if own == attempt)
    }

    /// When to connect, if that is to come.
    pub(super) fn due_ns(&self) -> Option<u64> {
        match self.state {
            RouteState::Due { at_ns } => Some(at_ns),
            _ => None,
        }
    }

    pub(super) fn is_due(&self, now_ns: u64) -> bool {
        self.due_ns().is_some_and(|at_ns| at_ns <= now_ns)
    }

    pub(crate) fn on_dialled(&mut self, attempt: u64) {
        self.state = RouteState::Connecting { attempt };
    }

    pub(crate) fn on_connected(&mut self, conn: ConnId) {
        self.state = RouteState::Handshaking { conn };
    }

    /// Schedules the next address at once, or the first after a backoff. Returns whether to retry.
    fn on_failed(&mut self, address_count: usize, now_ns: u64, jitter: u64) -> bool {
        if self.restart == RotationRestart::Wanted && address_count > 1 {
            self.restart_rotation(now_ns);
            return true;
        }
        self.tried += 1;
        if self.tried < address_count {
            self.state = RouteState::Due { at_ns: now_ns };
            return true;
        }
        self.tried = 0;
        self.restart = RotationRestart::Unused;
        if self.is_dialler {
            self.state = RouteState::Due { at_ns: self.backoff.on_failed(now_ns, jitter) };
        }
        self.is_dialler
    }
}

impl RouteState {
    fn conn(self) -> Option<ConnId> {
        match self {
            RouteState::Handshaking { conn } | RouteState::Established { conn } => Some(conn),
            RouteState::Due { .. } | RouteState::Connecting { .. } => None,
        }
    }
}
