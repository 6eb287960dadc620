//! Compares two replies to a command. Bytes must be equal, except where Redis is nondeterministic:
//! unordered collections, random choices and timing.

use super::known;
use super::resp::Node;
use super::step::{Words, lower, name};
use super::times;

/// How the replies of a command are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    Exact,
    /// In any order, in groups of this many nodes.
    Unordered(usize),
    /// Integers above 0 may differ by this much.
    Time(i64),
    /// The same for each integer of an array.
    Times(i64),
    /// The same for the times of pending entries and consumers.
    StreamTimes,
    /// Random choice: the shapes must match, and the chosen elements must exist.
    Chance,
    /// The results of VSIM. Equal scores have any order, also at the limit of the count.
    Ranking,
}

/// Tolerance for TTLs, which the servers report at different moments.
const TOLERANCE_SECONDS: i64 = 5;

pub(crate) fn rule(args: &Words) -> Rule {
    match name(args).as_str() {
        "smembers" | "sunion" | "sinter" | "sdiff" | "hkeys" | "hvals" | "keys" => {
            Rule::Unordered(1)
        }
        "hgetall" => Rule::Unordered(2),
        "ttl" | "expiretime" => Rule::Time(TOLERANCE_SECONDS),
        "pttl" | "pexpiretime" => Rule::Time(TOLERANCE_SECONDS * 1000),
        "object" if args.get(1).is_some_and(|arg| lower(arg) == "idletime") => {
            Rule::Time(TOLERANCE_SECONDS)
        }
        "httl" | "hexpiretime" | "sttl" | "sexpiretime" => Rule::Times(TOLERANCE_SECONDS),
        "hpttl" | "hpexpiretime" | "spttl" | "spexpiretime" => {
            Rule::Times(TOLERANCE_SECONDS * 1000)
        }
        "xinfo" | "xpending" => Rule::StreamTimes,
        "sort" | "sort_ro" => sort_rule(args),
        "srandmember" | "hrandfield" | "zrandmember" | "randomkey" | "spop" | "vrandmember" => {
            Rule::Chance
        }
        "vsim" => Rule::Ranking,
        _ => Rule::Exact,
    }
}

/// Order is unspecified for a set when BY matches nothing, and for ties in a text comparison.
fn sort_rule(args: &Words) -> Rule {
    let options: Vec<String> = args.iter().skip(2).map(|arg| lower(arg)).collect();
    let by = options.iter().position(|arg| arg == "by").and_then(|at| options.get(at + 1));
    let is_unordered = |by: &String| !by.contains('*') || options.iter().any(|arg| arg == "alpha");
    if by.is_some_and(is_unordered) { Rule::Unordered(1) } else { Rule::Exact }
}

/// Compares one connection's replies.
pub(crate) struct Comparer {
    version: (u32, u32),
    /// The commands of the open transaction.
    queued: Option<Vec<Words>>,
    /// Quoring's previous reply: the candidates for a random command.
    previous: Option<Node>,
    /// How often each known difference occurred.
    pub known: Vec<usize>,
}

impl Comparer {
    pub(crate) fn new(version: (u32, u32)) -> Comparer {
        Comparer { version, queued: None, previous: None, known: vec![0; known::KNOWN.len()] }
    }

    /// Whether two replies are equivalent. Must be called in command order.
    pub(crate) fn same(&mut self, args: &Words, redis: &Node, ours: &Node) -> bool {
        let same = match (name(args).as_str(), self.queued.take()) {
            ("exec", Some(queued)) => self.same_transaction(&queued, redis, ours),
            ("multi", None) => {
                self.queued = Some(Vec::new());
                redis == ours
            }
            ("discard" | "exec", _) => redis == ours,
            (_, Some(mut queued)) => {
                if *redis == Node::Line(b"+QUEUED".to_vec()) {
                    queued.push(args.clone());
                }
                self.queued = Some(queued);
                redis == ours || self.is_known_difference(args, redis, ours)
            }
            _ => self.same_reply(args, redis, ours),
        };
        self.previous = Some(ours.clone());
        same
    }

    fn same_transaction(&mut self, queued: &[Words], redis: &Node, ours: &Node) -> bool {
        let (Node::Many(_, expected), Node::Many(_, actual)) = (redis, ours) else {
            return redis == ours;
        };
        self.previous = None;
        expected.len() == actual.len()
            && expected.len() == queued.len()
            && (queued.iter().zip(expected.iter().zip(actual)))
                .all(|(args, (expected, actual))| self.same_reply(args, expected, actual))
    }

