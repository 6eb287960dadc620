//! Rows of the command table: cuckoo filters.

use crate::command::sketch::cuckoo as cf;
use crate::command::table::row::commands;

commands! {
    "cf.add" "key item" {
        summary: "Adds an item to a cuckoo filter.",
        group: "cf", since: "1.0.0", cost: "O(L), L the number of layers",
        arity: 3, flags: [WRITE DENYOOM BRIEF], acl: [], keys: [one(1) [RW INSERT]],
        run: Engine(cf::add::<false>), place: Primary,
    }
    "cf.addnx" "key item" {
        summary: "Adds an item unless a cuckoo filter may contain it.",
        group: "cf", since: "1.0.0", cost: "O(L), L the number of layers",
        arity: 3, flags: [WRITE DENYOOM BRIEF], acl: [], keys: [one(1) [RW INSERT]],
        run: Engine(cf::add::<true>), place: Primary,
    }
    "cf.compact" "key" {
        summary: "Compacts a cuckoo filter by moving items into its earlier layers.",
        group: "cf", since: "1.0.0", cost: "O(N), N the capacity",
        arity: 2, flags: [WRITE BRIEF], acl: [], keys: [one(1) [RW UPDATE]],
        run: Engine(cf::compact), place: Primary, frees: Nothing,
    }
    "cf.count" "key item" {
        summary: "Estimates the number of occurrences of an item in a cuckoo filter.",
        group: "cf", since: "1.0.0", cost: "O(L), L the number of layers",
        arity: 3, flags: [READONLY BRIEF], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(cf::count), place: Read,
    }
    "cf.debug" "key" {
        summary: "Describes a cuckoo filter in one line.",
        group: "cf", since: "1.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(cf::debug), place: Read,
    }
    "cf.del" "key item" {
        summary: "Removes one occurrence of an item from a cuckoo filter.",
        group: "cf", since: "1.0.0", cost: "O(L), L the number of layers",
        arity: 3, flags: [WRITE BRIEF], acl: [], keys: [one(1) [RW DELETE]],
        run: Engine(cf::del), place: Primary, frees: Nothing,
    }
    "cf.exists" "key item" {
        summary: "Tests whether a cuckoo filter may contain an item.",
        group: "cf", since: "1.0.0", cost: "O(L), L the number of layers",
        arity: 3, flags: [READONLY BRIEF], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(cf::exists), place: Read,
    }
    "cf.info" "key" {
        summary: "Returns the parameters and size of a cuckoo filter.",
        group: "cf", since: "1.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(cf::info), place: Read,
    }
    "cf.insert" "key [CAPACITY capacity:int] [NOCREATE] ITEMS item..." {
        summary: "Adds items to a cuckoo filter.",
        group: "cf", since: "1.0.0", cost: "O(N), N the number of items",
        arity: -4, flags: [WRITE DENYOOM], acl: [], keys: [one(1) [RW INSERT]],
        run: Engine(cf::insert::<false>), place: Primary,
    }
    "cf.insertnx" "key [CAPACITY capacity:int] [NOCREATE] ITEMS item..." {
        summary: "Adds the items that a cuckoo filter does not contain.",
        group: "cf", since: "1.0.0", cost: "O(N), N the number of items",
        arity: -4, flags: [WRITE DENYOOM], acl: [], keys: [one(1) [RW INSERT]],
        run: Engine(cf::insert::<true>), place: Primary,
    }
    "cf.loadchunk" "key iterator:int data" {
        summary: "Restores a chunk that CF.SCANDUMP returned.",
        group: "cf", since: "1.0.0", cost: "O(N), N the size of the chunk",
        arity: 4, flags: [WRITE DENYOOM BRIEF], acl: [], keys: [one(1) [RW UPDATE]],
        run: Engine(cf::loadchunk), place: Primary,
    }
    "cf.mexists" "key item..." {
        summary: "Tests which items a cuckoo filter may contain.",
        group: "cf", since: "1.0.0", cost: "O(N), N the number of items",
        arity: -3, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(cf::mexists), place: Read,
    }
    "cf.reserve" "key capacity:int [BUCKETSIZE bucketsize:int] \
        [MAXITERATIONS maxiterations:int] [EXPANSION expansion:int]" {
        summary: "Creates an empty cuckoo filter.",
        group: "cf", since: "1.0.0", cost: "O(1)",
        arity: -3, flags: [WRITE DENYOOM FAST BRIEF], acl: [], keys: [one(1) [RW INSERT]],
        run: Engine(cf::reserve), place: Primary,
    }
    "cf.scandump" "key iterator:int" {
        summary: "Returns the next chunk of a cuckoo filter.",
        group: "cf", since: "1.0.0", cost: "O(N), N the size of the chunk",
        arity: 3, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(cf::scandump), place: Read,
    }
}
