//! A connection's part in the load of its user, and in the user's limits (ADR 138).
//!
//! Invariant: a client is counted and limited only at the node to which it has connected. The
//! leader adds nothing but the time of its commands, so a tunnel is never refused or delayed.

use std::sync::Arc;

use base::acl::user::Limits;
use base::machine::accounts::{Account, AccountId, Count};

use super::Connection;
use super::login::Login;

/// It begins as Redis's error for `maxclients` does, which some libraries recognize.
pub(crate) const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached for this user";

#[derive(Debug, Default)]
pub(crate) struct Meter {
    account: Arc<Account>,
    pub(crate) account_id: AccountId,
    /// The limits that apply to this connection.
    pub(crate) limits: Limits,
    /// Whether it is one of the user's connections. It is not before a login, or beyond the limit.
    is_counted: bool,
    /// The commands, received bytes and sent bytes that accounts have been given.
    reported: [u64; 3],
    /// The commands that need no more booking.
    booked: u64,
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

    fn uncount(&mut self) {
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

impl Connection {
    /// Follows a new login, or a change of the user.
    pub(crate) fn update_meter(&mut self) {
        if !Arc::ptr_eq(&self.meter.account, &self.login.account) {
            self.meter.uncount();
            self.meter.account = Arc::clone(&self.login.account);
            self.meter.account_id = self.login.account.id;
        }
        self.meter.booked = self.replies.origin.count;
        if self.is_tunnelled() || self.is_sentinel {
            return;
        }
        self.meter.limits = self.login.user().limits;
        match self.login.is_proven {
            true => _ = self.meter.try_count(),
            false => self.meter.uncount(),
        }
    }

    /// Adds to the user's account what the connection has done since the last call.
    pub(crate) fn report_load(&mut self) {
        if self.is_tunnelled() {
            return;
        }
        // Unlike `commands_total`, this count leaves out the calls of scripts.
        let totals = [self.replies.origin.count, self.bytes_in, self.bytes_out];
        let counts = [Count::Calls, Count::BytesIn, Count::BytesOut].into_iter().zip(totals);
        for ((count, total), reported) in counts.zip(&mut self.meter.reported) {
            self.meter.account.add(count, total.saturating_sub(*reported));
            *reported = total.max(*reported);
        }
    }

    /// Books the current command, and those that have run in a batch with the previous one. Returns
    /// when the command may run.
    pub(crate) fn book_commands(&mut self, now_ns: u64) -> u64 {
        let count = self.replies.origin.count;
        let commands = count.saturating_sub(std::mem::replace(&mut self.meter.booked, count));
        self.meter.account.book(commands, self.meter.limits.rate_max, now_ns)
    }

    /// Exempts the current command from booking.
    pub(crate) fn skip_booking(&mut self) {
        self.meter.booked += 1;
    }
}
