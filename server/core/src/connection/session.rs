//! The one function that changes a connection's session state (ADR 103).
//!
//! Invariant: the state changes in the order of the replies. While a follower awaits replies from
//! the leader, its client keeps the database, protocol and user of those commands.

use std::sync::Arc;

use base::acl::check::Request;
use base::acl::user::User;
use engine::args::OwnedArgs;
use engine::classes::Classes;
use engine::reply::Protocol;
use faults::Fault;

use super::Connection;
use super::listener::Mode;
use super::login::Login;
use super::subscriptions::Kind;

pub(crate) enum SessionChange {
    Database(u16),
    Protocol(Protocol),
    Login(Login),
    /// The rights of the logged-in user have been edited.
    Rights(Arc<User>),
    Name(Vec<u8>),
    LibraryName(Vec<u8>),
    LibraryVersion(Vec<u8>),
    Flag(SessionFlag, bool),
    /// The shard range of a per-core port.
    Scope(Option<(u16, u16)>),
    /// The keyspace events that the client's own node is configured for.
    EventClasses(Classes),
    /// RESET, with the login of a new connection.
    Reset(Login),
}

#[derive(Clone, Copy)]
pub(crate) enum SessionFlag {
    NoEvict,
    NoTouch,
    RollsBack,
    AcceptsRedirects,
    HearsMoves,
    ReadsReplica,
    ReadsFollowerShards,
    HasKilledAtFollower,
}

impl Connection {
    /// A follower sends the new state to the leader before the client's next command.
    pub(crate) fn change_session(&mut self, change: SessionChange) {
        use SessionChange::*;
        debug_assert!(
            !matches!(change, Database(_) | Protocol(_) | Login(_))
                || !self.is_tunnel_busy()
                || Fault::SessionChangedEarly.is_injected(),
            "the session changes before the leader has answered the earlier commands"
        );
        let changes_user = matches!(change, Login(_) | Rights(_) | Reset(_));
        if changes_user {
            self.report_load();
        }
        match change {
            Database(db) => self.select(db),
            Protocol(protocol) => self.protocol = protocol,
            Login(mut login) => {
                login.set_bars(self.login.bars());
                self.login = login;
                self.closing |= !self.may_keep_listening();
            }
            Rights(user) => self.login.set_user(&user),
            Name(name) => self.name = name,
            LibraryName(name) => self.library_name = name,
            LibraryVersion(version) => self.library_version = version,
            Flag(flag, is_on) => *self.flag_mut(flag) = is_on,
            Scope(scope) => self.scope = scope,
            EventClasses(classes) => self.listening.classes = classes,
            Reset(login) => {
                use SessionFlag::*;
                (self.db, self.protocol, self.login) = (0, self::Protocol::Resp2, login);
                self.name.clear();
                for flag in
                    [NoEvict, NoTouch, RollsBack, HearsMoves, ReadsReplica, ReadsFollowerShards]
                {
                    *self.flag_mut(flag) = false;
                }
            }
        }
        if changes_user {
            self.update_meter();
        }
        if let Some(tunnel) = &mut self.tunnel {
            tunnel.session_stale = true;
        }
    }

    /// Whether the user has the rights for the connection's subscriptions, MONITOR and tracking.
    pub(crate) fn may_keep_listening(&self) -> bool {
        let user = self.login.user();
        let may_track = |prefix: &[u8]| user.all_selectors().any(|it| it.has_prefix(prefix, 0));
        let broadcast = self.listening.tracking().filter(|it| it.mode == Mode::Broadcast);
        if self.listening.monitors() && !self.may_monitor()
            || broadcast.is_some_and(|it| !it.prefixes.iter().all(|prefix| may_track(prefix)))
        {
            return false;
        }
        let Some(subscriptions) = self.subscriptions.as_ref().filter(|_| !self.is_sentinel) else {
            return true;
        };
        let may_subscribe = |kind, name: &[u8]| {
            user.all_selectors().any(|selector| selector.has_channel(name, kind == Kind::Pattern))
        };
        subscriptions.iter().all(|(kind, name, _)| may_subscribe(kind, name))
    }

    fn may_monitor(&self) -> bool {
        let command = OwnedArgs::from_words([&b"monitor"[..]]);
        let request = |spec| Request { spec, args: command.as_args(), db: self.db };
        let spec = engine::command::table::find(b"monitor");
        spec.is_some_and(|spec| request(spec).check(self.login.user()).is_ok())
    }

    fn flag_mut(&mut self, flag: SessionFlag) -> &mut bool {
        match flag {
            SessionFlag::NoEvict => &mut self.no_evict,
            SessionFlag::NoTouch => &mut self.no_touch,
            SessionFlag::RollsBack => &mut self.session_flags.rolls_back,
            SessionFlag::AcceptsRedirects => &mut self.session_flags.accepts_redirects,
            SessionFlag::HearsMoves => &mut self.hears_moves,
            SessionFlag::ReadsReplica => &mut self.reads_replica,
            SessionFlag::ReadsFollowerShards => &mut self.session_flags.reads_follower_shards,
            SessionFlag::HasKilledAtFollower => &mut self.session_flags.has_killed_at_follower,
        }
    }
}
