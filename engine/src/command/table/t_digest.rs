//! Rows of the command table: t-digests.

use crate::command::sketch::t_digest as tdigest;
use crate::command::table::row::commands;

commands! {
    "tdigest.add" "key value:double..." {
        summary: "Adds values to a t-digest.",
        group: "tdigest", since: "2.4.0", cost: "O(N), N the number of values",
        arity: -3, flags: [WRITE DENYOOM BRIEF], acl: [], keys: [one(1) [RW INSERT]],
        run: Engine(tdigest::add), place: Primary,
    }
    "tdigest.byrank" "key rank:int..." {
        summary: "Estimates the values at ranks, counted from the smallest.",
        group: "tdigest", since: "2.4.0", cost: "O(C * log(C)), C the compression",
        arity: -3, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(tdigest::byrank::<false>), place: Read,
    }
    "tdigest.byrevrank" "key rank:int..." {
        summary: "Estimates the values at ranks, counted from the largest.",
        group: "tdigest", since: "2.4.0", cost: "O(C * log(C)), C the compression",
        arity: -3, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(tdigest::byrank::<true>), place: Read,
    }
    "tdigest.cdf" "key value:double..." {
        summary: "Estimates the fraction of observations below each given value.",
        group: "tdigest", since: "2.4.0", cost: "O(C * log(C)), C the compression",
        arity: -3, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(tdigest::cdf), place: Read,
    }
    "tdigest.create" "key [COMPRESSION compression:int]" {
        summary: "Creates an empty t-digest.",
        group: "tdigest", since: "2.4.0", cost: "O(1)",
        arity: -2, flags: [WRITE DENYOOM FAST BRIEF], acl: [], keys: [one(1) [RW INSERT]],
        run: Engine(tdigest::create), place: Primary,
    }
    "tdigest.info" "key" {
        summary: "Returns the parameters and size of a t-digest.",
        group: "tdigest", since: "2.4.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(tdigest::info), place: Read,
    }
    "tdigest.max" "key" {
        summary: "Returns the largest value of a t-digest.",
        group: "tdigest", since: "2.4.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(tdigest::max), place: Read,
    }
    "tdigest.merge" "destination:key numkeys:int source:key@1... \
        [COMPRESSION compression:int] [OVERRIDE]" {
        summary: "Merges t-digests into one.",
        group: "tdigest", since: "2.4.0", cost: "O(N * log(N)), N the centroids of all sources",
        arity: -4, flags: [WRITE DENYOOM BRIEF], acl: [],
        keys: [one(1) [RW UPDATE], counted(2, 1) [RO ACCESS]],
        run: Engine(tdigest::merge), place: Primary,
    }
    "tdigest.min" "key" {
        summary: "Returns the smallest value of a t-digest.",
        group: "tdigest", since: "2.4.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(tdigest::min), place: Read,
    }
    "tdigest.quantile" "key quantile:double..." {
        summary: "Estimates the values at quantiles.",
        group: "tdigest", since: "2.4.0", cost: "O(C * log(C)), C the compression",
        arity: -3, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(tdigest::quantile), place: Read,
    }
    "tdigest.rank" "key value:double..." {
        summary: "Estimates the ranks of values, counted from the smallest.",
        group: "tdigest", since: "2.4.0", cost: "O(C * log(C)), C the compression",
        arity: -3, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(tdigest::rank::<false>), place: Read,
    }
    "tdigest.reset" "key" {
        summary: "Empties a t-digest.",
        group: "tdigest", since: "2.4.0", cost: "O(1)",
        arity: 2, flags: [WRITE DENYOOM FAST BRIEF], acl: [], keys: [one(1) [RW DELETE]],
        run: Engine(tdigest::reset), place: Primary,
    }
    "tdigest.revrank" "key value:double..." {
        summary: "Estimates the ranks of values, counted from the largest.",
        group: "tdigest", since: "2.4.0", cost: "O(C * log(C)), C the compression",
        arity: -3, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(tdigest::rank::<true>), place: Read,
    }
    "tdigest.trimmed_mean" "key low:double high:double" {
        summary: "Estimates the mean of the values between two quantiles.",
        group: "tdigest", since: "2.4.0", cost: "O(C * log(C)), C the compression",
        arity: 4, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(tdigest::trimmed_mean), place: Read,
    }
}
