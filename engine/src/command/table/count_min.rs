//! Rows of the command table: count-min sketches.

use crate::command::sketch::count_min as cms;
use crate::command::table::row::commands;

commands! {
    "cms.incrby" "key (item increment:int):items..." {
        summary: "Increments the counts of items in a count-min sketch.",
        group: "cms", since: "2.0.0", cost: "O(N), N the number of items",
        arity: -4, flags: [WRITE DENYOOM], acl: [], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(cms::incrby), place: Primary,
    }
    "cms.info" "key" {
        summary: "Returns the dimensions and total of a count-min sketch.",
        group: "cms", since: "2.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(cms::info), place: Read,
    }
    "cms.initbydim" "key width:int depth:int [CELL_SIZE bytes:int]" {
        summary: "Creates a count-min sketch with the given width and depth.",
        group: "cms", since: "2.0.0", cost: "O(1)",
        arity: -4, flags: [WRITE DENYOOM FAST BRIEF], acl: [], keys: [one(1) [RW INSERT]],
        run: Engine(cms::initbydim), place: Primary,
    }
    "cms.initbyprob" "key error:double probability:double [CELL_SIZE bytes:int]" {
        summary: "Creates a count-min sketch with the given error bound.",
        group: "cms", since: "2.0.0", cost: "O(1)",
        arity: -4, flags: [WRITE DENYOOM FAST BRIEF], acl: [], keys: [one(1) [RW INSERT]],
        run: Engine(cms::initbyprob), place: Primary,
    }
    "cms.merge" "destination:key numkeys:int source:key@1... [WEIGHTS weight:int...]" {
        summary: "Stores the weighted sum of count-min sketches.",
        group: "cms", since: "2.0.0", cost: "O(N), N the counters of all sources",
        arity: -4, flags: [WRITE DENYOOM BRIEF], acl: [],
        keys: [one(1) [RW UPDATE], counted(2, 1) [RO ACCESS]],
        run: Engine(cms::merge), place: Primary,
    }
    "cms.query" "key item..." {
        summary: "Estimates the counts of items in a count-min sketch.",
        group: "cms", since: "2.0.0", cost: "O(N), N the number of items",
        arity: -3, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(cms::query), place: Read,
    }
}
