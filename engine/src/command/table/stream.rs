//! Rows of the command table: streams.

use super::row::commands;
use crate::command::generic;
use crate::command::spec::{Begin, Find};
use crate::command::stream::{add, claim, consume, delete, group, info, read, release, trim};

/// The first half of the arguments after STREAMS.
const HALF: Find = Find::Range { last: -1, step: 1, limit: 2 };

commands! {
    "eventstreams" "" {
        summary: "Returns the keys of the streams that receive keyspace events.",
        group: "stream", since: "7.4.0", cost: "O(N), N the number of shards",
        arity: 1, flags: [FAST], acl: [STREAM], keys: [],
        run: Engine(info::event_streams), place: Node,
    }
    "xadd" "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED]:condition [IDMPAUTO pid | IDMP (pid \
            iid):named]:idmp [(MAXLEN | MINID):strategy [==equal | ~=approximately]:operator \
            threshold [LIMIT count:int]]:trim (*=auto-id | id):id-selector (field value):data..." {
        summary: "Appends an entry to a stream.",
        group: "stream", since: "5.0.0", cost: "O(1), and O(N) for N trimmed entries",
        arity: -5, flags: [WRITE DENYOOM FAST BRIEF], acl: [STREAM],
        keys: [one(1) [RW UPDATE].note("UPDATE, because the command may trim the stream")],
        properties: [TrimsByGroups],
        run: Engine(add::xadd), place: Primary,
        tips: ["nondeterministic_output"],
    }
    "xtrim" "key ((MAXLEN | MINID):strategy [==equal | ~=approximately]:operator threshold \
             [LIMIT count:int] [KEEPREF | DELREF | ACKED]:condition):trim" {
        summary: "Removes the oldest entries of a stream.",
        group: "stream", since: "5.0.0", cost: "O(N), N the number of entries removed",
        arity: -4, flags: [WRITE BRIEF], acl: [STREAM], keys: [one(1) [RW DELETE]],
        run: Engine(trim::xtrim), place: Primary,
        frees: Something,
        tips: ["nondeterministic_output"],
    }
    "xdel" "key id..." {
        summary: "Deletes entries of a stream.",
        group: "stream", since: "5.0.0", cost: "O(N), N the number of ids",
        arity: -3, flags: [WRITE FAST BRIEF], acl: [STREAM], keys: [one(1) [RW DELETE]],
        run: Engine(delete::xdel), place: Primary,
        frees: Something,
    }
    "xdelex" "key [KEEPREF | DELREF | ACKED]:condition IDS (numids:int id...):ids" {
        summary: "Deletes stream entries, with a policy for references from consumer groups.",
        group: "stream", since: "8.2.0", cost: "O(N), N the number of ids",
        arity: -5, flags: [WRITE FAST], acl: [STREAM], keys: [one(1) [RW DELETE]],
        run: Engine(delete::xdelex), place: Primary,
        frees: Something,
    }
    "xack" "key group id..." {
        summary: "Acknowledges pending entries of a group.",
        group: "stream", since: "5.0.0", cost: "O(N), N the number of ids",
        arity: -4, flags: [WRITE FAST BRIEF], acl: [STREAM], keys: [one(1) [RW UPDATE]],
        run: Engine(delete::xack), place: Primary,
        frees: Something,
    }
    "xackdel" "key group [KEEPREF | DELREF | ACKED]:condition IDS (numids:int id...):ids" {
        summary: "Acknowledges pending entries of a group and deletes them.",
        group: "stream", since: "8.2.0", cost: "O(N), N the number of ids",
        arity: -6, flags: [WRITE FAST], acl: [STREAM], keys: [one(1) [RW UPDATE DELETE]],
        run: Engine(delete::xackdel), place: Primary,
        frees: Something,
    }
    "xsetid" "key last-id [ENTRIESADDED entries-added:int] [MAXDELETEDID max-deleted-id]" {
        summary: "Sets the last ID and the counters of a stream.",
        group: "stream", since: "5.0.0", cost: "O(1)",
        arity: -3, flags: [WRITE DENYOOM FAST BRIEF], acl: [STREAM], keys: [one(1) [RW UPDATE]],
        run: Engine(add::xsetid), place: Primary,
    }
    "xcfgset" "key [IDMP-DURATION duration:int] [IDMP-MAXSIZE maxsize:int]" {
        summary: "Sets how long and how many idempotent IDs a stream retains.",
        group: "stream", since: "8.6.0", cost: "O(N), N the number of idempotent ids cleared",
        arity: -2, flags: [WRITE FAST BRIEF], acl: [STREAM], keys: [one(1) [RW UPDATE]],
        run: Engine(add::xcfgset), place: Primary,
        frees: Nothing,
    }
    "xidmprecord" "key pid iid stream-id" {
        summary: "Gives an existing entry of a stream an idempotent ID.",
        group: "stream", since: "8.6.2", cost: "O(log(N)), N the number of entries",
        arity: 5, flags: [WRITE DENYOOM FAST BRIEF], acl: [STREAM], keys: [one(1) [RW UPDATE]],
        run: Engine(add::xidmprecord), place: Primary,
    }
    "xlen" "key" {
        summary: "Counts the entries of a stream.",
        group: "stream", since: "5.0.0", cost: "O(1)",
        arity: 2, flags: [READONLY FAST], acl: [STREAM], keys: [one(1) [RO]],
        run: Engine(read::xlen), place: Read,
    }
    "xrange" "key start end [COUNT count:int]" {
        summary: "Returns the stream entries between two IDs.",
        group: "stream", since: "5.0.0", cost: "O(N), N the number of entries returned",
        arity: -4, flags: [READONLY], acl: [STREAM], keys: [one(1) [RO ACCESS]],
        run: Engine(read::xrange), place: Read,
    }
    "xrevrange" "key end start [COUNT count:int]" {
        summary: "Returns the stream entries between two IDs, newest first.",
        group: "stream", since: "5.0.0", cost: "O(N), N the number of entries returned",
        arity: -4, flags: [READONLY], acl: [STREAM], keys: [one(1) [RO ACCESS]],
        run: Engine(read::xrevrange), place: Read,
    }
    "xread" "[COUNT count:int] [MAXCOUNT maxcount:int] [MAXSIZE maxsize:int] \
             [BLOCK milliseconds:int] STREAMS (key... id...):streams" {
        summary: "Returns the entries after an ID in each stream, optionally blocking for them.",
        group: "stream", since: "5.0.0", cost: "O(N), N the number of entries returned",
        arity: -4, flags: [READONLY BLOCKING], acl: [STREAM],
        keys: [new(Begin::Keyword("STREAMS", 1), HALF) [RO ACCESS]],
        run: Engine(read::xread), place: Primary,
        timeout: Millis(read::timeout_position),
    }
    "xreadgroup" "GROUP (group consumer):group-block [COUNT count:int] \
                  [MAXCOUNT maxcount:int] [MAXSIZE maxsize:int] [BLOCK milliseconds:int] \
                  [CLAIM min-idle-time:int] [NOACK] STREAMS (key... id...):streams" {
        summary: "Delivers new or pending entries to a group's consumer, optionally blocking.",
        group: "stream", since: "5.0.0", cost: "O(N), N the number of entries returned",
        arity: -7, flags: [WRITE BLOCKING], acl: [STREAM],
        keys: [new(Begin::Keyword("STREAMS", 4), HALF) [RO ACCESS]],
        run: Engine(consume::xreadgroup), place: Primary,
        frees: Something,
        timeout: Millis(read::timeout_position),
    }
    "xnack" "key group (SILENT | FAIL | FATAL):mode IDS (numids:int id...):ids [RETRYCOUNT \
             count:int] [FORCE]" {
        summary: "Releases pending entries to their group for redelivery.",
        group: "stream", since: "8.8.0", cost: "O(log N) for each id, N the pending entries",
        arity: -7, flags: [WRITE FAST], acl: [STREAM], keys: [one(1) [RW UPDATE]],
        run: Engine(release::xnack), place: Primary,
        frees: Nothing,
    }
    "xpending" "key group [[IDLE min-idle-time:int] start end count:int [consumer]]:filters" {
        summary: "Lists or summarizes the pending entries of a consumer group.",
        group: "stream", since: "5.0.0", cost: "O(N), N the pending entries or consumers looked at",
        arity: -3, flags: [READONLY], acl: [STREAM], keys: [one(1) [RO ACCESS]],
        run: Engine(info::xpending), place: Read,
        tips: ["nondeterministic_output"],
    }
    "xclaim" "key group consumer min-idle-time id... [IDLE ms:int] [TIME \
              unix-time-milliseconds:unix-time] [RETRYCOUNT count:int] [FORCE] [JUSTID] [LASTID lastid]" {
        summary: "Transfers ownership of pending entries to a consumer.",
        group: "stream", since: "5.0.0", cost: "O(N), N the number of ids",
        arity: -6, flags: [WRITE FAST], acl: [STREAM], keys: [one(1) [RW UPDATE]],
        properties: [ProportionalWork],
        run: Engine(claim::xclaim), place: Primary,
        frees: Nothing,
        tips: ["nondeterministic_output"],
    }
    "xautoclaim" "key group consumer min-idle-time start [COUNT count:int] [JUSTID]" {
        summary: "Scans for idle pending entries and transfers them to a consumer.",
        group: "stream", since: "6.2.0", cost: "O(N), N the count",
        arity: -6, flags: [WRITE FAST], acl: [STREAM], keys: [one(1) [RW DELETE]],
        properties: [ProportionalWork],
        run: Engine(claim::xautoclaim), place: Primary,
        frees: Nothing,
        tips: ["nondeterministic_output"],
    }
    "xgroup" "" {
        summary: "Manages consumer groups.",
        group: "stream", since: "5.0.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "create" "key group (id | $=new-id):id-selector [MKSTREAM] [ENTRIESREAD \
                      entries-read:int]" {
                summary: "Creates a consumer group that starts reading after a given ID.",
                group: "stream", since: "5.0.0", cost: "O(1)",
                arity: -5, flags: [WRITE DENYOOM BRIEF], acl: [STREAM], keys: [one(2) [RW INSERT]],
                run: Engine(group::create), place: Primary,
                help: [
                    "CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
                    "    Creates a consumer group that starts reading after a given ID.",
                ],
            }
            "createconsumer" "key group consumer" {
                summary: "Creates a consumer in a group.",
                group: "stream", since: "6.2.0", cost: "O(1)",
                arity: 5, flags: [WRITE DENYOOM BRIEF], acl: [STREAM], keys: [one(2) [RW INSERT]],
                run: Engine(group::createconsumer), place: Primary,
                help: [
                    "CREATECONSUMER <key> <group> <consumer>",
                    "    Creates a consumer in a group.",
                ],
            }
            "delconsumer" "key group consumer" {
                summary: "Removes a consumer and its pending entries from a group.",
                group: "stream", since: "5.0.0", cost: "O(N), N the number of its pending entries",
                arity: 5, flags: [WRITE BRIEF], acl: [STREAM], keys: [one(2) [RW DELETE]],
                run: Engine(group::delconsumer), place: Primary,
                frees: Something,
                help: [
                    "DELCONSUMER <key> <group> <consumer>",
                    "    Removes a consumer and its pending entries from a group.",
                ],
            }
            "destroy" "key group" {
                summary: "Removes a group.",
                group: "stream", since: "5.0.0", cost: "O(N), N the number of its pending entries",
                arity: 4, flags: [WRITE BRIEF], acl: [STREAM], keys: [one(2) [RW DELETE]],
                run: Engine(group::destroy), place: Primary,
                frees: Something,
                help: [
                    "DESTROY <key> <group>",
                    "    Removes a group.",
                ],
            }
            "setid" "key group (id | $=new-id):id-selector [ENTRIESREAD entries-read:int]" {
                summary: "Sets the ID of the last entry delivered to a group.",
                group: "stream", since: "5.0.0", cost: "O(1)",
                arity: -5, flags: [WRITE BRIEF], acl: [STREAM], keys: [one(2) [RW UPDATE]],
                run: Engine(group::setid), place: Primary,
                frees: Nothing,
                help: [
                    "SETID <key> <group> <id|$> [ENTRIESREAD <count>]",
                    "    Sets the ID of the last entry delivered to a group.",
                ],
            }
            "help" "" {
                summary: "Lists the subcommands.",
                group: "stream", since: "5.0.0", cost: "O(1)",
                arity: 2, flags: [LOADING STALE], acl: [STREAM], keys: [],
                run: Engine(generic::help), place: Node,
            }
        },
    }
    "xinfo" "" {
        summary: "Describes streams, groups and consumers.",
        group: "stream", since: "5.0.0", cost: "",
        arity: -2, flags: [], acl: [], keys: [],
        run: Container, place: Node,
        subcommands: {
            "consumers" "key group" {
                summary: "Lists the consumers of a group.",
                group: "stream", since: "5.0.0", cost: "O(N), N the number of consumers",
                arity: 4, flags: [READONLY], acl: [STREAM], keys: [one(2) [RO ACCESS]],
                run: Engine(info::consumers), place: Read,
                tips: ["nondeterministic_output"],
                help: [
                    "CONSUMERS <key> <group>",
                    "    Lists the consumers of a group.",
                ],
            }
            "groups" "key" {
                summary: "Lists the groups of a stream.",
                group: "stream", since: "5.0.0", cost: "O(N), N the number of groups",
                arity: 3, flags: [READONLY], acl: [STREAM], keys: [one(2) [RO ACCESS]],
                run: Engine(info::groups), place: Read,
                help: [
                    "GROUPS <key>",
                    "    Lists the groups of a stream.",
                ],
            }
            "stream" "key [FULL=full [COUNT count:int]]:full-block" {
                summary: "Describes a stream; FULL includes its groups and consumers.",
                group: "stream", since: "5.0.0", cost: "O(1) without FULL",
                arity: -3, flags: [READONLY], acl: [STREAM], keys: [one(2) [RO ACCESS]],
                run: Engine(info::stream), place: Read,
                help: [
                    "STREAM <key> [FULL [COUNT <count>]]",
                    "    Describes a stream; FULL includes its groups and consumers.",
                ],
            }
            "help" "" {
                summary: "Lists the subcommands.",
                group: "stream", since: "5.0.0", cost: "O(1)",
                arity: 2, flags: [LOADING STALE], acl: [STREAM], keys: [],
                run: Engine(generic::help), place: Node,
            }
        },
    }
}
