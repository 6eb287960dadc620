//! Intended differences from Redis, with reasons; also in `docs/reference/compatibility.md`.

use super::resp::Node;
use super::step::{Words, lower, name};

/// A Redis major and minor version.
type Version = (u32, u32);

pub struct KnownDifference {
    /// The half-open range of affected versions.
    pub versions: (Version, Version),
    pub why: &'static str,
    /// Whether this explains the difference between Redis's reply (first) and ours.
    pub applies: fn(&Words, &Node, &Node) -> bool,
}

const ALWAYS: Version = (0, 0);
const NEVER: Version = (u32::MAX, 0);

pub static KNOWN: &[KnownDifference] = &[
    KnownDifference {
        versions: (ALWAYS, NEVER),
        why: "XREAD with an odd number of keys and ids: the error has the text of 8.8",
        applies: |_, redis, ours| {
            [redis, ours].iter().all(
                |node| matches!(node, Node::Line(line) if line.starts_with(b"-ERR Unbalanced")),
            )
        },
    },
    KnownDifference {
        versions: ((7, 4), NEVER),
        why: "listpackex: Redis converts a hash even where the command sets no deadline",
        applies: |words, redis, ours| {
            is_encoding(words) && has_text(redis, "listpackex") && has_text(ours, "listpack")
        },
    },
    KnownDifference {
        versions: ((8, 6), NEVER),
        why: "XINFO STREAM tells of idempotent ids only once the stream has used them",
        applies: |words, redis, ours| {
            let has_them = |node: &Node| node.leaves().contains(&b"idmp-duration".to_vec());
            name(words) == "xinfo" && has_them(redis) && !has_them(ours) && !ours.is_error()
        },
    },
    KnownDifference {
        versions: ((8, 8), NEVER),
        why: "ARINFO: the figures after the number of slices depend on an array's history in Redis",
        applies: |words, redis, ours| {
            let (redis, ours) = (redis.items(), ours.items());
            name(words) == "arinfo"
                && redis.len() == ours.len()
                && redis.get(..8).is_some_and(|start| ours.starts_with(start))
        },
    },
    KnownDifference {
        versions: ((8, 0), NEVER),
        why: "VINFO and VLINKS: the graph has other levels, links and ids",
        applies: |words, redis, ours| {
            let (redis, ours) = (redis.items(), ours.items());
            match name(words).as_str() {
                "vinfo" => {
                    let has_figures = redis.len() == 18 && ours.len() == 18;
                    has_figures
                        && (0..18).all(|at| [11, 15, 17].contains(&at) || redis[at] == ours[at])
                }
                other => other == "vlinks" && !redis.is_empty() && !ours.is_empty(),
            }
        },
    },
    KnownDifference {
        versions: (ALWAYS, NEVER),
        why: "BITCOUNT takes a start without an end, as in Valkey",
        applies: |words, _, _| name(words) == "bitcount" && words.len() == 3,
    },
    KnownDifference {
        versions: (ALWAYS, (7, 4)),
        why: "BITCOUNT and BITPOS check their range before the key, as later versions do",
        applies: |words, redis, ours| {
            matches!(name(words).as_str(), "bitcount" | "bitpos")
                && has_text(ours, "-ERR value is not an integer or out of range")
                && (has_text(redis, ":0") || has_text(redis, ":-1") || redis.is_error())
        },
    },
    KnownDifference {
        versions: ((8, 0), NEVER),
        why: "coordinates: Redis 8 prints the shortest text, 7 and Valkey print 17 decimals",
        applies: |words, redis, ours| {
            name(words).starts_with("geo") && are_doubles_close(redis, ours, 1e-16)
        },
    },
    KnownDifference {
        versions: (ALWAYS, NEVER),
        why: "a number stays int where SETBIT or BITFIELD changes no bit of it",
        applies: |words, redis, ours| {
            is_encoding(words) && has_text(redis, "raw") && has_text(ours, "int")
        },
    },
    KnownDifference {
        versions: (ALWAYS, NEVER),
        why: "embstr: a short string changed in place is raw; ours is not once it was moved or \
              copied. Redis 8 moreover counts the key in, ours is up to 44 bytes as in Redis 7",
        applies: |words, redis, ours| {
            is_encoding(words) && has_text(redis, "raw") && has_text(ours, "embstr")
        },
    },
    KnownDifference {
        versions: (ALWAYS, NEVER),
        why: "OBJECT REFCOUNT: no value is shared, the answer is 1",
        applies: |words, redis, ours| {
            name(words) == "object"
                && has_text(ours, ":1")
                && matches!(redis, Node::Line(l) if l[0] == b':')
        },
    },
    KnownDifference {
        versions: (ALWAYS, NEVER),
        why: "OBJECT IDLETIME: Redis shares the integers below 10000, whose access is that of any \
              key with the same one; it may be long ago when a new key gets it",
        applies: |words, redis, ours| {
            let seconds = |node: &Node| match node {
                Node::Line(line) => {
                    std::str::from_utf8(line.strip_prefix(b":")?).ok()?.parse().ok()
                }
                _ => None::<u64>,
            };
            let idletime = words.get(1).is_some_and(|word| lower(word) == "idletime");
            name(words) == "object" && idletime && seconds(redis) > seconds(ours)
        },
    },
    KnownDifference {
        versions: (ALWAYS, (7, 2)),
        why: "7.0 does not look at the number of members in a command before it adds them",
        applies: |words, redis, ours| {
            is_encoding(words)
                && (has_text(redis, "listpack") || has_text(redis, "intset"))
                && (has_text(ours, "skiplist") || has_text(ours, "hashtable"))
        },
    },
    KnownDifference {
        versions: (ALWAYS, NEVER),
        why: "SORT by numbers fails where an earlier command met one out of range: it looks at an \
              errno that it has not reset",
        applies: |words, redis, ours| {
            let refusal = "-ERR One or more scores can't be converted into double";
            name(words).starts_with("sort") && has_text(redis, refusal) && !ours.is_error()
        },
    },
    KnownDifference {
        versions: (ALWAYS, NEVER),
        why: "SORT ALPHA: Redis compares up to the first NUL; what is equal until there may come \
              in any order",
        applies: |words, redis, ours| {
            let has = |option: &str| words.iter().skip(2).any(|word| lower(word) == option);
            name(words).starts_with("sort")
                && has("alpha")
                && same_until_nul(redis, ours, has("get"), has("limit"))
        },
    },
    KnownDifference {
        versions: (ALWAYS, (7, 2)),
        why: "7.0 has no listpack for sets and lists",
        applies: |words, redis, ours| {
            is_encoding(words)
                && (has_text(redis, "hashtable") || has_text(redis, "quicklist"))
                && has_text(ours, "listpack")
        },
    },
    KnownDifference {
        versions: (ALWAYS, NEVER),
        why: "SORT turns a sorted set into a skiplist for good, and copies of it are some too",
        applies: |words, redis, ours| {
            is_encoding(words) && has_text(redis, "skiplist") && has_text(ours, "listpack")
        },
    },
    KnownDifference {
        versions: (ALWAYS, (7, 2)),
        why: "of the few members that SPOP leaves 7.0 makes a set of integers where they are some",
        applies: |words, redis, ours| {
            is_encoding(words) && has_text(redis, "intset") && has_text(ours, "listpack")
        },
    },
    KnownDifference {
        versions: (ALWAYS, (7, 2)),
        why: "7.0 prints doubles with 17 digits, later ones the shortest text",
        applies: |words, redis, ours| name(words).contains('z') && same_doubles(redis, ours),
    },
    KnownDifference {
        versions: ((7, 2), NEVER),
        why: "doubles: Redis's fast printer is at times off by one in the last digit",
        applies: |words, redis, ours| {
            (name(words).contains('z') || name(words) == "vemb") && same_doubles(redis, ours)
        },
    },
    KnownDifference {
        versions: (ALWAYS, (7, 2)),
        why: "ZRANK and ZREVRANK have WITHSCORE since 7.2",
        applies: |words, redis, _| {
            name(words).ends_with("rank") && words.len() > 3 && redis.is_error()
        },
    },
    KnownDifference {
        versions: (ALWAYS, (7, 2)),
        why: "LPOS takes the lowest number there is as RANK before 7.2, and finds nothing",
        applies: |words, redis, _| {
            let lowest = |word: &Vec<u8>| word == b"-9223372036854775808";
            name(words) == "lpos" && !redis.is_error() && words.iter().any(lowest)
        },
    },
    KnownDifference {
        versions: ((8, 0), NEVER),
        why: "bounds of scores: Redis 8 reads neither hexadecimal nor leading spaces, 7 does",
        applies: |words, redis, _| {
            let odd = |word: &Vec<u8>| word.iter().any(|b| matches!(b, b'x' | b'X' | b' '));
            has_text(redis, "-ERR min or max is not a float") && words.iter().any(odd)
        },
    },
];

