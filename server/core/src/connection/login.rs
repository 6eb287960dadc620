//! The user that a connection acts as.

use std::sync::Arc;

use base::acl::check::Request;
use base::acl::user::User;
use base::config::disabled_commands::DisabledCommands;
use base::loading::ClosedDatabases;
use base::machine::accounts::Account;
use engine::command::call::{Run, ServerCommand};
use engine::command::property::Property;

/// What no user may do. While anything is barred, every login takes the path of a restricted user.
/// So the bars hold on every route, and cost nothing otherwise.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Bars {
    /// A restore or a copy is filling the whole database (ADR 109).
    pub is_incomplete: bool,
    pub closed: ClosedDatabases,
    pub disabled: DisabledCommands,
}

impl Bars {
    /// A closed database whose data the command would use. Exports and SELECT go on.
    pub(crate) fn closed_database(&self, request: Request<'_>) -> Option<u16> {
        let closed = &self.closed.0;
        match request.spec {
            _ if closed.is_empty() => None,
            spec if matches!(spec.run, Run::Server(ServerCommand::Select)) => None,
            spec if spec.is(Property::ExportsShards) => None,
            spec if spec.full_name == "flushall" => closed.keys().next().copied(),
            _ => request.databases().map(|(_, db)| db).find(|db| closed.contains_key(db)),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Login {
    /// Replaced whenever the core's users change.
    user: Arc<User>,
    /// The user's account on this node.
    pub(crate) account: Arc<Account>,
    is_limited: bool,
    bars: Option<Arc<Bars>>,
    /// Whether the client has authenticated. If not, the user is `default`.
    pub is_proven: bool,
    /// The delay of its next login is over.
    pub has_waited: bool,
    /// The deadline until which the next login waits for a token issuer's public keys.
    pub awaits_keys_until_ns: Option<u64>,
    /// When its token expires, by the monotonic clock. `u64::MAX` without one.
    pub expires_ns: u64,
}

impl Login {
    pub(crate) fn new(user: &Arc<User>, account: Arc<Account>, is_proven: bool) -> Login {
        Login {
            user: Arc::clone(user),
            account,
            is_limited: user.is_limited(),
            bars: None,
            is_proven,
            has_waited: false,
            awaits_keys_until_ns: None,
            expires_ns: u64::MAX,
        }
    }

    pub fn user(&self) -> &Arc<User> {
        &self.user
    }

    /// Whether commands need an ACL check.
    #[inline]
    pub fn is_limited(&self) -> bool {
        self.is_limited
    }

    pub(crate) fn set_user(&mut self, user: &Arc<User>) {
        self.user = Arc::clone(user);
        self.is_limited = user.is_limited() || self.bars.is_some();
    }

    #[inline]
    pub(crate) fn bars(&self) -> Option<&Arc<Bars>> {
        self.bars.as_ref()
    }

    pub(crate) fn set_bars(&mut self, bars: Option<&Arc<Bars>>) {
        self.bars = bars.cloned();
        self.is_limited = bars.is_some() || self.user.is_limited();
    }
}