    fn same_reply(&mut self, args: &Words, redis: &Node, ours: &Node) -> bool {
        let same = redis == ours
            || match rule(args) {
                Rule::Exact => false,
                Rule::Unordered(group_len) => sorted(redis, group_len) == sorted(ours, group_len),
                Rule::Time(tolerance) => is_close(redis, ours, tolerance),
                Rule::Times(tolerance) => times::same(redis, ours, tolerance, |_, _| true),
                Rule::StreamTimes => {
                    times::same(redis, ours, TOLERANCE_SECONDS * 1000, times::of_streams)
                }
                Rule::Chance => same_shape(redis, ours) && self.is_valid_choice(args, ours),
                Rule::Ranking => {
                    !redis.items().is_empty() && ranks(args, redis) == ranks(args, ours)
                }
            };
        same || self.is_known_difference(args, redis, ours)
    }

    fn is_known_difference(&mut self, args: &Words, redis: &Node, ours: &Node) -> bool {
        let found = known::KNOWN.iter().position(|known| {
            let (from, until) = known.versions;
            (from..until).contains(&self.version) && (known.applies)(args, redis, ours)
        });
        if let Some(at) = found {
            self.known[at] += 1;
        }
        found.is_some()
    }

    /// Whether randomly chosen elements exist, and are distinct where required.
    fn is_valid_choice(&self, args: &Words, ours: &Node) -> bool {
        let Some(Node::Many(_, candidates)) = &self.previous else {
            return true;
        };
        if name(args) == "spop" {
            return true;
        }
        let candidates: Vec<_> = candidates.iter().flat_map(Node::leaves).collect();
        let mut chosen = ours.leaves();
        if !chosen.iter().all(|leaf| candidates.contains(leaf)) {
            return false;
        }
        let count = chosen.len();
        let distinct = args.len() == 3 && !args[2].starts_with(b"-");
        chosen.sort();
        chosen.dedup();
        !distinct || chosen.len() == count
    }

    /// Whether the elements of two whole scans are the same.
    pub(crate) fn same_scan(&mut self, args: &Words, redis: &[Node], ours: &[Node]) -> bool {
        let group_len = if matches!(name(args).as_str(), "hscan" | "zscan") { 2 } else { 1 };
        let gather = |nodes: &[Node]| {
            let mut groups: Vec<Vec<Node>> =
                nodes.chunks(group_len).map(<[Node]>::to_vec).collect();
            groups.sort();
            groups.dedup();
            Node::Many(b'*', groups.concat())
        };
        let (redis, ours) = (gather(redis), gather(ours));
        redis == ours || self.is_known_difference(args, &redis, &ours)
    }
}

/// Sorts the nodes in groups of `group_len`.
fn sorted(node: &Node, group_len: usize) -> Node {
    match node {
        Node::Many(mark, items) => {
            let mut groups: Vec<&[Node]> = items.chunks(group_len).collect();
            groups.sort();
            Node::Many(*mark, groups.concat())
        }
        other => other.clone(),
    }
}

/// The scores of a reply to VSIM in their order, and the sorted results above the lowest score.
fn ranks(args: &Words, reply: &Node) -> (Vec<Option<f64>>, Vec<Vec<Node>>) {
    let includes = |option| usize::from(args.iter().any(|arg| lower(arg) == option));
    let (score_count, attribute_count) = (includes("withscores"), includes("withattribs"));
    let parts = |item| match Node::items(item) {
        [] => std::slice::from_ref(item),
        items => items,
    };
    let nodes = Vec::from_iter(reply.items().iter().flat_map(parts).cloned());
    let results = nodes.chunks(1 + score_count + attribute_count);
    let score = |result: &[Node]| {
        engine::number::parse_f64(result.get(1).filter(|_| score_count > 0)?.text()?)
    };
    let scores = Vec::from_iter(results.clone().map(score));
    let lowest = scores.last().copied().flatten();
    let above = results.filter(|it| lowest.is_none() || score(it) != lowest);
    let mut above = Vec::from_iter(
        above.map(|it| [&it[..1], it.get(1 + score_count..).unwrap_or_default()].concat()),
    );
    above.sort();
    (scores, above)
}

pub(super) fn is_close(a: &Node, b: &Node, tolerance: i64) -> bool {
    let number = |node: &Node| -> Option<i64> {
        let text = std::str::from_utf8(node.text()?).ok()?;
        text.parse().ok()
    };
    match (number(a), number(b)) {
        (Some(a), Some(b)) => a >= 0 && b >= 0 && (a - b).abs() <= tolerance,
        _ => false,
    }
}

/// Whether types and lengths match, ignoring contents.
fn same_shape(a: &Node, b: &Node) -> bool {
    match (a, b) {
        (Node::Line(a), Node::Line(b)) => a == b || a[0] == b',' && b[0] == b',',
        (Node::Blob(a, _), Node::Blob(b, _)) => a == b,
        (Node::Many(a, x), Node::Many(b, y)) => {
            a == b && x.len() == y.len() && x.iter().zip(y).all(|(x, y)| same_shape(x, y))
        }
        _ => false,
    }
}