fn is_encoding(args: &Words) -> bool {
    name(args) == "object" && args.get(1).is_some_and(|arg| lower(arg) == "encoding")
}

fn has_text(node: &Node, text: &str) -> bool {
    match node {
        Node::Line(line) => line == text.as_bytes(),
        other => other.text() == Some(text.as_bytes()),
    }
}

/// Equal except for the order of elements that match up to their first NUL. Their GET results need
/// not match, and with LIMIT may belong to other elements.
fn same_until_nul(redis: &Node, ours: &Node, get: bool, limit: bool) -> bool {
    let until_nul = |node: &Node| -> Option<Vec<u8>> {
        Some(node.text()?.split(|byte| *byte == 0).next()?.to_vec())
    };
    let (Node::Many(_, x), Node::Many(_, y)) = (redis, ours) else {
        return false;
    };
    let in_place = || x.iter().zip(y).all(|(x, y)| until_nul(x) == until_nul(y));
    let in_any_order = || {
        let (mut x, mut y) = (x.clone(), y.clone());
        x.sort();
        y.sort();
        x == y
    };
    x.len() == y.len() && (get || in_place()) && (limit || in_any_order())
}

/// Equal except for the formatting of doubles.
fn same_doubles(redis: &Node, ours: &Node) -> bool {
    are_doubles_close(redis, ours, 0.0)
}

