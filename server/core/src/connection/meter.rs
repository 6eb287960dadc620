//! A connection's part in the load of its user, and in the user's limits (ADR 138).
//!
//! Invariant: a client is counted and limited only at the node to which it has connected. The
//! leader adds nothing but the time of its commands, so a tunnel is never refused or delayed.

use std::sync::Arc;

use base::acl::user::Limits;
use base::machine::accounts::{Account, AccountId};

use super::login::Login;

/// It begins as Redis's error for `maxclients` does.
pub(crate) const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached for this user";

#[derive(Debug, Default)]
pub(crate) struct Meter {
    pub(super) account: Arc<Account>,
    pub(crate) account_id: AccountId,
    /// The limits that apply to this connection.
    pub(crate) limits: Limits,
    /// Whether it is one of the user's connections. It is not before a login, or beyond the limit.
    is_counted: bool,
    /// The commands, received bytes and sent bytes that accounts have been given.
    pub(super) reported: [u64; 3],
    /// The commands that need no more booking.
    pub(super) booked: u64,
    /// The bytes that had been received at the last booking.
    pub(crate) booked_bytes_in: u64,
}

impl Meter {
    /// Whether the connection could be counted under this login.
    pub(crate) fn has_room_for(&self, login: &Login) -> bool {
        let clients_max = login.user().limits.clients_max;
        clients_max == 0
            || login.account.connections() < clients_max
            || self.is_counted && Arc::ptr_eq(&self.account, &login.account)
    }

    /// Returns whether the connection is one of its user's now.
    pub(crate) fn try_count(&mut self) -> bool {
        self.is_counted = self.is_counted || self.account.try_connect(self.limits.clients_max);
        self.is_counted
    }

    pub(super) fn uncount(&mut self) {
        if std::mem::take(&mut self.is_counted) {
            self.account.disconnect();
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.uncount();
    }
}
