//! Rows of the command table: transactions.

use super::row::commands;
use crate::command::call::ServerCommand::{Discard, Exec, Multi, Unwatch, Watch};

commands! {
    "discard" "" {
        summary: "Aborts a transaction and discards its queued commands.",
        group: "transactions", since: "2.0.0", cost: "O(1)",
        arity: 1, flags: [NOSCRIPT LOADING STALE FAST ALLOW_BUSY UNQUEUED], acl: [TRANSACTION],
        keys: [],
        run: Server(Discard), place: Session,
    }
    "exec" "" {
        summary: "Runs a transaction.",
        group: "transactions", since: "1.2.0", cost: "The sum of what the queued commands cost",
        arity: 1, flags: [NOSCRIPT LOADING STALE SKIP_SLOWLOG UNQUEUED], acl: [TRANSACTION],
        keys: [],
        run: Server(Exec), place: Primary,
    }
    "multi" "" {
        summary: "Begins a transaction.",
        group: "transactions", since: "1.2.0", cost: "O(1)",
        arity: 1, flags: [NOSCRIPT LOADING STALE FAST ALLOW_BUSY UNQUEUED], acl: [TRANSACTION],
        keys: [],
        run: Server(Multi), place: Session,
    }
    "unwatch" "" {
        summary: "Stops watching all keys.",
        group: "transactions", since: "2.2.0", cost: "O(1)",
        arity: 1, flags: [NOSCRIPT LOADING STALE FAST ALLOW_BUSY], acl: [TRANSACTION], keys: [],
        run: Server(Unwatch), place: PrimaryIfWatching,
    }
    "watch" "key..." {
        summary: "Watches keys until EXEC.",
        group: "transactions", since: "2.2.0", cost: "O(N), N the number of keys",
        arity: -2, flags: [NOSCRIPT LOADING STALE FAST ALLOW_BUSY UNQUEUED], acl: [TRANSACTION],
        keys: [rest(1) [RO]],
        properties: [IgnoresValues],
        run: Server(Watch), place: PrimaryOutsideMulti,
    }
}
