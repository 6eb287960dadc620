//! Another node: where it is, how many cores it has, and this core's links with it.

use std::net::SocketAddr;

use replication::ids::ShardId;
use replication::link::backoff::Backoff;
use replication::link::channel::Credential;
use replication::link::hello::CORE_UNKNOWN;
use replication::link::start::Start;
use replication::version::Versions;

use super::addresses::Addresses;
use super::place::Place;
use crate::limits::GOSSIP_NS;
use crate::machine::io::ConnId;
use crate::placement::home_of;

pub struct Peer {
    pub addresses: Addresses,
    /// As it said last.
    pub cores: Option<u16>,
    /// What its program applies, as it said when a link was made last.
    pub applied: Versions,
    /// Which start of its directory it said it is, when a link was made last.
    pub start: Start,
    /// It has shown so when a link was made last.
    pub has_newest_token: bool,
    /// What it showed then. `None`: that link is plain.
    pub credential: Option<Credential>,
    /// Another start came while a link stood.
    pub knock: Knock,
    /// Ascending by link.
    pub routes: Vec<Route>,
    /// A connect that is to show whether it is where it is known to be.
    pub probe: Option<Route>,
    /// It got another address while it was linked. If the first link is heard after this time, the
    /// node is still at the link's end, and that address may be the older one.
    pub doubted_ns: Option<u64>,
    /// That was looked into for this link. Nodes that reach it by different addresses do not go on.
    pub is_rechecked: bool,
    /// The log has said that it cannot be reached.
    pub told: bool,
}

/// A start that comes while another one is linked: the node has ended, which is not noticed yet, or
/// there are two processes.
#[derive(Clone, Copy, Default)]
pub struct Knock {
    start: Start,
    /// When it came and the first one had been heard anew, and how often that was so.
    at_ns: u64,
    heard: u8,
}

impl Knock {
    /// How often the first one has to be heard: what a process left behind is read at once, or a
    /// few times, if this one stands still in between.
    const HEARD_MIN: u8 = 3;

    /// `start` comes, and the one that is linked was heard last at this time. Returns whether that
    /// one runs for sure.
    pub fn on_came(&mut self, start: Start, heard_ns: u64, now_ns: u64) -> bool {
        if self.start != start {
            *self = Knock { start, at_ns: now_ns, heard: 0 };
        } else if (self.at_ns + GOSSIP_NS / 2..=now_ns).contains(&heard_ns) {
            // What seems to have been heard later is of before the clock was set back.
            (self.at_ns, self.heard) = (now_ns, self.heard.saturating_add(1));
        }
        self.heard >= Knock::HEARD_MIN
    }
}

/// One of the links between the two nodes, that ends at this core.
pub struct Route {
    pub link: u16,
    state: State,
    /// It is up to this side to connect.
    dials: bool,
    backoff: Backoff,
    /// How many of the node's addresses were tried in vain since the last wait.
    pub tried: usize,
    /// This try is without TLS: the one before it, with TLS, was ended.
    pub is_plain: bool,
    restart: Restart,
}

/// A round through a node's addresses may take seconds for each abandoned one. It begins anew when
/// the node asks from the likeliest address. Only once, so that the last address is tried too.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Restart {
    Unused,
    /// If the try under way fails.
    Wanted,
    Used,
}

#[derive(Clone, Copy)]
enum State {
    /// To be connected at this time.
    Due {
        at_ns: u64,
    },
    Connecting {
        attempt: u64,
    },
    /// Connected: who is there is not known.
    Greeting {
        conn: ConnId,
    },
    Standing {
        conn: ConnId,
    },
}

/// The core of a node with so many at which a link ends.
pub fn core_of(link: u16, cores: Option<u16>) -> u16 {
    cores.map_or(CORE_UNKNOWN, |cores| link % cores)
}

impl Peer {
    pub fn new(address: SocketAddr) -> Peer {
        let (applied, start) = (Versions::UNSAID, Start::UNSAID);
        let (knock, addresses) = (Knock::default(), Addresses::new(address));
        Peer {
            addresses,
            cores: None,
            applied,
            start,
            has_newest_token: false,
            credential: None,
            knock,
            routes: Vec::new(),
            probe: None,
            doubted_ns: None,
            is_rechecked: false,
            told: false,
        }
    }

    /// If it is elsewhere now, what is not connected is to be connected there, at once.
    pub fn move_to(&mut self, address: SocketAddr, now_ns: u64) {
        if self.addresses.know(address) {
            self.dial_anew(now_ns);
            self.doubted_ns =
                (self.is_linked() && !self.is_rechecked).then_some(now_ns + GOSSIP_NS);
        }
    }

