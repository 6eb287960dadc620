//! Compares replies that contain times: pending entries, consumers and field deadlines.

use super::compare::is_close;
use super::resp::Node;

/// Whether two replies are equal, allowing `tolerance` at the positions that `is_time` selects.
pub fn same(a: &Node, b: &Node, tolerance: i64, is_time: fn(&[Node], usize) -> bool) -> bool {
    let (Node::Many(a_mark, a), Node::Many(b_mark, b)) = (a, b) else { return a == b };
    let same_at = |at: usize| {
        same(&a[at], &b[at], tolerance, is_time)
            || is_time(a, at) && is_close(&a[at], &b[at], tolerance)
    };
    a_mark == b_mark && a.len() == b.len() && (0..a.len()).all(same_at)
}

/// Positions of times in XINFO and XPENDING, plus Redis's radix tree statistics.
pub(crate) fn of_streams(items: &[Node], at: usize) -> bool {
    let name = at.checked_sub(1).and_then(|before| items[before].text()).unwrap_or_default();
    let is_named = matches!(name, b"idle" | b"inactive" | b"seen-time" | b"active-time");
    // A pending entry ends with its time and its count.
    is_named || name.starts_with(b"radix-tree") || items.len() <= 4 && at + 2 == items.len()
}
