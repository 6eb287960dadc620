//! Replies with times inside: those about pending entries, consumers and the deadlines of fields.

use super::compare::close;
use super::resp::Node;

/// Whether two replies are equal, except that times may differ by so much. `is_time` says that of
/// a place in an array.
pub fn same(a: &Node, b: &Node, off_max: i64, is_time: fn(&[Node], usize) -> bool) -> bool {
    let (Node::Many(a_mark, a), Node::Many(b_mark, b)) = (a, b) else { return a == b };
    let same_at = |at: usize| {
        same(&a[at], &b[at], off_max, is_time) || is_time(a, at) && close(&a[at], &b[at], off_max)
    };
    a_mark == b_mark && a.len() == b.len() && (0..a.len()).all(same_at)
}

/// The places in XINFO and XPENDING. The shape of Redis's radix tree counts among them.
pub fn of_streams(items: &[Node], at: usize) -> bool {
    let name = at.checked_sub(1).and_then(|before| items[before].text()).unwrap_or_default();
    let is_named = matches!(name, b"idle" | b"inactive" | b"seen-time" | b"active-time");
    // A pending entry ends with its time and its count.
    is_named || name.starts_with(b"radix-tree") || items.len() <= 4 && at + 2 == items.len()
}