    /// Gives up the connects under way, and begins with the likeliest address.
    pub fn dial_anew(&mut self, now_ns: u64) {
        for route in self.routes.iter_mut().filter(|route| route.conn().is_none()) {
            route.state = State::Due { at_ns: now_ns };
            route.backoff = Backoff::default();
            (route.tried, route.is_plain) = (0, false);
        }
    }

    /// It is there: what waits for its next try waits no more.
    pub fn hurry(&mut self, now_ns: u64) {
        for route in self.routes.iter_mut().filter(|route| route.due_ns().is_some()) {
            route.state = State::Due { at_ns: now_ns };
        }
    }

    /// It has asked from its likeliest address.
    pub fn restart_rounds(&mut self, now_ns: u64) {
        let may_restart = |route: &&mut Route| !route.stands() && route.restart == Restart::Unused;
        for route in self.routes.iter_mut().filter(may_restart) {
            match route.state {
                State::Due { .. } | State::Connecting { .. } if route.tried > 0 => {
                    route.restart_round(now_ns);
                }
                State::Due { .. } => {}
                _ => route.restart = Restart::Wanted,
            }
        }
    }

    /// It has asked from a new address, at this position of a round. Rounds whose likeliest address
    /// has failed go on there.
    pub fn skip_to(&mut self, position: usize, now_ns: u64) {
        for route in self.routes.iter_mut().filter(|it| it.conn().is_none() && it.tried > 0) {
            route.state = State::Due { at_ns: now_ns };
            (route.tried, route.is_plain) = (position, false);
        }
    }

    /// Whether it is where it is known to be, or where it came from, is to be tried.
    pub fn probe(&mut self, now_ns: u64) {
        let state = State::Due { at_ns: now_ns };
        self.probe.get_or_insert_with(|| Route::new(0, state, true));
    }

    /// From now on this side keeps up that link.
    pub fn dial(&mut self, link: u16, now_ns: u64) {
        let Err(place) = self.routes.binary_search_by_key(&link, |route| route.link) else {
            return;
        };
        let state = State::Due { at_ns: now_ns };
        self.routes.insert(place, Route::new(link, state, true));
    }

    /// This side connects once, although that is up to the other: to hear what that has to say.
    pub fn ask(&mut self, link: u16, now_ns: u64) {
        if let Err(place) = self.routes.binary_search_by_key(&link, |route| route.link) {
            let state = State::Due { at_ns: now_ns };
            self.routes.insert(place, Route::new(link, state, false));
        }
    }

    /// A connect came to nothing: of a link, or of a probe. One that is not up to this side is not
    /// tried again once all of the node's addresses, so many, were. A probe is repeated as long as
    /// the node is linked: nobody else may know where it is.
    pub fn on_failed(
        &mut self,
        (link, probes): (u16, bool),
        addresses: usize,
        now_ns: u64,
        chance: u64,
    ) {
        if probes {
            let is_linked = self.is_linked();
            self.probe.take_if(|probe| !(probe.on_failed(addresses, now_ns, chance) && is_linked));
            return;
        }
        let Some(place) = self.routes.iter().position(|route| route.link == link) else { return };
        if !self.routes[place].on_failed(addresses, now_ns, chance) {
            self.routes.remove(place);
        }
    }

    /// The try by this connection is repeated without TLS, unless it was without.
    pub fn retry_plain(&mut self, conn: ConnId, now_ns: u64) {
        let mut routes = self.routes.iter_mut().chain(&mut self.probe);
        if let Some(route) = routes.find(|route| route.conn() == Some(conn) && !route.is_plain) {
            (route.state, route.is_plain) = (State::Due { at_ns: now_ns }, true);
        }
    }

    pub fn route_mut(&mut self, link: u16) -> Option<&mut Route> {
        self.routes.iter_mut().find(|route| route.link == link)
    }

    /// A connection is that link now. Returns the one that was, or was to be, and whether it stood.
    pub fn on_linked(&mut self, link: u16, conn: ConnId, now_ns: u64) -> Option<(ConnId, bool)> {
        let state = State::Standing { conn };
        self.told = false;
        if link == 0 {
            (self.doubted_ns, self.is_rechecked) = (None, false);
        }
        match self.routes.binary_search_by_key(&link, |route| route.link) {
            Ok(place) => {
                let route = &mut self.routes[place];
                route.backoff.on_made(now_ns);
                (route.tried, route.is_plain, route.restart) = (0, false, Restart::Unused);
                let stood = route.stands();
                let before = std::mem::replace(&mut route.state, state).conn()?;
                (before != conn).then_some((before, stood))
            }
            Err(place) => {
                self.routes.insert(place, Route::new(link, state, false));
                None
            }
        }
    }

