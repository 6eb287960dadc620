//! `client-output-buffer-limit`: disconnects a client with too much unread output. Checked when
//! replies are sent, and a few times a second for the soft limit.

use base::config::output_limits::OutputLimit;
use base::limits::UNAUTHENTICATED_UNREAD_BYTES_MAX;

use crate::connection::Connection;

/// The limit for unauthenticated clients.
pub(crate) const UNAUTHENTICATED_LIMIT: OutputLimit =
    OutputLimit { hard_bytes: UNAUTHENTICATED_UNREAD_BYTES_MAX, soft_bytes: 0, soft_s: 0 };

/// Whether a client has exceeded its limit. Tracks how long it has been over the soft limit.
pub(crate) fn exceeds_output_limit(
    connection: &mut Connection,
    limit: OutputLimit,
    now_ns: u64,
) -> bool {
    let unread_bytes = connection.replies.unsent_bytes() as u64;
    if limit.hard_bytes > 0 && unread_bytes > limit.hard_bytes {
        return true;
    }
    if limit.soft_bytes == 0 || unread_bytes <= limit.soft_bytes {
        connection.soft_limit_since_ns = None;
        return false;
    }
    let since_ns = *connection.soft_limit_since_ns.get_or_insert(now_ns);
    now_ns.saturating_sub(since_ns) > limit.soft_s.saturating_mul(1_000_000_000)
}
