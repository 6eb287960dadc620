//! Rows of the command table: lists.

use super::row::commands;
use crate::command::spec::{first_word, last_word};
use crate::command::{list, list_move, move_many};

commands! {
    "blmove" "source:key destination:key@1 (LEFT | RIGHT):wherefrom (LEFT | RIGHT):whereto \
              timeout:double" {
        summary: "Moves an element between lists, blocking while the source is empty.",
        group: "list", since: "6.2.0", cost: "O(1)",
        arity: 6, flags: [WRITE DENYOOM BLOCKING], acl: [LIST],
        keys: [one(1) [RW ACCESS DELETE], one(2) [RW INSERT]],
        properties: [MovesWhenWoken],
        run: Engine(list_move::blmove), place: Primary, timeout: Seconds(last_word),
    }
    "blmovem" "source:key destination:key@1 (LEFT | RIGHT):wherefrom (LEFT | RIGHT):whereto \
               timeout:double \
               [(COUNT count:int | EXACTLY exactly:int):selector (OBO | BULK):ordering]:how-many" {
        summary: "Moves several elements between lists, blocking until they are available.",
        group: "list", since: "8.10.0", cost: "O(N), N the elements moved",
        arity: -6, flags: [WRITE DENYOOM BLOCKING], acl: [LIST],
        keys: [one(1) [RW ACCESS DELETE], one(2) [RW INSERT]],
        properties: [MovesWhenWoken],
        run: Engine(move_many::blmovem), place: Primary, timeout: Seconds(|_| Some(5)),
    }
    "blmpop" "timeout:double numkeys:int key... (LEFT | RIGHT):where [COUNT count:int]" {
        summary: "Pops elements from the first non-empty list, blocking while all are empty.",
        group: "list", since: "7.0.0",
        cost: "O(N+M), N the number of keys, M the elements returned",
        arity: -5, flags: [WRITE BLOCKING], acl: [LIST], keys: [counted(2, 1) [RW ACCESS DELETE]],
        run: Engine(list_move::blmpop), place: Primary, frees: Something,
        timeout: Seconds(first_word),
    }
    "blpop" "key... timeout:double" {
        summary: "Pops the head of the first non-empty list, blocking while all are empty.",
        group: "list", since: "2.0.0", cost: "O(N), N the number of keys",
        arity: -3, flags: [WRITE BLOCKING], acl: [LIST], keys: [range(1, -2, 1) [RW ACCESS DELETE]],
        run: Engine(list_move::blpop), place: Primary, frees: Something,
        timeout: Seconds(last_word),
    }
    "brpop" "key... timeout:double" {
        summary: "Pops the tail of the first non-empty list, blocking while all are empty.",
        group: "list", since: "2.0.0", cost: "O(N), N the number of keys",
        arity: -3, flags: [WRITE BLOCKING], acl: [LIST], keys: [range(1, -2, 1) [RW ACCESS DELETE]],
        run: Engine(list_move::brpop), place: Primary, frees: Something,
        timeout: Seconds(last_word),
    }
    "brpoplpush" "source:key destination:key@1 timeout:double" {
        summary: "Moves the tail of a list to the head of another, blocking until there is one.",
        group: "list", since: "2.2.0", cost: "O(1)",
        arity: 4, flags: [WRITE DENYOOM BLOCKING], acl: [LIST],
        keys: [one(1) [RW ACCESS DELETE], one(2) [RW INSERT]],
        properties: [MovesWhenWoken],
        run: Engine(list_move::brpoplpush), place: Primary, timeout: Seconds(last_word),
    }
    "lindex" "key index:int" {
        summary: "Returns the element at an index in a list.",
        group: "list", since: "1.0.0", cost: "O(N), N the elements walked over",
        arity: 3, flags: [READONLY], acl: [LIST], keys: [one(1) [RO ACCESS]],
        run: Engine(list::lindex), place: Read,
    }
    "linsert" "key (BEFORE | AFTER):where pivot element" {
        summary: "Inserts an element into a list before or after a given element.",
        group: "list", since: "2.2.0", cost: "O(N), N the elements walked over",
        arity: 5, flags: [WRITE DENYOOM], acl: [LIST], keys: [one(1) [RW INSERT]],
        run: Engine(list::linsert), place: Primary,
    }
    "llen" "key" {
        summary: "Returns the length of a list.",
        group: "list", since: "1.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [LIST], keys: [one(1) [RO]],
        run: Engine(list::llen), place: Read,
    }
    "lmove" "source:key destination:key@1 (LEFT | RIGHT):wherefrom (LEFT | RIGHT):whereto" {
        summary: "Moves an element between lists.",
        group: "list", since: "6.2.0", cost: "O(1)",
        arity: 5, flags: [WRITE DENYOOM], acl: [LIST],
        keys: [one(1) [RW ACCESS DELETE], one(2) [RW INSERT]],
        run: Engine(list_move::lmove), place: Primary,
    }
    "lmovem" "source:key destination:key@1 (LEFT | RIGHT):wherefrom (LEFT | RIGHT):whereto \
              [(COUNT count:int | EXACTLY exactly:int):selector (OBO | BULK):ordering]:how-many" {
        summary: "Moves several elements between lists.",
        group: "list", since: "8.10.0", cost: "O(N), N the elements moved",
        arity: -5, flags: [WRITE DENYOOM], acl: [LIST],
        keys: [one(1) [RW ACCESS DELETE], one(2) [RW INSERT]],
        run: Engine(move_many::lmovem), place: Primary,
    }
    "lmpop" "numkeys:int key... (LEFT | RIGHT):where [COUNT count:int]" {
        summary: "Pops elements from the first non-empty list.",
        group: "list", since: "7.0.0",
        cost: "O(N+M), N the number of keys, M the elements returned",
        arity: -4, flags: [WRITE], acl: [LIST], keys: [counted(1, 1) [RW ACCESS DELETE]],
        run: Engine(list_move::lmpop), place: Primary, frees: Something,
    }
    "lpop" "key [count:int]" {
        summary: "Removes and returns elements from the head of a list.",
        group: "list", since: "1.0.0", cost: "O(1)",
        arity: -2, flags: [WRITE FAST], acl: [LIST], keys: [one(1) [RW ACCESS DELETE]],
        properties: [WorkByArgument],
        run: Engine(list::lpop), place: Primary, frees: Something,
    }
    "lpos" "key element [RANK rank:int] [COUNT num-matches:int] [MAXLEN len:int]" {
        summary: "Finds the positions of an element in a list.",
        group: "list", since: "6.0.6", cost: "O(N), N the elements walked over",
        arity: -3, flags: [READONLY], acl: [LIST], keys: [one(1) [RO ACCESS]],
        run: Engine(list::lpos), place: Read,
    }
    "lpush" "key element..." {
        summary: "Inserts elements at the head of a list.",
        group: "list", since: "1.0.0", cost: "O(1)",
        arity: -3, flags: [WRITE DENYOOM FAST BRIEF], acl: [LIST], keys: [one(1) [RW INSERT]],
        run: Engine(list::lpush), place: Primary,
    }
    "lpushx" "key element..." {
        summary: "Inserts elements at the head of a list, only if the list exists.",
        group: "list", since: "2.2.0", cost: "O(1)",
        arity: -3, flags: [WRITE DENYOOM FAST BRIEF], acl: [LIST], keys: [one(1) [RW INSERT]],
        run: Engine(list::lpushx), place: Primary,
    }
    "lrange" "key start:int stop:int" {
        summary: "Returns the elements of a list between two indexes.",
        group: "list", since: "1.0.0",
        cost: "O(S+N), S the elements before the first, N those returned",
        arity: 4, flags: [READONLY], acl: [LIST], keys: [one(1) [RO ACCESS]],
        run: Engine(list::lrange), place: Read,
    }
    "lrem" "key count:int element" {
        summary: "Removes elements equal to a value.",
        group: "list", since: "1.0.0", cost: "O(N), N the elements walked over",
        arity: 4, flags: [WRITE], acl: [LIST], keys: [one(1) [RW DELETE]],
        run: Engine(list::lrem), place: Primary, frees: Something,
    }
    "lset" "key index:int element" {
        summary: "Replaces the element at an index in a list.",
        group: "list", since: "1.0.0", cost: "O(N), N the elements walked over",
        arity: 4, flags: [WRITE DENYOOM], acl: [LIST], keys: [one(1) [RW UPDATE]],
        run: Engine(list::lset), place: Primary,
    }
    "ltrim" "key start:int stop:int" {
        summary: "Trims a list to the elements between two indexes.",
        group: "list", since: "1.0.0", cost: "O(N), N the elements walked over",
        arity: 4, flags: [WRITE], acl: [LIST], keys: [one(1) [RW DELETE]],
        properties: [ConstantWork],
        run: Engine(list::ltrim), place: Primary, frees: Something,
    }
    "rpop" "key [count:int]" {
        summary: "Removes and returns elements from the tail of a list.",
        group: "list", since: "1.0.0", cost: "O(1)",
        arity: -2, flags: [WRITE FAST], acl: [LIST], keys: [one(1) [RW ACCESS DELETE]],
        properties: [WorkByArgument],
        run: Engine(list::rpop), place: Primary, frees: Something,
    }
    "rpoplpush" "source:key destination:key@1" {
        summary: "Moves the last element of a list to the head of another.",
        group: "list", since: "1.2.0", cost: "O(1)",
        arity: 3, flags: [WRITE DENYOOM], acl: [LIST],
        keys: [one(1) [RW ACCESS DELETE], one(2) [RW INSERT]],
        run: Engine(list_move::rpoplpush), place: Primary,
    }
    "rpush" "key element..." {
        summary: "Inserts elements at the tail of a list.",
        group: "list", since: "1.0.0", cost: "O(1)",
        arity: -3, flags: [WRITE DENYOOM FAST BRIEF], acl: [LIST], keys: [one(1) [RW INSERT]],
        run: Engine(list::rpush), place: Primary,
    }
    "rpushx" "key element..." {
        summary: "Inserts elements at the tail of a list, only if the list exists.",
        group: "list", since: "2.2.0", cost: "O(1)",
        arity: -3, flags: [WRITE DENYOOM FAST BRIEF], acl: [LIST], keys: [one(1) [RW INSERT]],
        run: Engine(list::rpushx), place: Primary,
    }
}
