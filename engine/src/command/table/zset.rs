//! Rows of the command table: sorted sets, except their ranges.

use super::row::commands;
use crate::command::spec::{first_word, last_word};
use crate::command::{move_many, zset, zset_pop, zset_store};

commands! {
    "bzmpop" "timeout:double numkeys:int key... (MIN | MAX):where [COUNT count:int]" {
        summary: "Pops members from the first non-empty sorted set, blocking while all are empty.",
        group: "sorted-set", since: "7.0.0",
        cost: "O(K+M*log(N)), K keys, N the members of the set, M those removed",
        arity: -5, flags: [WRITE BLOCKING], acl: [SORTEDSET],
        keys: [counted(2, 1) [RW ACCESS DELETE]],
        run: Engine(zset_pop::bzmpop), place: Primary, frees: Something,
        timeout: Seconds(first_word),
    }
    "bzpopmax" "key... timeout:double" {
        summary: "Pops the member with the highest score, blocking until one is available.",
        group: "sorted-set", since: "5.0.0", cost: "O(log(N)), N the members of the set",
        arity: -3, flags: [WRITE FAST BLOCKING], acl: [SORTEDSET],
        keys: [range(1, -2, 1) [RW ACCESS DELETE]],
        run: Engine(zset_pop::bzpopmax), place: Primary, frees: Something,
        timeout: Seconds(last_word),
    }
    "bzpopmin" "key... timeout:double" {
        summary: "Pops the member with the lowest score, blocking until one is available.",
        group: "sorted-set", since: "5.0.0", cost: "O(log(N)), N the members of the set",
        arity: -3, flags: [WRITE FAST BLOCKING], acl: [SORTEDSET],
        keys: [range(1, -2, 1) [RW ACCESS DELETE]],
        run: Engine(zset_pop::bzpopmin), place: Primary, frees: Something,
        timeout: Seconds(last_word),
    }
    "zadd" "key [NX | XX]:condition [GT | LT]:comparison [CH=change] [INCR=increment] \
            (score:double member):data..." {
        summary: "Adds members to a sorted set or changes their scores.",
        group: "sorted-set", since: "1.2.0",
        cost: "O(log(N)), N the members of the set, for each one named",
        arity: -4, flags: [WRITE DENYOOM FAST BRIEF], acl: [SORTEDSET], keys: [one(1) [RW UPDATE]],
        run: Engine(zset::zadd), place: Primary,
    }
    "zcard" "key" {
        summary: "Counts the members of a sorted set.",
        group: "sorted-set", since: "1.2.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [SORTEDSET], keys: [one(1) [RO]],
        run: Engine(zset::zcard), place: Read,
    }
    "zdiff" "numkeys:int key... [WITHSCORES]" {
        summary: "Returns the members of the first sorted set that are in none of the others.",
        group: "sorted-set", since: "6.2.0",
        cost: "O(N+M*log(M)), N the members of all sets, M those of the result",
        arity: -3, flags: [READONLY], acl: [SORTEDSET], keys: [counted(1, 1) [RO ACCESS]],
        run: Engine(zset_store::zdiff), place: Read,
    }
    "zdiffstore" "destination:key numkeys:int key@1..." {
        summary: "Stores the members of the first sorted set that are in none of the others.",
        group: "sorted-set", since: "6.2.0",
        cost: "O(N+M*log(M)), N the members of all sets, M those of the result",
        arity: -4, flags: [WRITE DENYOOM], acl: [SORTEDSET],
        keys: [one(1) [OW UPDATE], counted(2, 1) [RO ACCESS]],
        properties: [ReplacesFirstArgument],
        run: Engine(zset_store::zdiffstore), place: Primary,
    }
    "zincrby" "key increment:double member" {
        summary: "Increments a sorted set member's score by a given amount.",
        group: "sorted-set", since: "1.2.0",
        cost: "O(log(N)), N the members of the set, for each one named",
        arity: 4, flags: [WRITE DENYOOM FAST], acl: [SORTEDSET], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(zset::zincrby), place: Primary,
    }
    "zinter" "numkeys:int key... [WEIGHTS weight:double...] [AGGREGATE (SUM | MIN | \
              MAX | COUNT):aggregate] [WITHSCORES]" {
        summary: "Computes the intersection of sorted sets and returns its members.",
        group: "sorted-set", since: "6.2.0",
        cost: "O(N*K+M*log(M)), N the smallest set's members, K the number of sets, M those of the result",
        arity: -3, flags: [READONLY], acl: [SORTEDSET], keys: [counted(1, 1) [RO ACCESS]],
        run: Engine(zset_store::zinter), place: Read,
    }
    "zintercard" "numkeys:int key... [LIMIT limit:int]" {
        summary: "Counts the members in the intersection of sorted sets.",
        group: "sorted-set", since: "7.0.0",
        cost: "O(N*K), N the smallest set's members, K the number of sets",
        arity: -3, flags: [READONLY], acl: [SORTEDSET], keys: [counted(1, 1) [RO ACCESS]],
        run: Engine(zset_store::zintercard), place: Read,
    }
    "zinterstore" "destination:key numkeys:int key@1... [WEIGHTS weight:double...] [AGGREGATE \
                   (SUM | MIN | MAX | COUNT):aggregate]" {
        summary: "Computes the intersection of sorted sets and stores it at a key.",
        group: "sorted-set", since: "2.0.0",
        cost: "O(N*K+M*log(M)), N the smallest set's members, K the number of sets, M those of the result",
        arity: -4, flags: [WRITE DENYOOM], acl: [SORTEDSET],
        keys: [one(1) [OW UPDATE], counted(2, 1) [RO ACCESS]],
        properties: [ReplacesFirstArgument],
        run: Engine(zset_store::zinterstore), place: Primary,
    }
    "zmove" "source:key destination:key@1 \
             (MIN | MAX | BYSCORE (score-min:double score-max:double):score-range):selection \
             [COUNT count:int]" {
        summary: "Moves members between sorted sets, from one end or by score.",
        group: "sorted-set", since: "8.12.0",
        cost: "O(M*log(N)), N the members of the larger set, M those moved",
        arity: -4, flags: [WRITE DENYOOM], acl: [SORTEDSET],
        keys: [one(1) [RW ACCESS DELETE], one(2) [RW UPDATE]],
        run: Engine(move_many::zmove), place: Primary,
    }
    "bzmove" "source:key destination:key@1 (MIN | MAX):where timeout:double [COUNT count:int]" {
        summary: "Moves members between sorted sets, blocking until one is available.",
        group: "sorted-set", since: "8.12.0",
        cost: "O(M*log(N)), N the members of the larger set, M those moved",
        arity: -5, flags: [WRITE DENYOOM BLOCKING], acl: [SORTEDSET],
        keys: [one(1) [RW ACCESS DELETE], one(2) [RW UPDATE]],
        properties: [MovesWhenWoken],
        run: Engine(move_many::bzmove), place: Primary, timeout: Seconds(|_| Some(4)),
    }
    "zmovemember" "source:key destination:key@1 [NX | XX]:condition \
                   MEMBERS (num-members:int member...):members" {
        summary: "Moves the given members between sorted sets.",
        group: "sorted-set", since: "8.12.0",
        cost: "O(M*log(N)), N the members of the larger set, M those named",
        arity: -6, flags: [WRITE DENYOOM], acl: [SORTEDSET],
        keys: [one(1) [RW ACCESS DELETE], one(2) [RW UPDATE]],
        run: Engine(move_many::zmovemember), place: Primary,
    }
    "zmpop" "numkeys:int key... (MIN | MAX):where [COUNT count:int]" {
        summary: "Pops members from the first non-empty sorted set.",
        group: "sorted-set", since: "7.0.0",
        cost: "O(K+M*log(N)), K keys, N the members of the set, M those removed",
        arity: -4, flags: [WRITE], acl: [SORTEDSET], keys: [counted(1, 1) [RW ACCESS DELETE]],
        run: Engine(zset_pop::zmpop), place: Primary, frees: Something,
    }
    "zmscore" "key member..." {
        summary: "Returns the scores of several members.",
        group: "sorted-set", since: "6.2.0", cost: "O(N), N the number of members named",
        arity: -3, flags: [READONLY FAST], acl: [SORTEDSET], keys: [one(1) [RO ACCESS]],
        run: Engine(zset::zmscore), place: Read,
    }
    "zpopmax" "key [count:int]" {
        summary: "Removes and returns the members with the highest scores.",
        group: "sorted-set", since: "5.0.0",
        cost: "O(M*log(N)), N the members of the set, M those removed",
        arity: -2, flags: [WRITE FAST], acl: [SORTEDSET], keys: [one(1) [RW ACCESS DELETE]],
        properties: [WorkByArgument],
        run: Engine(zset_pop::zpopmax), place: Primary, frees: Something,
    }
    "zpopmin" "key [count:int]" {
        summary: "Removes and returns the members with the lowest scores.",
        group: "sorted-set", since: "5.0.0",
        cost: "O(M*log(N)), N the members of the set, M those removed",
        arity: -2, flags: [WRITE FAST], acl: [SORTEDSET], keys: [one(1) [RW ACCESS DELETE]],
        properties: [WorkByArgument],
        run: Engine(zset_pop::zpopmin), place: Primary, frees: Something,
    }
    "zrandmember" "key [count:int [WITHSCORES]]:options" {
        summary: "Returns randomly chosen members of a sorted set.",
        group: "sorted-set", since: "6.2.0", cost: "O(N), N the number of elements returned",
        arity: -2, flags: [READONLY], acl: [SORTEDSET], keys: [one(1) [RO ACCESS]],
        properties: [UnboundedWork],
        run: Engine(zset::zrandmember), place: Read, tips: ["nondeterministic_output"],
    }
    "zrank" "key member [WITHSCORE]" {
        summary: "Returns the rank of a member, lowest score first.",
        group: "sorted-set", since: "2.0.0", cost: "O(log(N)), N the members of the set",
        arity: -3, flags: [READONLY FAST], acl: [SORTEDSET], keys: [one(1) [RO ACCESS]],
        run: Engine(zset::zrank), place: Read,
    }
    "zrem" "key member..." {
        summary: "Removes members from a sorted set.",
        group: "sorted-set", since: "1.2.0",
        cost: "O(log(N)), N the members of the set, for each one named",
        arity: -3, flags: [WRITE FAST BRIEF], acl: [SORTEDSET], keys: [one(1) [RW DELETE]],
        run: Engine(zset::zrem), place: Primary, frees: Something,
    }
    "zrevrank" "key member [WITHSCORE]" {
        summary: "Returns the rank of a member, highest score first.",
        group: "sorted-set", since: "2.0.0", cost: "O(log(N)), N the members of the set",
        arity: -3, flags: [READONLY FAST], acl: [SORTEDSET], keys: [one(1) [RO ACCESS]],
        run: Engine(zset::zrevrank), place: Read,
    }
    "zscan" "key cursor:int [MATCH pattern] [COUNT count:int] [NOSCORES]" {
        summary: "Iterates over the members of a sorted set with a cursor.",
        group: "sorted-set", since: "2.8.0", cost: "O(1) a call, O(N) for a whole iteration",
        arity: -3, flags: [READONLY], acl: [SORTEDSET], keys: [one(1) [RO ACCESS]],
        properties: [NodeCursor],
        run: Engine(zset::zscan), place: Read, tips: ["nondeterministic_output"],
    }
    "zscore" "key member" {
        summary: "Returns the score of a member.",
        group: "sorted-set", since: "1.2.0", cost: "O(1)",
        arity: 3, flags: [READONLY FAST], acl: [SORTEDSET], keys: [one(1) [RO ACCESS]],
        run: Engine(zset::zscore), place: Read,
    }
    "zunion" "numkeys:int key... [WEIGHTS weight:double...] [AGGREGATE (SUM | MIN | \
              MAX | COUNT):aggregate] [WITHSCORES]" {
        summary: "Computes the union of sorted sets and returns its members.",
        group: "sorted-set", since: "6.2.0",
        cost: "O(N+M*log(M)), N the members of all sets, M those of the result",
        arity: -3, flags: [READONLY], acl: [SORTEDSET], keys: [counted(1, 1) [RO ACCESS]],
        run: Engine(zset_store::zunion), place: Read,
    }
    "zunionstore" "destination:key numkeys:int key@1... [WEIGHTS weight:double...] [AGGREGATE \
                   (SUM | MIN | MAX | COUNT):aggregate]" {
        summary: "Computes the union of sorted sets and stores it at a key.",
        group: "sorted-set", since: "2.0.0",
        cost: "O(N+M*log(M)), N the members of all sets, M those of the result",
        arity: -4, flags: [WRITE DENYOOM], acl: [SORTEDSET],
        keys: [one(1) [OW UPDATE], counted(2, 1) [RO ACCESS]],
        properties: [ReplacesFirstArgument],
        run: Engine(zset_store::zunionstore), place: Primary,
    }
}
