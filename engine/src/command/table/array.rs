//! Rows of the command table: arrays.

use crate::command::array::{aggregate, grep, read, write};
use crate::command::table::row::commands;

commands! {
    "arcount" "key" {
        summary: "Returns the number of elements of an array.",
        group: "array", since: "8.8.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [ARRAY], keys: [one(1) [RO ACCESS]],
        run: Engine(read::count), place: Read,
    }
    "ardel" "key index:int..." {
        summary: "Deletes elements of an array by their indexes.",
        group: "array", since: "8.8.0", cost: "O(log N) for each index",
        arity: -3, flags: [WRITE FAST BRIEF], acl: [ARRAY], keys: [one(1) [RW DELETE]],
        run: Engine(write::delete), place: Primary, frees: Something,
    }
    "ardelrange" "key (start:int end:int):range..." {
        summary: "Deletes the elements of an array in ranges of indexes.",
        group: "array", since: "8.8.0", cost: "O(M), M the deleted elements",
        arity: -4, flags: [WRITE BRIEF], acl: [ARRAY], keys: [one(1) [RW DELETE]],
        run: Engine(write::delete_ranges), place: Primary, frees: Something,
    }
    "arget" "key index:int" {
        summary: "Returns the element at an index of an array.",
        group: "array", since: "8.8.0", cost: "O(log N)",
        arity: 3, flags: [READONLY FAST], acl: [ARRAY], keys: [one(1) [RO ACCESS]],
        run: Engine(read::get), place: Read,
    }
    "argetrange" "key start:int end:int" {
        summary: "Returns the element or a null for each index of a range.",
        group: "array", since: "8.8.0", cost: "O(M), M the length of the range",
        arity: 4, flags: [READONLY], acl: [ARRAY], keys: [one(1) [RO ACCESS]],
        run: Engine(read::get_range), place: Read,
    }
    "argrep" "key start end \
        (EXACT string | MATCH string | GLOB pattern | RE pattern):predicate... \
        [AND | OR | LIMIT limit:int | WITHVALUES | NOCASE]:options..." {
        summary: "Returns the indexes of the elements that match texts or patterns.",
        group: "array", since: "8.8.0", cost: "O(M), M the bytes in the range",
        arity: -6, flags: [READONLY], acl: [ARRAY], keys: [one(1) [RO ACCESS]],
        run: Engine(grep::grep), place: Read,
    }
    "arinfo" "key [FULL]" {
        summary: "Describes an array.",
        group: "array", since: "8.8.0", cost: "O(S), S the slices of 4,096 indexes",
        arity: -2, flags: [READONLY], acl: [ARRAY], keys: [one(1) [RO ACCESS]],
        run: Engine(read::info), place: Read,
    }
    "arinsert" "key value..." {
        summary: "Writes values at the cursor of an array, and advances it.",
        group: "array", since: "8.8.0", cost: "O(log N + M), M the values",
        arity: -3, flags: [WRITE DENYOOM FAST BRIEF], acl: [ARRAY], keys: [one(1) [RW UPDATE]],
        run: Engine(write::insert), place: Primary,
    }
    "arlastitems" "key count:int [REV]" {
        summary: "Returns the elements before the cursor of an array.",
        group: "array", since: "8.8.0", cost: "O(M), M the count",
        arity: -3, flags: [READONLY], acl: [ARRAY], keys: [one(1) [RO ACCESS]],
        run: Engine(read::last_items), place: Read,
    }
    "arlen" "key" {
        summary: "Returns the highest index of an array plus one.",
        group: "array", since: "8.8.0", cost: "O(log N)",
        arity: 2, flags: [READONLY FAST], acl: [ARRAY], keys: [one(1) [RO ACCESS]],
        run: Engine(read::len), place: Read,
    }
    "armget" "key index:int..." {
        summary: "Returns the elements at several indexes of an array.",
        group: "array", since: "8.8.0", cost: "O(log N) for each index",
        arity: -3, flags: [READONLY FAST], acl: [ARRAY], keys: [one(1) [RO ACCESS]],
        properties: [ProportionalWork],
        run: Engine(read::get_many), place: Read,
    }
    "armset" "key (index:int value):data..." {
        summary: "Writes values at several indexes of an array.",
        group: "array", since: "8.8.0", cost: "O(log N) for each index",
        arity: -4, flags: [WRITE DENYOOM FAST BRIEF], acl: [ARRAY], keys: [one(1) [RW UPDATE]],
        run: Engine(write::set_many), place: Primary,
    }
    "arnext" "key" {
        summary: "Returns the cursor of an array: the index of the next insertion.",
        group: "array", since: "8.8.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [ARRAY], keys: [one(1) [RO ACCESS]],
        run: Engine(read::next), place: Read,
    }
    "arop" "key start:int end:int \
        (SUM | MIN | MAX | AND | OR | XOR | MATCH value | USED):operation" {
        summary: "Aggregates or counts the elements of an array in a range.",
        group: "array", since: "8.8.0", cost: "O(M), M the elements in the range",
        arity: -5, flags: [READONLY], acl: [ARRAY], keys: [one(1) [RO ACCESS]],
        run: Engine(aggregate::aggregate), place: Read,
    }
    "arring" "key size:int value..." {
        summary: "Writes values at the cursor of an array, which wraps at a size.",
        group: "array", since: "8.8.0", cost: "O(M), M the values; O(N) for a resize",
        arity: -4, flags: [WRITE DENYOOM BRIEF], acl: [ARRAY], keys: [one(1) [RW UPDATE]],
        run: Engine(write::ring), place: Primary,
    }
    "arscan" "key start:int end:int [LIMIT limit:int]" {
        summary: "Returns the elements of an array in a range, with their indexes.",
        group: "array", since: "8.8.0", cost: "O(M), M the returned elements",
        arity: -4, flags: [READONLY], acl: [ARRAY], keys: [one(1) [RO ACCESS]],
        run: Engine(read::scan), place: Read,
    }
    "arseek" "key index:int" {
        summary: "Sets the cursor of an array.",
        group: "array", since: "8.8.0", cost: "O(1)",
        arity: 3, flags: [WRITE FAST BRIEF], acl: [ARRAY], keys: [one(1) [RW UPDATE]],
        run: Engine(write::seek), place: Primary, frees: Nothing,
    }
    "arset" "key index:int value..." {
        summary: "Writes values at consecutive indexes of an array.",
        group: "array", since: "8.8.0", cost: "O(log N + M), M the values",
        arity: -4, flags: [WRITE DENYOOM FAST BRIEF], acl: [ARRAY], keys: [one(1) [RW UPDATE]],
        run: Engine(write::set), place: Primary,
    }
}