    /// The connection of a link is no more. Returns whether the link stood, `None` if it had
    /// another connection by then.
    pub fn on_broken(
        &mut self,
        (link, conn): (u16, ConnId),
        addresses: usize,
        now_ns: u64,
        chance: u64,
    ) -> Option<bool> {
        if self.probe.as_ref().is_some_and(|probe| probe.conn() == Some(conn)) {
            self.on_failed((link, true), addresses, now_ns, chance);
            return None;
        }
        let route = self.routes.iter().find(|route| route.link == link)?;
        if route.conn() != Some(conn) {
            return None;
        }
        let stood = route.stands();
        // One that stood is had where it was, or after a while.
        self.on_failed((link, false), if stood { 1 } else { addresses }, now_ns, chance);
        Some(stood)
    }

    /// This connection was to hear whether the node is there, and has.
    pub fn on_answered(&mut self, conn: ConnId) {
        self.probe.take_if(|probe| probe.conn() == Some(conn));
        self.routes.retain(|route| route.conn() != Some(conn));
    }

    /// Links of this number and above are no more.
    pub fn cut_routes(&mut self, links: u16) -> Vec<Route> {
        let left = self.routes.partition_point(|route| route.link < links);
        self.routes.split_off(left)
    }

    pub fn is_linked(&self) -> bool {
        self.routes.iter().any(Route::stands)
    }

    /// The link for a shard's messages: if one stands that ends at the core where the shard is at
    /// home over there, that; otherwise one of the others, by the shard.
    pub fn choose(&self, shard: ShardId, place: &Place) -> Option<ConnId> {
        let shard = usize::from(shard.0);
        let mut standing = self.routes.iter().filter(|route| route.stands());
        let count = standing.clone().count();
        if count <= 1 {
            return standing.next()?.conn();
        }
        let home = self.cores.map(|cores| home_of(shard, place.shard_count, usize::from(cores)));
        let direct = standing.clone().find(|route| Some(core_of(route.link, self.cores)) == home);
        direct.or_else(|| standing.nth(shard % count))?.conn()
    }
}

impl Route {
    fn new(link: u16, state: State, dials: bool) -> Route {
        let (backoff, restart) = (Backoff::default(), Restart::Unused);
        Route { link, state, dials, backoff, tried: 0, is_plain: false, restart }
    }

    fn restart_round(&mut self, now_ns: u64) {
        self.state = State::Due { at_ns: now_ns };
        (self.tried, self.is_plain, self.restart) = (0, false, Restart::Used);
    }

    pub fn conn(&self) -> Option<ConnId> {
        self.state.conn()
    }

    pub fn stands(&self) -> bool {
        matches!(self.state, State::Standing { .. })
    }

    pub fn is_connecting(&self, attempt: u64) -> bool {
        matches!(self.state, State::Connecting { attempt: own } if own == attempt)
    }

    /// When to connect, if that is to come.
    pub fn due_ns(&self) -> Option<u64> {
        match self.state {
            State::Due { at_ns } => Some(at_ns),
            _ => None,
        }
    }

    pub fn is_due(&self, now_ns: u64) -> bool {
        self.due_ns().is_some_and(|at_ns| at_ns <= now_ns)
    }

    pub fn on_dialled(&mut self, attempt: u64) {
        self.state = State::Connecting { attempt };
    }

    pub fn on_connected(&mut self, conn: ConnId) {
        self.state = State::Greeting { conn };
    }

    /// The next try is at the node's next address at once, or after a while at the first one.
    /// Returns whether there is to be any.
    fn on_failed(&mut self, addresses: usize, now_ns: u64, chance: u64) -> bool {
        if self.restart == Restart::Wanted && addresses > 1 {
            self.restart_round(now_ns);
            return true;
        }
        (self.tried, self.is_plain) = (self.tried + 1, false);
        if self.tried < addresses {
            self.state = State::Due { at_ns: now_ns };
            return true;
        }
        (self.tried, self.restart) = (0, Restart::Unused);
        if self.dials {
            self.state = State::Due { at_ns: self.backoff.on_failed(now_ns, chance) };
        }
        self.dials
    }
}

impl State {
    fn conn(self) -> Option<ConnId> {
        match self {
            State::Greeting { conn } | State::Standing { conn } => Some(conn),
            State::Due { .. } | State::Connecting { .. } => None,
        }
    }
}