fn are_doubles_close(redis: &Node, ours: &Node, margin: f64) -> bool {
    let double =
        |text: Option<&[u8]>| -> Option<f64> { std::str::from_utf8(text?).ok()?.parse().ok() };
    match (redis, ours) {
        (Node::Many(a, x), Node::Many(b, y)) => {
            a == b
                && x.len() == y.len()
                && x.iter().zip(y).all(|(x, y)| are_doubles_close(x, y, margin))
        }
        _ if redis == ours => true,
        _ => double(redis.text())
            .zip(double(ours.text()))
            .is_some_and(|(x, y)| x == y || (x - y).abs() <= margin),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(texts: &[&str]) -> Node {
        let blob = |text: &&str| Node::Blob(b'$', text.as_bytes().to_vec());
        Node::Many(b'*', texts.iter().map(blob).collect())
    }

    #[test]
    fn order_is_open_among_what_is_equal_until_a_nul_and_nowhere_else() {
        let (redis, ours) = (texts(&["1\0", "1", "2"]), texts(&["1", "1\0", "2"]));
        assert!(same_until_nul(&redis, &ours, false, false));
        assert!(!same_until_nul(&redis, &texts(&["1", "2", "1\0"]), false, false));
        assert!(!same_until_nul(&redis, &texts(&["1", "1\0"]), false, false));
        let other = texts(&["1", "1", "2"]);
        assert!(!same_until_nul(&redis, &other, false, false), "an element is missing");
        assert!(same_until_nul(&redis, &other, false, true), "it may be behind the limit");
        // With GET results.
        assert!(same_until_nul(&texts(&["a", "b"]), &texts(&["b", "a"]), true, false));
        assert!(!same_until_nul(&texts(&["a", "b"]), &texts(&["b", "c"]), true, false));
        assert!(same_until_nul(&texts(&["a", "b"]), &texts(&["b", "c"]), true, true));
    }
}
