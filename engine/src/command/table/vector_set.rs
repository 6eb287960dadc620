//! Rows of the command table: vector sets.

use crate::command::table::row::commands;
use crate::command::vector_set::{read, similar, write};

commands! {
    "vadd" "key [REDUCE dim:int] \
        (FP32 blob | (VALUES count:int value:double...):values):vector element \
        [CAS] [NOQUANT | Q8 | BIN]:quantization [EF effort:int] [SETATTR attributes] [M m:int]" {
        summary: "Adds an element to a vector set, or replaces its vector.",
        group: "vector-set", since: "8.0.0", cost: "O(log N) distances",
        arity: -5, flags: [WRITE DENYOOM BRIEF], acl: [], keys: [one(1) [RW UPDATE]],
        run: Engine(write::add), place: Primary,
    }
    "vcard" "key" {
        summary: "Returns the number of elements of a vector set.",
        group: "vector-set", since: "8.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::count), place: Read,
    }
    "vdim" "key" {
        summary: "Returns the dimensions of the vectors of a set.",
        group: "vector-set", since: "8.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::dimensions), place: Read,
    }
    "vemb" "key element [RAW]" {
        summary: "Returns the vector of an element.",
        group: "vector-set", since: "8.0.0", cost: "O(log N + D), D the dimensions",
        arity: -3, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::embedding), place: Read,
    }
    "vgetattr" "key element" {
        summary: "Returns the attributes of an element of a vector set.",
        group: "vector-set", since: "8.0.0", cost: "O(log N)",
        arity: 3, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::attributes), place: Read,
    }
    "vinfo" "key" {
        summary: "Describes a vector set.",
        group: "vector-set", since: "8.0.0", cost: "O(log N)",
        arity: 2, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::info), place: Read,
    }
    "vismember" "key element" {
        summary: "Tells whether a vector set has an element.",
        group: "vector-set", since: "8.2.0", cost: "O(log N)",
        arity: 3, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::is_member), place: Read,
    }
    "vlinks" "key element [WITHSCORES]" {
        summary: "Returns the neighbors of an element on each level of the graph.",
        group: "vector-set", since: "8.0.0", cost: "O(log N + L), L the links",
        arity: -3, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::links), place: Read,
    }
    "vloadchunk" "key data" {
        summary: "Restores an element of a vector set with its links, for an import.",
        group: "vector-set", since: "8.0.0", cost: "O(log N + L), L the links",
        arity: 3, flags: [WRITE DENYOOM BRIEF], acl: [], keys: [one(1) [RW INSERT]],
        run: Engine(write::load_chunk), place: Primary,
    }
    "vrandmember" "key [count:int]" {
        summary: "Returns random elements of a vector set.",
        group: "vector-set", since: "8.0.0", cost: "O(M), M the count",
        arity: -2, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::random_member), place: Read,
    }
    "vrange" "key start end [count:int]" {
        summary: "Returns the elements of a vector set in a range of names.",
        group: "vector-set", since: "8.4.0", cost: "O(log N + M), M the returned elements",
        arity: -4, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::range), place: Read,
    }
    "vrem" "key element" {
        summary: "Removes an element from a vector set.",
        group: "vector-set", since: "8.0.0", cost: "O(L * L) distances, L the links",
        arity: 3, flags: [WRITE BRIEF], acl: [], keys: [one(1) [RW DELETE]],
        run: Engine(write::remove), place: Primary, frees: Something,
    }
    "vsetattr" "key element attributes" {
        summary: "Sets or removes the attributes of an element of a vector set.",
        group: "vector-set", since: "8.0.0", cost: "O(log N)",
        arity: 4, flags: [WRITE FAST BRIEF], acl: [], keys: [one(1) [RW UPDATE]],
        run: Engine(write::set_attributes), place: Primary, frees: Nothing,
    }
    "vsim" "key (ELE element | FP32 blob | (VALUES count:int value:double...):values):query \
        [WITHSCORES] [WITHATTRIBS] [COUNT count:int] [EPSILON distance:double] [EF effort:int] \
        [FILTER expression] [FILTER-EF hops:int] [TRUTH] [NOTHREAD]" {
        summary: "Returns the elements that are most similar to a vector.",
        group: "vector-set", since: "8.0.0", cost: "O(log N) distances; O(N) with TRUTH",
        arity: -4, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(similar::similar), place: Read,
    }
}
