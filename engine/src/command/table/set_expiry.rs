//! Rows of the command table: members of sets that expire.

use super::row::commands;
use crate::command::deadlines::Parts::Members;
use crate::command::deadlines::{expire, persist, saddex, ttl};
use crate::command::parse::TimeForm;

commands! {
    "sexpire" "key seconds:int [NX | XX | GT | LT]:condition MEMBERS (nummembers:int \
               member...):members" {
        summary: "Sets the expiry of set members in seconds from now.",
        group: "set", since: "8.12.0", cost: "O(N), N the number of members named",
        arity: -6, flags: [WRITE FAST], acl: [SET], keys: [one(1) [RW UPDATE]],
        run: Engine(|call| expire(call, Members, TimeForm::EX)), place: Primary,
        frees: Nothing,
    }
    "spexpire" "key milliseconds:int [NX | XX | GT | LT]:condition MEMBERS (nummembers:int \
                member...):members" {
        summary: "Sets the expiry of set members in milliseconds from now.",
        group: "set", since: "8.12.0", cost: "O(N), N the number of members named",
        arity: -6, flags: [WRITE FAST], acl: [SET], keys: [one(1) [RW UPDATE]],
        run: Engine(|call| expire(call, Members, TimeForm::PX)), place: Primary,
        frees: Nothing,
    }
    "sexpireat" "key unix-time-seconds:unix-time [NX | XX | GT | LT]:condition MEMBERS \
                 (nummembers:int member...):members" {
        summary: "Sets the expiry of set members to a Unix time in seconds.",
        group: "set", since: "8.12.0", cost: "O(N), N the number of members named",
        arity: -6, flags: [WRITE FAST], acl: [SET], keys: [one(1) [RW UPDATE]],
        run: Engine(|call| expire(call, Members, TimeForm::EXAT)), place: Primary,
        frees: Nothing,
    }
    "spexpireat" "key unix-time-milliseconds:unix-time [NX | XX | GT | LT]:condition MEMBERS \
                  (nummembers:int member...):members" {
        summary: "Sets the expiry of set members to a Unix time in milliseconds.",
        group: "set", since: "8.12.0", cost: "O(N), N the number of members named",
        arity: -6, flags: [WRITE FAST], acl: [SET], keys: [one(1) [RW UPDATE]],
        run: Engine(|call| expire(call, Members, TimeForm::PXAT)), place: Primary,
        frees: Nothing,
    }
    "sttl" "key MEMBERS (nummembers:int member...):members" {
        summary: "Returns the seconds until members of a set expire.",
        group: "set", since: "8.12.0", cost: "O(N), N the number of members named",
        arity: -5, flags: [READONLY FAST], acl: [SET], keys: [one(1) [RO ACCESS]],
        run: Engine(|call| ttl(call, Members, TimeForm::EX)), place: Read,
        tips: ["nondeterministic_output"],
    }
    "spttl" "key MEMBERS (nummembers:int member...):members" {
        summary: "Returns the milliseconds until members of a set expire.",
        group: "set", since: "8.12.0", cost: "O(N), N the number of members named",
        arity: -5, flags: [READONLY FAST], acl: [SET], keys: [one(1) [RO ACCESS]],
        run: Engine(|call| ttl(call, Members, TimeForm::PX)), place: Read,
        tips: ["nondeterministic_output"],
    }
    "sexpiretime" "key MEMBERS (nummembers:int member...):members" {
        summary: "Returns the Unix times in seconds at which members of a set expire.",
        group: "set", since: "8.12.0", cost: "O(N), N the number of members named",
        arity: -5, flags: [READONLY FAST], acl: [SET], keys: [one(1) [RO ACCESS]],
        run: Engine(|call| ttl(call, Members, TimeForm::EXAT)), place: Read,
    }
    "spexpiretime" "key MEMBERS (nummembers:int member...):members" {
        summary: "Returns the Unix times in milliseconds at which members of a set expire.",
        group: "set", since: "8.12.0", cost: "O(N), N the number of members named",
        arity: -5, flags: [READONLY FAST], acl: [SET], keys: [one(1) [RO ACCESS]],
        run: Engine(|call| ttl(call, Members, TimeForm::PXAT)), place: Read,
    }
    "spersist" "key MEMBERS (nummembers:int member...):members" {
        summary: "Removes the expiry of set members.",
        group: "set", since: "8.12.0", cost: "O(N), N the number of members named",
        arity: -5, flags: [WRITE FAST], acl: [SET], keys: [one(1) [RW UPDATE]],
        run: Engine(|call| persist(call, Members)), place: Primary,
        frees: Nothing,
    }
    "saddex" "key [MNX | MXX]:condition [EX seconds:int | PX milliseconds:int | \
              EXAT unix-time-seconds:unix-time | PXAT unix-time-milliseconds:unix-time | \
              KEEPTTL]:expiration MEMBERS (nummembers:int member...):members" {
        summary: "Adds members to a set, and optionally sets their expiry.",
        group: "set", since: "8.12.0", cost: "O(N), N the number of members named",
        arity: -5, flags: [WRITE DENYOOM FAST BRIEF], acl: [SET], keys: [one(1) [RW UPDATE]],
        run: Engine(saddex), place: Primary,
    }
}
