//! Rows of the command table: time series.

use crate::command::series::{compaction, query, read, write};
use crate::command::table::row::commands;

commands! {
    "ts.add" "key timestamp value:double [RETENTION milliseconds:int] [ENCODING encoding] \
        [CHUNK_SIZE bytes:int] [DUPLICATE_POLICY policy] [IGNORE (time:int \
        difference:double):ignore] [ON_DUPLICATE override] [LABELS (name text):label...]" {
        summary: "Adds a sample to a time series.",
        group: "timeseries", since: "1.0.0", cost: "O(R), R the number of rules",
        arity: -4, flags: [WRITE DENYOOM FAST BRIEF LINKED_KEYS], acl: [],
        keys: [one(1) [RW INSERT]],
        run: Engine(write::add), place: Primary,
    }
    "ts.alter" "key [RETENTION milliseconds:int] [CHUNK_SIZE bytes:int] [DUPLICATE_POLICY \
        policy] [IGNORE (time:int difference:double):ignore] [LABELS (name text):label...]" {
        summary: "Changes the settings or labels of a time series.",
        group: "timeseries", since: "1.0.0", cost: "O(N), N the number of labels",
        arity: -2, flags: [WRITE DENYOOM BRIEF], acl: [],
        keys: [one(1) [RW UPDATE]],
        run: Engine(write::alter), place: Primary,
    }
    "ts.create" "key [RETENTION milliseconds:int] [ENCODING encoding] [CHUNK_SIZE bytes:int] \
        [DUPLICATE_POLICY policy] [IGNORE (time:int difference:double):ignore] [LABELS (name \
        text):label...]" {
        summary: "Creates an empty time series.",
        group: "timeseries", since: "1.0.0", cost: "O(1)",
        arity: -2, flags: [WRITE DENYOOM FAST BRIEF], acl: [],
        keys: [one(1) [RW INSERT]],
        run: Engine(write::create), place: Primary,
    }
    "ts.createrule" "source:key destination:key AGGREGATION function duration:int \
        [alignment:int]" {
        summary: "Creates a compaction rule.",
        group: "timeseries", since: "1.0.0", cost: "O(R), R the number of rules",
        arity: -6, flags: [WRITE DENYOOM BRIEF LINKED_KEYS], acl: [],
        keys: [one(1) [RW ACCESS UPDATE], one(2) [RW UPDATE]],
        run: Engine(compaction::create_rule), place: Primary,
    }
    "ts.decrby" "key value:double [TIMESTAMP timestamp] [RETENTION milliseconds:int] \
        [ENCODING encoding] [CHUNK_SIZE bytes:int] [DUPLICATE_POLICY policy] [IGNORE (time:int \
        difference:double):ignore] [LABELS (name text):label...]" {
        summary: "Records the latest value of a time series, decremented by a given amount.",
        group: "timeseries", since: "1.0.0", cost: "O(R), R the number of rules",
        arity: -3, flags: [WRITE DENYOOM FAST BRIEF LINKED_KEYS], acl: [],
        keys: [one(1) [RW UPDATE]],
        run: Engine(|call| write::increment(call, -1.0)), place: Primary,
    }
    "ts.del" "key from to" {
        summary: "Deletes the samples in a time range.",
        group: "timeseries", since: "1.6.0", cost: "O(N), N the number of chunks",
        arity: 4, flags: [WRITE BRIEF LINKED_KEYS], acl: [],
        keys: [one(1) [RW DELETE]],
        run: Engine(write::delete), place: Primary,
        frees: Something,
    }
    "ts.deleterule" "source:key destination:key" {
        summary: "Deletes a compaction rule.",
        group: "timeseries", since: "1.0.0", cost: "O(R), R the number of rules",
        arity: 3, flags: [WRITE FAST BRIEF LINKED_KEYS], acl: [],
        keys: [one(1) [RW ACCESS UPDATE], one(2) [RW UPDATE]],
        properties: [RoutedByFirstKey],
        run: Engine(compaction::delete_rule), place: Primary,
        frees: Nothing,
    }
    "ts.get" "key [LATEST]" {
        summary: "Returns the last sample of a time series.",
        group: "timeseries", since: "1.0.0", cost: "O(1)",
        arity: -2, flags: [READONLY FAST LINKED_KEYS], acl: [],
        keys: [one(1) [RO ACCESS]],
        run: Engine(read::get), place: Read,
    }
    "ts.incrby" "key value:double [TIMESTAMP timestamp] [RETENTION milliseconds:int] \
        [ENCODING encoding] [CHUNK_SIZE bytes:int] [DUPLICATE_POLICY policy] [IGNORE (time:int \
        difference:double):ignore] [LABELS (name text):label...]" {
        summary: "Records the latest value of a time series, incremented by a given amount.",
        group: "timeseries", since: "1.0.0", cost: "O(R), R the number of rules",
        arity: -3, flags: [WRITE DENYOOM FAST BRIEF LINKED_KEYS], acl: [],
        keys: [one(1) [RW UPDATE]],
        run: Engine(|call| write::increment(call, 1.0)), place: Primary,
    }
    "ts.info" "key [DEBUG]" {
        summary: "Describes a time series.",
        group: "timeseries", since: "1.0.0", cost: "O(1)",
        arity: -2, flags: [READONLY FAST LINKED_KEYS], acl: [],
        keys: [one(1) [RO ACCESS]],
        run: Engine(read::info), place: Read,
    }
    "ts.madd" "(key timestamp value:double):sample..." {
        summary: "Adds samples to existing time series.",
        group: "timeseries", since: "1.0.0", cost: "O(N), N the number of samples",
        arity: -4, flags: [WRITE DENYOOM LINKED_KEYS], acl: [],
        keys: [range(1, -1, 3) [RW INSERT]],
        run: Engine(write::madd), place: Primary,
    }
    "ts.mget" "[LATEST] [WITHLABELS] [SELECTED_LABELS name...] FILTER expression..." {
        summary: "Returns the last sample of each series that matches a filter.",
        group: "timeseries", since: "1.0.0", cost: "O(N), N the number of matching series",
        arity: -3, flags: [READONLY ALL_SHARDS INDEX], acl: [],
        keys: [],
        properties: [QueriesLabels],
        run: Engine(query::run), place: Read,
    }
    "ts.mrange" "from to [LATEST] [FILTER_BY_TS timestamp:int...] [FILTER_BY_VALUE \
        (min:double max:double):values] [COUNT count:int] [ALIGN alignment] [AGGREGATION \
        (functions duration:int):aggregation] [BUCKETTIMESTAMP position] [EMPTY] [WITHLABELS] \
        [SELECTED_LABELS name...] [EXCLUDEEMPTY] FILTER expression... [GROUPBY (label REDUCE \
        reducer):group]" {
        summary: "Returns a time range from each series that matches a filter.",
        group: "timeseries", since: "1.0.0", cost: "O(N), N the number of samples",
        arity: -5, flags: [READONLY ALL_SHARDS INDEX], acl: [],
        keys: [],
        properties: [QueriesLabels],
        run: Engine(query::run), place: Read,
    }
    "ts.mrevrange" "from to [LATEST] [FILTER_BY_TS timestamp:int...] [FILTER_BY_VALUE \
        (min:double max:double):values] [COUNT count:int] [ALIGN alignment] [AGGREGATION \
        (functions duration:int):aggregation] [BUCKETTIMESTAMP position] [EMPTY] [WITHLABELS] \
        [SELECTED_LABELS name...] [EXCLUDEEMPTY] FILTER expression... [GROUPBY (label REDUCE \
        reducer):group]" {
        summary: "Returns a time range from each series that matches a filter, newest first.",
        group: "timeseries", since: "1.4.0", cost: "O(N), N the number of samples",
        arity: -5, flags: [READONLY ALL_SHARDS INDEX], acl: [],
        keys: [],
        properties: [QueriesLabels],
        run: Engine(query::run), place: Read,
    }
    "ts.nrange" "numkeys:int key... from to [LATEST] [FILTER_BY_TS timestamp:int...] \
        [FILTER_BY_VALUE (min:double max:double):values] [COUNT count:int] [ALIGN alignment] \
        [AGGREGATION (functions duration:int):aggregation] [BUCKETTIMESTAMP position] [EMPTY]" {
        summary: "Returns a time range from several series, joined by timestamp.",
        group: "timeseries", since: "8.10.0", cost: "O(N), N the number of samples",
        arity: -5, flags: [READONLY LINKED_KEYS], acl: [],
        keys: [counted(1, 1) [RO ACCESS]],
        run: Engine(|call| read::joined_range(call, false)), place: Read,
    }
    "ts.nrevrange" "numkeys:int key... from to [LATEST] [FILTER_BY_TS timestamp:int...] \
        [FILTER_BY_VALUE (min:double max:double):values] [COUNT count:int] [ALIGN alignment] \
        [AGGREGATION (functions duration:int):aggregation] [BUCKETTIMESTAMP position] [EMPTY]" {
        summary: "Returns a time range from several series, joined by timestamp, newest first.",
        group: "timeseries", since: "8.10.0", cost: "O(N), N the number of samples",
        arity: -5, flags: [READONLY LINKED_KEYS], acl: [],
        keys: [counted(1, 1) [RO ACCESS]],
        run: Engine(|call| read::joined_range(call, true)), place: Read,
    }
    "ts.queryindex" "expression..." {
        summary: "Returns the keys of the series that match a filter.",
        group: "timeseries", since: "1.0.0", cost: "O(N), N the number of matching series",
        arity: -2, flags: [READONLY ALL_SHARDS INDEX], acl: [],
        keys: [],
        properties: [QueriesLabels],
        run: Engine(query::run), place: Read,
    }
    "ts.querylabels" "(LABELS | VALUES label):subject [FILTER expression...]" {
        summary: "Lists label names, or the values of one label.",
        group: "timeseries", since: "8.10.0", cost: "O(N), N the number of matching series",
        arity: -2, flags: [READONLY ALL_SHARDS INDEX], acl: [],
        keys: [],
        properties: [QueriesLabels],
        run: Engine(query::run), place: Read,
    }
    "ts.range" "key from to [LATEST] [FILTER_BY_TS timestamp:int...] [FILTER_BY_VALUE \
        (min:double max:double):values] [COUNT count:int] [ALIGN alignment] [AGGREGATION \
        (functions duration:int):aggregation] [BUCKETTIMESTAMP position] [EMPTY]" {
        summary: "Returns the samples or aggregated buckets in a time range.",
        group: "timeseries", since: "1.0.0", cost: "O(N), N the number of samples",
        arity: -4, flags: [READONLY LINKED_KEYS], acl: [],
        keys: [one(1) [RO ACCESS]],
        run: Engine(|call| read::range(call, false)), place: Read,
    }
    "ts.read" "key from [BLOCK (milliseconds:int min-count:int):block] [MAX_COUNT \
        count:int]" {
        summary: "Returns the samples starting at a timestamp, optionally blocking for them.",
        group: "timeseries", since: "8.10.0", cost: "O(N), N the number of samples",
        arity: -3, flags: [READONLY BLOCKING], acl: [],
        keys: [one(1) [RO ACCESS]],
        run: Engine(read::read), place: Read,
        timeout: Millis(read::timeout_position),
    }
    "ts.revrange" "key from to [LATEST] [FILTER_BY_TS timestamp:int...] [FILTER_BY_VALUE \
        (min:double max:double):values] [COUNT count:int] [ALIGN alignment] [AGGREGATION \
        (functions duration:int):aggregation] [BUCKETTIMESTAMP position] [EMPTY]" {
        summary: "Returns the samples or aggregated buckets in a time range, newest first.",
        group: "timeseries", since: "1.4.0", cost: "O(N), N the number of samples",
        arity: -4, flags: [READONLY LINKED_KEYS], acl: [],
        keys: [one(1) [RO ACCESS]],
        run: Engine(|call| read::range(call, true)), place: Read,
    }
}
