//! Rows of the command table: fields of hashes that expire.

use super::row::commands;
use crate::command::deadlines::Parts::Fields;
use crate::command::deadlines::{expire, hgetdel, hgetex, hsetex, persist, ttl};
use crate::command::parse::TimeForm;

commands! {
    "hexpire" "key seconds:int [NX | XX | GT | LT]:condition FIELDS (numfields:int \
               field...):fields" {
        summary: "Sets the expiry of hash fields in seconds from now.",
        group: "hash", since: "7.4.0", cost: "O(N), N the number of fields named",
        arity: -6, flags: [WRITE FAST], acl: [HASH], keys: [one(1) [RW UPDATE]],
        run: Engine(|call| expire(call, Fields, TimeForm::EX)), place: Primary,
        frees: Nothing,
    }
    "hpexpire" "key milliseconds:int [NX | XX | GT | LT]:condition FIELDS (numfields:int \
                field...):fields" {
        summary: "Sets the expiry of hash fields in milliseconds from now.",
        group: "hash", since: "7.4.0", cost: "O(N), N the number of fields named",
        arity: -6, flags: [WRITE FAST], acl: [HASH], keys: [one(1) [RW UPDATE]],
        run: Engine(|call| expire(call, Fields, TimeForm::PX)), place: Primary,
        frees: Nothing,
    }
    "hexpireat" "key unix-time-seconds:unix-time [NX | XX | GT | LT]:condition FIELDS (numfields:int \
                 field...):fields" {
        summary: "Sets the expiry of hash fields to a Unix time in seconds.",
        group: "hash", since: "7.4.0", cost: "O(N), N the number of fields named",
        arity: -6, flags: [WRITE FAST], acl: [HASH], keys: [one(1) [RW UPDATE]],
        run: Engine(|call| expire(call, Fields, TimeForm::EXAT)), place: Primary,
        frees: Nothing,
    }
    "hpexpireat" "key unix-time-milliseconds:unix-time [NX | XX | GT | LT]:condition FIELDS \
                  (numfields:int field...):fields" {
        summary: "Sets the expiry of hash fields to a Unix time in milliseconds.",
        group: "hash", since: "7.4.0", cost: "O(N), N the number of fields named",
        arity: -6, flags: [WRITE FAST], acl: [HASH], keys: [one(1) [RW UPDATE]],
        run: Engine(|call| expire(call, Fields, TimeForm::PXAT)), place: Primary,
        frees: Nothing,
    }
    "httl" "key FIELDS (numfields:int field...):fields" {
        summary: "Returns the seconds until fields of a hash expire.",
        group: "hash", since: "7.4.0", cost: "O(N), N the number of fields named",
        arity: -5, flags: [READONLY FAST], acl: [HASH], keys: [one(1) [RO ACCESS]],
        run: Engine(|call| ttl(call, Fields, TimeForm::EX)), place: Read,
        tips: ["nondeterministic_output"],
    }
    "hpttl" "key FIELDS (numfields:int field...):fields" {
        summary: "Returns the milliseconds until fields of a hash expire.",
        group: "hash", since: "7.4.0", cost: "O(N), N the number of fields named",
        arity: -5, flags: [READONLY FAST], acl: [HASH], keys: [one(1) [RO ACCESS]],
        run: Engine(|call| ttl(call, Fields, TimeForm::PX)), place: Read,
        tips: ["nondeterministic_output"],
    }
    "hexpiretime" "key FIELDS (numfields:int field...):fields" {
        summary: "Returns the Unix times in seconds at which fields of a hash expire.",
        group: "hash", since: "7.4.0", cost: "O(N), N the number of fields named",
        arity: -5, flags: [READONLY FAST], acl: [HASH], keys: [one(1) [RO ACCESS]],
        run: Engine(|call| ttl(call, Fields, TimeForm::EXAT)), place: Read,
    }
    "hpexpiretime" "key FIELDS (numfields:int field...):fields" {
        summary: "Returns the Unix times in milliseconds at which fields of a hash expire.",
        group: "hash", since: "7.4.0", cost: "O(N), N the number of fields named",
        arity: -5, flags: [READONLY FAST], acl: [HASH], keys: [one(1) [RO ACCESS]],
        run: Engine(|call| ttl(call, Fields, TimeForm::PXAT)), place: Read,
    }
    "hpersist" "key FIELDS (numfields:int field...):fields" {
        summary: "Removes the expiry of hash fields.",
        group: "hash", since: "7.4.0", cost: "O(N), N the number of fields named",
        arity: -5, flags: [WRITE FAST], acl: [HASH], keys: [one(1) [RW UPDATE]],
        run: Engine(|call| persist(call, Fields)), place: Primary,
        frees: Nothing,
    }
    "hgetdel" "key FIELDS (numfields:int field...):fields" {
        summary: "Returns fields of a hash and deletes them.",
        group: "hash", since: "8.0.0", cost: "O(N), N the number of fields named",
        arity: -5, flags: [WRITE FAST], acl: [HASH], keys: [one(1) [RW ACCESS DELETE]],
        properties: [ProportionalWork],
        run: Engine(hgetdel), place: Primary,
        frees: Something,
    }
    "hgetex" "key [EX seconds:int | PX milliseconds:int | EXAT unix-time-seconds:unix-time | PXAT \
              unix-time-milliseconds:unix-time | PERSIST]:expiration FIELDS (numfields:int \
              field...):fields" {
        summary: "Returns the values of hash fields and optionally changes their expiry.",
        group: "hash", since: "8.0.0", cost: "O(N), N the number of fields named",
        arity: -5, flags: [WRITE FAST], acl: [HASH], keys: [one(1) [RW ACCESS UPDATE]],
        properties: [ProportionalWork],
        run: Engine(hgetex), place: Primary,
        frees: Nothing,
    }
    "hsetex" "key [NX | XX]:key-condition [FNX | FXX]:condition [EX seconds:int | PX \
              milliseconds:int | EXAT unix-time-seconds:unix-time | PXAT unix-time-milliseconds:unix-time \
              | KEEPTTL]:expiration FIELDS (numfields:int (field value):data...):fields" {
        summary: "Sets the values of hash fields and optionally their expiry.",
        group: "hash", since: "8.0.0", cost: "O(N), N the number of fields named",
        arity: -6, flags: [WRITE DENYOOM FAST BRIEF], acl: [HASH], keys: [one(1) [RW UPDATE]],
        run: Engine(hsetex), place: Primary,
    }
}
