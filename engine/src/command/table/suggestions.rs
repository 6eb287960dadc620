//! Rows of the command table: suggestions.

use crate::command::suggestions;
use crate::command::table::row::commands;

commands! {
    "ft.sugadd" "key string score:double [INCR] [PAYLOAD payload]" {
        summary: "Adds a suggestion, or changes its score.",
        group: "suggestion", since: "1.0.0", cost: "O(log N), N the number of suggestions",
        arity: -4, flags: [WRITE DENYOOM], acl: [], keys: [one(1) [RW UPDATE]],
        run: Engine(suggestions::add), place: Primary,
    }
    "ft.sugdel" "key string" {
        summary: "Deletes a suggestion.",
        group: "suggestion", since: "1.0.0", cost: "O(log N), N the number of suggestions",
        arity: 3, flags: [WRITE], acl: [], keys: [one(1) [RW DELETE]],
        run: Engine(suggestions::delete), place: Primary, frees: Something,
    }
    "ft.sugget" "key prefix [FUZZY] [WITHSCORES] [WITHPAYLOADS] [MAX count:int]" {
        summary: "Returns the best suggestions for a prefix.",
        group: "suggestion", since: "1.0.0", cost: "O(N), N the suggestions with the prefix",
        arity: -3, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(suggestions::get), place: Read,
    }
    "ft.suglen" "key" {
        summary: "Returns the number of suggestions.",
        group: "suggestion", since: "1.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(suggestions::len), place: Read,
    }
}
