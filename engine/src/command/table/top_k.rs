//! Rows of the command table: top-k sketches.

use crate::command::sketch::top_k as topk;
use crate::command::table::row::commands;

commands! {
    "topk.add" "key item..." {
        summary: "Adds items to a top-k sketch and returns those evicted from the top k.",
        group: "topk", since: "2.0.0", cost: "O(K * N), N the number of items",
        arity: -3, flags: [WRITE DENYOOM], acl: [], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(topk::add), place: Primary,
    }
    "topk.count" "key item..." {
        summary: "Estimates the counts of items in a top-k sketch.",
        group: "topk", since: "2.0.0", cost: "O(K * N), N the number of items",
        arity: -3, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(topk::count), place: Read,
    }
    "topk.incrby" "key (item increment:int):items..." {
        summary: "Increments item counts and returns the items evicted from the top k.",
        group: "topk", since: "2.0.0", cost: "O(K * N), N the number of items",
        arity: -4, flags: [WRITE DENYOOM], acl: [], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(topk::incrby), place: Primary,
    }
    "topk.info" "key" {
        summary: "Returns the parameters of a top-k sketch.",
        group: "topk", since: "2.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(topk::info), place: Read,
    }
    "topk.list" "key [WITHCOUNT]" {
        summary: "Returns the top k items, most frequent first.",
        group: "topk", since: "2.0.0", cost: "O(K * log(K))",
        arity: -2, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(topk::list), place: Read,
    }
    "topk.query" "key item..." {
        summary: "Tests which items are among the top k.",
        group: "topk", since: "2.0.0", cost: "O(K * N), N the number of items",
        arity: -3, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(topk::query), place: Read,
    }
    "topk.reserve" "key topk:int [width:int depth:int decay:double]:params" {
        summary: "Creates an empty top-k sketch.",
        group: "topk", since: "2.0.0", cost: "O(1)",
        arity: -3, flags: [WRITE DENYOOM FAST BRIEF], acl: [], keys: [one(1) [RW INSERT]],
        run: Engine(topk::reserve), place: Primary,
    }
}
