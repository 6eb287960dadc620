//! Rows of the command table: HyperLogLog.

use super::row::commands;
use crate::command::hyperloglog;

commands! {
    "pfadd" "key [element...]" {
        summary: "Adds elements to a HyperLogLog.",
        group: "hyperloglog", since: "2.8.9", cost: "O(1) for each element",
        arity: -2, flags: [WRITE DENYOOM FAST BRIEF], acl: [HYPERLOGLOG],
        keys: [one(1) [RW INSERT]],
        run: Engine(hyperloglog::pfadd), place: Primary,
    }
    "pfcount" "key..." {
        summary: "Estimates the number of distinct elements.",
        group: "hyperloglog", since: "2.8.9", cost: "O(N), N the number of keys",
        arity: -2, flags: [READONLY], acl: [HYPERLOGLOG], keys: [rest(1) [RO ACCESS]],
        run: Engine(hyperloglog::pfcount), place: Read,
    }
    "pfdebug" "subcommand key" {
        summary: "Inspects or converts the internal encoding of a HyperLogLog.",
        group: "hyperloglog", since: "2.8.9", cost: "O(1)",
        arity: 3, flags: [WRITE DENYOOM ADMIN], acl: [HYPERLOGLOG], keys: [one(2) [RW ACCESS]],
        run: Engine(hyperloglog::pfdebug), place: Primary,
    }
    "pfmerge" "destkey:key [sourcekey:key@1...]" {
        summary: "Merges HyperLogLogs into one.",
        group: "hyperloglog", since: "2.8.9", cost: "O(N), N the number of keys",
        arity: -2, flags: [WRITE DENYOOM], acl: [HYPERLOGLOG],
        keys: [one(1) [RW ACCESS INSERT], rest(2) [RO ACCESS]],
        run: Engine(hyperloglog::pfmerge), place: Primary,
    }
    "pfselftest" "" {
        summary: "Runs a self-test of the HyperLogLog implementation.",
        group: "hyperloglog", since: "2.8.9", cost: "O(1)",
        arity: 1, flags: [ADMIN], acl: [HYPERLOGLOG], keys: [],
        run: Engine(hyperloglog::pfselftest), place: Node,
    }
}
