//! `client-output-buffer-limit`: a client that leaves too much unread is closed. Checked where its
//! replies leave, and for the limit over time a few times a second.

use base::config::output_limits::OutputLimit;
use base::limits::UNAUTHENTICATED_UNREAD_BYTES_MAX;

use crate::connection::Connection;

/// Of clients that have yet to give the password.
pub(crate) const UNAUTHENTICATED: OutputLimit =
    OutputLimit { hard_bytes: UNAUTHENTICATED_UNREAD_BYTES_MAX, soft_bytes: 0, soft_s: 0 };

/// Whether a client has passed its limit; notes since when it is over the soft one.
pub(crate) fn is_over(connection: &mut Connection, limit: OutputLimit, now_ns: u64) -> bool {
    let unread = connection.replies.unsent_bytes() as u64;
    if limit.hard_bytes > 0 && unread > limit.hard_bytes {
        return true;
    }
    if limit.soft_bytes == 0 || unread <= limit.soft_bytes {
        connection.soft_limit_since_ns = None;
        return false;
    }
    let since_ns = *connection.soft_limit_since_ns.get_or_insert(now_ns);
    now_ns.saturating_sub(since_ns) > limit.soft_s.saturating_mul(1_000_000_000)
}
