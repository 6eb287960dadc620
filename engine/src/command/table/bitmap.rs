//! Rows of the command table: bitmaps.

use super::row::commands;
use crate::command::{bitfield, bitmap};

commands! {
    "bitcount" "key [start:int [end:int [BYTE | BIT]:unit]:end-unit-block]:range" {
        summary: "Counts the set bits of a string.",
        group: "bitmap", since: "2.6.0", cost: "O(N), N the length of the range",
        arity: -2, flags: [READONLY], acl: [BITMAP], keys: [one(1) [RO ACCESS]],
        run: Engine(bitmap::bitcount), place: Read,
    }
    "bitfield" "key [GET (encoding offset:int):get-block | ([OVERFLOW (WRAP | SAT | \
                FAIL):overflow-block] (SET (encoding offset:int value:int):set-block | INCRBY \
                (encoding offset:int \
                increment:int):incrby-block):write-operation):write]:operation..." {
        summary: "Reads and modifies integer bit fields in a string.",
        group: "bitmap", since: "3.2.0", cost: "O(1) for each operation",
        arity: -2, flags: [WRITE DENYOOM], acl: [BITMAP],
        keys: [
            one(1) [RW ACCESS UPDATE VARIABLE_FLAGS]
                .note("This command allows both access and modification of the key")
                .flags_by(bitfield::key_flags),
        ],
        properties: [PadsToBit],
        run: Engine(bitfield::bitfield), place: Primary,
    }
    "bitfield_ro" "key [(GET (encoding offset:int):get-block)...]" {
        summary: "Reads integer bit fields from a string.",
        group: "bitmap", since: "6.0.0", cost: "O(1) for each operation",
        arity: -2, flags: [READONLY FAST], acl: [BITMAP], keys: [one(1) [RO ACCESS]],
        run: Engine(bitfield::bitfield_ro), place: Read,
    }
    "bitop" "(AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE):operation destkey:key key@1..." {
        summary: "Combines strings with a bitwise operation and stores the result.",
        group: "bitmap", since: "2.6.0", cost: "O(N*K), N the longest of K strings",
        arity: -4, flags: [WRITE DENYOOM], acl: [BITMAP],
        keys: [one(2) [OW UPDATE], rest(3) [RO ACCESS]],
        properties: [ReplacesSecondArgument],
        run: Engine(bitmap::bitop), place: Primary,
    }
    "bitpos" "key bit:int [start:int [end:int [BYTE | BIT]:unit]:end-unit-block]:range" {
        summary: "Finds the first set or clear bit.",
        group: "bitmap", since: "2.8.7", cost: "O(N), N the length of the range",
        arity: -3, flags: [READONLY], acl: [BITMAP], keys: [one(1) [RO ACCESS]],
        run: Engine(bitmap::bitpos), place: Read,
    }
    "getbit" "key offset:int" {
        summary: "Returns the bit at an offset in a string.",
        group: "bitmap", since: "2.2.0", cost: "O(1)",
        arity: 3, flags: [READONLY FAST], acl: [BITMAP], keys: [one(1) [RO ACCESS]],
        run: Engine(bitmap::getbit), place: Read,
    }
    "setbit" "key offset:int value:int" {
        summary: "Sets or clears one bit.",
        group: "bitmap", since: "2.2.0", cost: "O(1)",
        arity: 4, flags: [WRITE DENYOOM BRIEF], acl: [BITMAP], keys: [one(1) [RW ACCESS UPDATE]],
        properties: [PadsToBit],
        run: Engine(bitmap::setbit), place: Primary,
    }
}
