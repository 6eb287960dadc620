//! Rows of the command table: JSON.

use crate::command::json::{change, read, write};
use crate::command::table::row::commands;

commands! {
    "json.arrappend" "key path value..." {
        summary: "Appends values to arrays.",
        group: "json", since: "1.0.0", cost: "O(N), N the size of the values",
        arity: -4, flags: [WRITE DENYOOM], acl: [], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(change::arrappend), place: Primary,
    }
    "json.arrindex" "key path value [start:int [stop:int]]:range" {
        summary: "Finds a value in arrays.",
        group: "json", since: "1.0.0", cost: "O(N), N the size of the values",
        arity: -4, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::arrindex), place: Read,
    }
    "json.arrinsert" "key path index:int value..." {
        summary: "Inserts values into arrays.",
        group: "json", since: "1.0.0", cost: "O(N), N the size of the values",
        arity: -5, flags: [WRITE DENYOOM], acl: [], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(change::arrinsert), place: Primary,
    }
    "json.arrlen" "key [path]" {
        summary: "Returns the lengths of arrays.",
        group: "json", since: "1.0.0", cost: "O(M), M the number of matches",
        arity: -2, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::arrlen), place: Read,
    }
    "json.arrpop" "key [path [index:int]]:element" {
        summary: "Removes and returns an element from each matching array.",
        group: "json", since: "1.0.0", cost: "O(N), N the size of the values",
        arity: -2, flags: [WRITE], acl: [], keys: [one(1) [RW ACCESS DELETE]],
        run: Engine(change::arrpop), place: Primary, frees: Something,
    }
    "json.arrtrim" "key path start:int stop:int" {
        summary: "Trims arrays to a range.",
        group: "json", since: "1.0.0", cost: "O(M), M the number of matches",
        arity: 5, flags: [WRITE], acl: [], keys: [one(1) [RW ACCESS DELETE]],
        run: Engine(change::arrtrim), place: Primary, frees: Something,
    }
    "json.clear" "key [path]" {
        summary: "Empties arrays and objects, and sets numbers to 0.",
        group: "json", since: "2.0.0", cost: "O(M), M the number of matches",
        arity: -2, flags: [WRITE BRIEF], acl: [], keys: [one(1) [RW ACCESS DELETE]],
        run: Engine(write::clear), place: Primary, frees: Something,
    }
    "json.debug" "" {
        summary: "Inspects documents.",
        group: "json", since: "1.0.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "help" "" {
                summary: "Lists the subcommands.",
                group: "json", since: "1.0.0", cost: "",
                arity: 2, flags: [LOADING STALE], acl: [], keys: [],
                run: Engine(read::debug_help), place: Node,
            }
            "memory" "key [path]" {
                summary: "Returns the memory usage of JSON values in bytes.",
                group: "json", since: "1.0.0", cost: "O(M), M the number of matches",
                arity: -3, flags: [READONLY], acl: [], keys: [one(2) [RO]],
                run: Engine(read::debug_memory), place: Read,
                help: [
                    "MEMORY <key> [<path>]",
                    "    Returns the memory usage of JSON values in bytes.",
                ],
            }
        },
    }
    "json.del" "key [path]" {
        summary: "Removes values from a document.",
        group: "json", since: "1.0.0", cost: "O(M), M the number of matches",
        arity: -2, flags: [WRITE BRIEF], acl: [], keys: [one(1) [RW ACCESS DELETE]],
        run: Engine(write::del), place: Primary, frees: Something,
    }
    "json.forget" "key [path]" {
        summary: "Removes values from a document, as JSON.DEL does.",
        group: "json", since: "1.0.0", cost: "O(M), M the number of matches",
        arity: -2, flags: [WRITE BRIEF], acl: [], keys: [one(1) [RW ACCESS DELETE]],
        run: Engine(write::del), place: Primary, frees: Something,
    }
    "json.get" "key [INDENT indent] [NEWLINE newline] [SPACE space] [path...]" {
        summary: "Returns values as JSON text.",
        group: "json", since: "1.0.0", cost: "O(N), N the size of the values",
        arity: -2, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::get), place: Read,
    }
    "json.merge" "key path value [FORMAT format]" {
        summary: "Merges a patch into values.",
        group: "json", since: "2.6.0", cost: "O(N), N the size of the values",
        arity: -4, flags: [WRITE DENYOOM BRIEF], acl: [], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(write::merge), place: Primary,
    }
    "json.mget" "key... path" {
        summary: "Returns the values at a path in several documents.",
        group: "json", since: "1.0.0", cost: "O(N), N the size of the values",
        arity: -3, flags: [READONLY], acl: [], keys: [range(1, -2, 1) [RO ACCESS]],
        run: Engine(read::mget), place: Read,
    }
    "json.mset" "(key path value):triplet..." {
        summary: "Sets values in several documents atomically.",
        group: "json", since: "2.6.0", cost: "O(N), N the size of the values",
        arity: -4, flags: [WRITE DENYOOM BRIEF], acl: [],
        keys: [range(1, -1, 3) [RW ACCESS UPDATE]],
        run: Engine(write::mset), place: Primary,
    }
    "json.numincrby" "key path value:double" {
        summary: "Increments the numbers at a path by a given amount.",
        group: "json", since: "1.0.0", cost: "O(M), M the number of matches",
        arity: 4, flags: [WRITE], acl: [], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(change::numincrby), place: Primary, frees: Nothing,
    }
    "json.nummultby" "key path value:double" {
        summary: "Multiplies the numbers at a path by a given factor.",
        group: "json", since: "1.0.0", cost: "O(M), M the number of matches",
        arity: 4, flags: [WRITE], acl: [], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(change::nummultby), place: Primary, frees: Nothing,
    }
    "json.numpowby" "key path value:double" {
        summary: "Raises numbers to a power.",
        group: "json", since: "1.0.0", cost: "O(M), M the number of matches",
        arity: 4, flags: [WRITE], acl: [], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(change::numpowby), place: Primary, frees: Nothing,
    }
    "json.objkeys" "key [path]" {
        summary: "Returns the member names of objects.",
        group: "json", since: "1.0.0", cost: "O(N), N the size of the values",
        arity: -2, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::objkeys), place: Read,
    }
    "json.objlen" "key [path]" {
        summary: "Counts the members of objects.",
        group: "json", since: "1.0.0", cost: "O(M), M the number of matches",
        arity: -2, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::objlen), place: Read,
    }
    "json.resp" "key [path]" {
        summary: "Returns JSON values as nested RESP replies.",
        group: "json", since: "1.0.0", cost: "O(N), N the size of the values",
        arity: -2, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::resp), place: Read,
    }
    "json.set" "key path value [NX | XX]:condition [FPHA (BF16 | FP16 | FP32 | FP64):type]" {
        summary: "Sets a document, or values in it.",
        group: "json", since: "1.0.0", cost: "O(N), N the size of the values",
        arity: -4, flags: [WRITE DENYOOM BRIEF], acl: [], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(write::set), place: Primary,
    }
    "json.strappend" "key [path] value" {
        summary: "Appends text to the strings at a path.",
        group: "json", since: "1.0.0", cost: "O(N), N the size of the values",
        arity: -3, flags: [WRITE DENYOOM], acl: [], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(change::strappend), place: Primary,
    }
    "json.strlen" "key [path]" {
        summary: "Returns the lengths of strings.",
        group: "json", since: "1.0.0", cost: "O(M), M the number of matches",
        arity: -2, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::strlen), place: Read,
    }
    "json.toggle" "key path" {
        summary: "Negates booleans.",
        group: "json", since: "2.0.0", cost: "O(M), M the number of matches",
        arity: 3, flags: [WRITE], acl: [], keys: [one(1) [RW ACCESS UPDATE]],
        run: Engine(change::toggle), place: Primary, frees: Nothing,
    }
    "json.type" "key [path]" {
        summary: "Returns the types of values.",
        group: "json", since: "1.0.0", cost: "O(M), M the number of matches",
        arity: -2, flags: [READONLY], acl: [], keys: [one(1) [RO ACCESS]],
        run: Engine(read::kind), place: Read,
    }
}
