//! Rows of the command table: Bloom filters.

use crate::command::bloom as bf;
use crate::command::table::row::commands;

commands! {
    "bf.add" "key item" {
        summary: "Adds an item to a Bloom filter.",
        group: "bf", since: "1.0.0", cost: "O(K), K the number of hash functions",
        arity: 3, flags: [WRITE DENYOOM FAST BRIEF], acl: [], keys: [one(1) [RW INSERT]],
        run: Engine(bf::add), place: Primary,
    }
    "bf.card" "key" {
        summary: "Returns the number of items added to a Bloom filter.",
        group: "bf", since: "2.4.4", cost: "O(1)",
        arity: 2, flags: [READONLY FAST BRIEF], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(bf::card), place: Read,
    }
    "bf.debug" "key" {
        summary: "Describes the layers of a Bloom filter.",
        group: "bf", since: "1.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(bf::debug), place: Read,
    }
    "bf.exists" "key item" {
        summary: "Tests whether a Bloom filter may contain an item.",
        group: "bf", since: "1.0.0", cost: "O(K), K the number of hash functions",
        arity: 3, flags: [READONLY FAST BRIEF], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(bf::exists), place: Read,
    }
    "bf.info" "key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]:field" {
        summary: "Returns the parameters and size of a Bloom filter.",
        group: "bf", since: "1.0.0", cost: "O(1)",
        arity: -2, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(bf::info), place: Read,
    }
    "bf.insert" "key [CAPACITY capacity:int] [ERROR error:double] \
        [EXPANSION expansion:int] [NOCREATE] [NONSCALING] ITEMS item..." {
        summary: "Adds items to a Bloom filter, creating it with the given options if needed.",
        group: "bf", since: "1.0.0", cost: "O(K * N), N the number of items",
        arity: -4, flags: [WRITE DENYOOM], acl: [], keys: [one(1) [RW INSERT]],
        run: Engine(bf::insert), place: Primary,
    }
    "bf.loadchunk" "key iterator:int data" {
        summary: "Restores a chunk that BF.SCANDUMP returned.",
        group: "bf", since: "1.0.0", cost: "O(N), N the size of the chunk",
        arity: 4, flags: [WRITE DENYOOM BRIEF], acl: [], keys: [one(1) [RW UPDATE]],
        run: Engine(bf::loadchunk), place: Primary,
    }
    "bf.madd" "key item..." {
        summary: "Adds items to a Bloom filter.",
        group: "bf", since: "1.0.0", cost: "O(K * N), N the number of items",
        arity: -3, flags: [WRITE DENYOOM], acl: [], keys: [one(1) [RW INSERT]],
        run: Engine(bf::madd), place: Primary,
    }
    "bf.mexists" "key item..." {
        summary: "Tests which items a Bloom filter may contain.",
        group: "bf", since: "1.0.0", cost: "O(K * N), N the number of items",
        arity: -3, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(bf::mexists), place: Read,
    }
    "bf.reserve" "key error-rate:double capacity:int [EXPANSION expansion:int] \
        [NONSCALING]" {
        summary: "Creates an empty Bloom filter.",
        group: "bf", since: "1.0.0", cost: "O(1)",
        arity: -4, flags: [WRITE DENYOOM FAST BRIEF], acl: [], keys: [one(1) [RW INSERT]],
        run: Engine(bf::reserve), place: Primary,
    }
    "bf.scandump" "key iterator:int" {
        summary: "Returns the next chunk of a Bloom filter.",
        group: "bf", since: "1.0.0", cost: "O(N), N the size of the chunk",
        arity: 3, flags: [READONLY FAST], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(bf::scandump), place: Read,
    }
}
