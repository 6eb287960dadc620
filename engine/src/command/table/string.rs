//! Rows of the command table: strings.

use super::row::commands;
use crate::command::increx::increx;
use crate::command::{compare, lcs, string};

commands! {
    "append" "key value" {
        summary: "Appends a value to a string, creating the key if it does not exist.",
        group: "string", since: "2.0.0", cost: "O(1)",
        arity: 3, flags: [WRITE DENYOOM FAST BRIEF], acl: [STRING], keys: [one(1) [RW INSERT]],
        properties: [WorkByArgument],
        run: Engine(string::append), place: Primary,
    }
    "decr" "key" {
        summary: "Decrements the integer stored at a key by one.",
        group: "string", since: "1.0.0", cost: "O(1)",
        arity: 2, flags: [WRITE DENYOOM FAST BRIEF], acl: [STRING],
        keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(string::decr), place: Primary,
    }
    "decrby" "key decrement:int" {
        summary: "Decrements the integer stored at a key by a given amount.",
        group: "string", since: "1.0.0", cost: "O(1)",
        arity: 3, flags: [WRITE DENYOOM FAST BRIEF], acl: [STRING],
        keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(string::decrby), place: Primary,
    }
    "delex" "key [IFEQ ifeq-value | IFNE ifne-value | IFDEQ ifdeq-digest | IFDNE \
             ifdne-digest]:condition" {
        summary: "Deletes a key, optionally with a condition on its value or digest.",
        group: "string", since: "8.4.0", cost: "O(N), N the length of the string",
        arity: -2, flags: [WRITE FAST BRIEF], acl: [STRING],
        keys: [one(1) [RW DELETE VARIABLE_FLAGS].flags_by(compare::delex_key_flags)],
        run: Engine(compare::delex), place: Primary, frees: Something,
    }
    "delifeq" "key value" {
        summary: "Deletes a string if it equals the given value.",
        group: "string", since: "9.0.0", cost: "O(N), N the length of the string",
        arity: 3, flags: [WRITE FAST BRIEF], acl: [STRING], keys: [one(1) [RM DELETE]],
        run: Engine(compare::delifeq), place: Primary, frees: Something,
    }
    "digest" "key" {
        summary: "Returns the XXH3 hash of a string.",
        group: "string", since: "8.4.0", cost: "O(N), N the length of the string",
        arity: 2, flags: [READONLY FAST], acl: [STRING], keys: [one(1) [RO ACCESS]],
        run: Engine(compare::digest), place: Read,
    }
    "get" "key" {
        summary: "Returns a string.",
        group: "string", since: "1.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [STRING], keys: [one(1) [RO ACCESS]],
        run: Engine(string::get), place: Read,
    }
    "getdel" "key" {
        summary: "Returns a string and deletes its key.",
        group: "string", since: "6.2.0", cost: "O(1)",
        arity: 2, flags: [WRITE FAST], acl: [STRING], keys: [one(1) [RW ACCESS DELETE]],
        run: Engine(string::getdel), place: Primary, frees: Something,
    }
    "getex" "key [EX seconds:int | PX milliseconds:int | EXAT unix-time-seconds:unix-time | PXAT \
             unix-time-milliseconds:unix-time | PERSIST]:expiration" {
        summary: "Returns a string and changes its expiry.",
        group: "string", since: "6.2.0", cost: "O(1)",
        arity: -2, flags: [WRITE FAST], acl: [STRING],
        keys: [one(1) [RW ACCESS UPDATE].note("RW and UPDATE because it changes the TTL")],
        properties: [ProportionalWork],
        run: Engine(string::getex), place: Primary, frees: Nothing,
    }
    "getrange" "key start:int end:int" {
        summary: "Returns part of a string.",
        group: "string", since: "2.4.0",
        cost: "O(N), N the length of the string returned or changed",
        arity: 4, flags: [READONLY], acl: [STRING], keys: [one(1) [RO ACCESS]],
        run: Engine(string::getrange), place: Read,
    }
    "getset" "key value" {
        summary: "Sets a string and returns its previous value.",
        group: "string", since: "1.0.0", cost: "O(1)",
        arity: 3, flags: [WRITE DENYOOM FAST], acl: [STRING], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(string::getset), place: Primary,
    }
    "incr" "key" {
        summary: "Increments the integer stored at a key by one.",
        group: "string", since: "1.0.0", cost: "O(1)",
        arity: 2, flags: [WRITE DENYOOM FAST BRIEF], acl: [STRING],
        keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(string::incr), place: Primary,
    }
    "incrby" "key increment:int" {
        summary: "Increments the integer stored at a key by a given amount.",
        group: "string", since: "1.0.0", cost: "O(1)",
        arity: 3, flags: [WRITE DENYOOM FAST BRIEF], acl: [STRING],
        keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(string::incrby), place: Primary,
    }
    "mget" "key..." {
        summary: "Reads the string values of several keys atomically.",
        group: "string", since: "1.0.0", cost: "O(N), N the number of keys",
        arity: -2, flags: [READONLY FAST], acl: [STRING], keys: [rest(1) [RO ACCESS]],
        properties: [SplitsIntoArray],
        run: Engine(string::mget), place: Read, tips: ["request_policy:multi_shard"],
    }
    "mset" "(key value):data..." {
        summary: "Sets several strings atomically.",
        group: "string", since: "1.0.1", cost: "O(N), N the number of keys",
        arity: -3, flags: [WRITE DENYOOM], acl: [STRING], keys: [range(1, -1, 2) [OW UPDATE]],
        properties: [ConstantWork IgnoresValues SplitsIntoPairs],
        run: Engine(string::mset), place: Primary,
        tips: ["request_policy:multi_shard", "response_policy:all_succeeded"],
    }
    "msetex" "numkeys:int (key value):data... [NX | XX]:condition [EX seconds:int | PX \
              milliseconds:int | EXAT unix-time-seconds:unix-time | PXAT \
              unix-time-milliseconds:unix-time | KEEPTTL]:expiration" {
        summary: "Sets several strings atomically, with an optional shared condition and expiry.",
        group: "string", since: "8.4.0", cost: "O(N), N the number of keys",
        arity: -4, flags: [WRITE DENYOOM], acl: [STRING], keys: [counted(1, 2) [OW UPDATE]],
        properties: [IgnoresValues],
        run: Engine(string::msetex), place: Primary,
        tips: ["request_policy:multi_shard", "response_policy:all_succeeded"],
    }
    "msetnx" "(key value):data..." {
        summary: "Sets several strings atomically if none of the keys exists.",
        group: "string", since: "1.0.1", cost: "O(N), N the number of keys",
        arity: -3, flags: [WRITE DENYOOM], acl: [STRING], keys: [range(1, -1, 2) [OW INSERT]],
        properties: [IgnoresValues],
        run: Engine(string::msetnx), place: Primary,
    }
    "psetex" "key milliseconds:int value" {
        summary: "Sets a string with an expiry in milliseconds.",
        group: "string", since: "2.6.0", cost: "O(1)",
        arity: 4, flags: [WRITE DENYOOM BRIEF], acl: [STRING], keys: [one(1) [OW UPDATE]],
        properties: [ConstantWork IgnoresValues],
        run: Engine(string::psetex), place: Primary,
    }
    "set" "key value [NX | XX | IFEQ ifeq-value | IFNE ifne-value | IFDEQ ifdeq-digest | IFDNE \
           ifdne-digest]:condition [GET] [EX seconds:int | PX milliseconds:int | EXAT \
           unix-time-seconds:unix-time | PXAT unix-time-milliseconds:unix-time | \
           KEEPTTL]:expiration" {
        summary: "Sets a string, with an optional condition and expiry.",
        group: "string", since: "1.0.0", cost: "O(1)",
        arity: -3, flags: [WRITE DENYOOM BRIEF_WITHOUT_GET], acl: [STRING],
        keys: [
            one(1) [RW ACCESS UPDATE VARIABLE_FLAGS]
                .note("RW and ACCESS due to the optional `GET` argument")
                .flags_by(string::set_key_flags),
        ],
        properties: [ConstantWork ReadsValueByOption],
        run: Engine(string::set), place: Primary,
    }
    "setex" "key seconds:int value" {
        summary: "Sets a string with an expiry in seconds.",
        group: "string", since: "2.0.0", cost: "O(1)",
        arity: 4, flags: [WRITE DENYOOM BRIEF], acl: [STRING], keys: [one(1) [OW UPDATE]],
        properties: [ConstantWork IgnoresValues],
        run: Engine(string::setex), place: Primary,
    }
    "setnx" "key value" {
        summary: "Sets a string unless the key already exists.",
        group: "string", since: "1.0.0", cost: "O(1)",
        arity: 3, flags: [WRITE DENYOOM FAST BRIEF], acl: [STRING], keys: [one(1) [OW INSERT]],
        properties: [IgnoresValues],
        run: Engine(string::setnx), place: Primary,
    }
    "setrange" "key offset:int value" {
        summary: "Overwrites part of a string.",
        group: "string", since: "2.2.0",
        cost: "O(N), N the length of the string returned or changed",
        arity: 4, flags: [WRITE DENYOOM], acl: [STRING], keys: [one(1) [RW UPDATE]],
        properties: [PadsToByte],
        run: Engine(string::setrange), place: Primary,
    }
    "strlen" "key" {
        summary: "Returns the length of a string.",
        group: "string", since: "2.2.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [STRING], keys: [one(1) [RO]],
        run: Engine(string::strlen), place: Read,
    }
    "substr" "key start:int end:int" {
        summary: "Returns part of a string.",
        group: "string", since: "1.0.0",
        cost: "O(N), N the length of the string returned or changed",
        arity: 4, flags: [READONLY], acl: [STRING], keys: [one(1) [RO ACCESS]],
        run: Engine(string::substr), place: Read,
    }
    "incrbyfloat" "key increment:double" {
        summary: "Increments the number stored at a key by a floating-point amount.",
        group: "string", since: "2.6.0", cost: "O(1)",
        arity: 3, flags: [WRITE DENYOOM FAST], acl: [STRING], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(string::incrbyfloat), place: Primary,
    }
    "increx" "key [BYFLOAT float:double | BYINT integer:int]:increment [SATURATE] [LBOUND \
              lowerbound] [UBOUND upperbound] [EX seconds:int | PX milliseconds:int | EXAT \
              unix-time-seconds:unix-time | PXAT unix-time-milliseconds:unix-time | \
              PERSIST]:expiration [ENX]" {
        summary: "Increments a number within bounds, and sets its expiry.",
        group: "string", since: "8.8.0", cost: "O(1)",
        arity: -2, flags: [WRITE DENYOOM FAST], acl: [STRING], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(increx), place: Primary,
    }
    "lcs" "key1:key key2:key [LEN] [IDX] [MINMATCHLEN min-match-len:int] [WITHMATCHLEN]" {
        summary: "Finds the longest common subsequence of two strings.",
        group: "string", since: "7.0.0", cost: "O(N*M), N and M the lengths of the strings",
        arity: -3, flags: [READONLY], acl: [STRING], keys: [range(1, 1, 1) [RO ACCESS]],
        properties: [UnboundedWork],
        run: Engine(lcs::lcs), place: Read,
    }
}
