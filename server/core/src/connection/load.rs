//! Passes a connection's counts to the account of its user, through its meter (ADR 138).

use std::sync::Arc;

use base::limits::PIPELINE_DELAY_NS_MAX;
use base::machine::accounts::Count;

use super::Connection;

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
    ///
    /// A pipeline that has begun is never held up for long. Its client would time out, and send the
    /// commands again that have already run. The user's later pipelines wait longer instead.
    pub(crate) fn book_commands(&mut self, now_ns: u64) -> u64 {
        let count = self.replies.origin.count;
        let commands = count.saturating_sub(std::mem::replace(&mut self.meter.booked, count));
        let until_ns = self.meter.account.book(commands, self.meter.limits.rate_max, now_ns);
        let has_begun =
            std::mem::replace(&mut self.meter.booked_bytes_in, self.bytes_in) == self.bytes_in;
        if has_begun { until_ns.min(now_ns + PIPELINE_DELAY_NS_MAX) } else { until_ns }
    }

    /// Exempts the current command from booking.
    pub(crate) fn skip_booking(&mut self) {
        self.meter.booked += 1;
    }
}
