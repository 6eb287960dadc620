//! The command table entries of the FT commands. The manual lists further options.

use search::request::Command;

use crate::command::call::ServerCommand::Search;
use crate::command::search::{
    config, drop_with_documents, dump_dictionary, dump_synonyms, explain, get, list, list_aliases,
    query,
};
use crate::command::table::row::commands;

commands! {
    "ft.create" "index [ON (HASH | JSON):type] [PREFIX (count:int prefix...):prefixes] \
        SCHEMA (field (TEXT | TAG | NUMERIC | GEO | GEOSHAPE | VECTOR):type [option...]):field..." {
        summary: "Creates an index over hashes or JSON documents.",
        group: "search", since: "2.0.0", cost: "O(1)",
        arity: -5, flags: [WRITE DENYOOM NOSCRIPT SYSTEM INDEX], acl: [], keys: [],
        properties: [CreatesIndex],
        run: Server(Search), place: Primary,
    }
    "ft.alter" "index (SCHEMA) (ADD) field type [option...]" {
        summary: "Adds fields to an index, and rebuilds it.",
        group: "search", since: "2.0.0", cost: "O(1)",
        arity: -6, flags: [WRITE DENYOOM NOSCRIPT SYSTEM INDEX], acl: [], keys: [],
        run: Server(Search), place: Primary,
    }
    "ft.dropindex" "index [DD]" {
        summary: "Deletes an index and, with DD, its documents.",
        group: "search", since: "2.0.0", cost: "O(1)",
        arity: -2, flags: [WRITE NOSCRIPT SYSTEM INDEX], acl: [DANGEROUS], keys: [],
        properties: [DropsIndex],
        run: Server(Search), place: Primary, frees: Something,
    }
    "ft.drop" "index [KEEPDOCS]" {
        summary: "Deletes an index and its documents.",
        group: "search", since: "2.0.0", cost: "O(N) for N matching documents",
        arity: -2, flags: [WRITE NOSCRIPT ALL_SHARDS INDEX], acl: [DANGEROUS], keys: [],
        properties: [UnboundedWork],
        run: Engine(drop_with_documents), place: Primary, frees: Something,
    }
    "ft.aliasadd" "alias index" {
        summary: "Adds an alias for an index.",
        group: "search", since: "2.0.0", cost: "O(1)",
        arity: 3, flags: [WRITE DENYOOM NOSCRIPT SYSTEM INDEX], acl: [], keys: [],
        run: Server(Search), place: Primary,
    }
    "ft.aliasupdate" "alias index" {
        summary: "Adds an alias, or points it at another index.",
        group: "search", since: "2.0.0", cost: "O(1)",
        arity: 3, flags: [WRITE DENYOOM NOSCRIPT SYSTEM INDEX], acl: [], keys: [],
        run: Server(Search), place: Primary,
    }
    "ft.aliasdel" "alias" {
        summary: "Deletes an alias.",
        group: "search", since: "2.0.0", cost: "O(1)",
        arity: 2, flags: [WRITE NOSCRIPT SYSTEM INDEX], acl: [], keys: [],
        run: Server(Search), place: Primary, frees: Something,
    }
    "ft._list" "" {
        summary: "Returns the names of all indexes.",
        group: "search", since: "2.0.0", cost: "O(N) for N indexes",
        arity: 1, flags: [READONLY INDEX], acl: [], keys: [],
        properties: [ListsIndexes],
        run: Engine(list), place: Read,
    }
    "ft._aliaslist" "" {
        summary: "Returns all aliases, each with its index.",
        group: "search", since: "2.0.0", cost: "O(N) for N aliases",
        arity: 1, flags: [READONLY], acl: [], keys: [],
        run: Engine(list_aliases), place: Read,
    }
    "ft.info" "index [option...]" {
        summary: "Returns the definition and the state of an index.",
        group: "search", since: "2.0.0", cost: "O(1)",
        arity: -2, flags: [READONLY ALL_SHARDS INDEX], acl: [], keys: [],
        run: Engine(|call| query(call, Command::Info)), place: Read,
    }
    "ft.search" "index query [NOCONTENT] [WITHSCORES] [RETURN (count:int field...):fields] \
        [SORTBY (field [ASC | DESC]:order):sort] [LIMIT (offset:int count:int):limit] \
        [PARAMS (count:int (name value):pair...):params] \
        [TIMEOUT milliseconds:int] [DIALECT dialect:int]" {
        summary: "Returns the documents that match a query.",
        group: "search", since: "2.0.0", cost: "O(N) for N matching documents",
        arity: -3, flags: [READONLY ALL_SHARDS INDEX], acl: [], keys: [],
        run: Engine(|call| query(call, Command::Search)), place: Read,
    }
    "ft.aggregate" "index query [step...] [WITHCURSOR] \
        [PARAMS (count:int (name value):pair...):params] \
        [TIMEOUT milliseconds:int] [DIALECT dialect:int]" {
        summary: "Groups, transforms and sorts the documents that match a query.",
        group: "search", since: "2.0.0", cost: "O(N) for N matching documents",
        arity: -3, flags: [READONLY ALL_SHARDS INDEX], acl: [], keys: [],
        run: Engine(|call| query(call, Command::Aggregate)), place: Read,
    }
    "ft.hybrid" "index (SEARCH) query (VSIM) field vector [option...]" {
        summary: "Fuses the rankings of a text query and a vector query.",
        group: "search", since: "2.0.0", cost: "O(N) for N matching documents",
        arity: -7, flags: [READONLY ALL_SHARDS INDEX], acl: [], keys: [],
        run: Engine(|call| query(call, Command::Hybrid)), place: Read,
    }
    "ft.tagvals" "index field" {
        summary: "Returns the distinct values of a tag field.",
        group: "search", since: "2.0.0", cost: "O(N) for N matching documents",
        arity: 3, flags: [READONLY ALL_SHARDS INDEX], acl: [], keys: [],
        run: Engine(|call| query(call, Command::TagValues)), place: Read,
    }
    "ft.profile" "index (SEARCH | AGGREGATE):type [LIMITED] (QUERY) query [option...]" {
        summary: "Runs a query and reports document counts for each clause and step.",
        group: "search", since: "2.2.0", cost: "O(N) for N matching documents",
        arity: -5, flags: [READONLY ALL_SHARDS INDEX], acl: [], keys: [],
        run: Engine(|call| query(call, Command::Profile)), place: Read,
    }
    "ft.spellcheck" "index query [DISTANCE distance:int] [option...]" {
        summary: "Suggests corrections for the words of a query.",
        group: "search", since: "1.4.0", cost: "O(N) for N indexed words",
        arity: -3, flags: [READONLY ALL_SHARDS INDEX], acl: [], keys: [],
        run: Engine(|call| query(call, Command::SpellCheck)), place: Read,
    }
    "ft.dictadd" "dictionary word..." {
        summary: "Adds words to a spelling dictionary.",
        group: "search", since: "1.4.0", cost: "O(N) for N words in the dictionary",
        arity: -3, flags: [WRITE DENYOOM NOSCRIPT SYSTEM], acl: [], keys: [],
        properties: [EditsLexicon],
        run: Server(Search), place: Primary,
    }
    "ft.dictdel" "dictionary word..." {
        summary: "Deletes words from a spelling dictionary.",
        group: "search", since: "1.4.0", cost: "O(N) for N words in the dictionary",
        arity: -3, flags: [WRITE NOSCRIPT SYSTEM], acl: [], keys: [],
        properties: [EditsLexicon],
        run: Server(Search), place: Primary, frees: Something,
    }
    "ft.dictdump" "dictionary" {
        summary: "Returns the words of a spelling dictionary.",
        group: "search", since: "1.4.0", cost: "O(N) for N words in the dictionary",
        arity: 2, flags: [READONLY], acl: [], keys: [],
        run: Engine(dump_dictionary), place: Read,
    }
    "ft.synupdate" "index group [SKIPINITIALSCAN] word..." {
        summary: "Adds words to a group of synonyms.",
        group: "search", since: "1.2.0", cost: "O(N) for N synonyms of the index",
        arity: -4, flags: [WRITE DENYOOM NOSCRIPT SYSTEM INDEX], acl: [], keys: [],
        properties: [EditsLexicon],
        run: Server(Search), place: Primary,
    }
    "ft.syndump" "index" {
        summary: "Returns the synonyms of an index, each with its groups.",
        group: "search", since: "1.2.0", cost: "O(N) for N synonyms of the index",
        arity: 2, flags: [READONLY INDEX], acl: [], keys: [],
        run: Engine(dump_synonyms), place: Read,
    }
    "ft.get" "index key" {
        summary: "Returns the fields of a hash that an index covers.",
        group: "search", since: "1.0.0", cost: "O(N) for N fields",
        arity: 3, flags: [READONLY INDEX], acl: [], keys: [one(2) [RO ACCESS]],
        run: Engine(get), place: Read,
    }
    "ft.mget" "index key..." {
        summary: "Returns the fields of several hashes that an index covers.",
        group: "search", since: "1.0.0", cost: "O(N) for N fields",
        arity: -3, flags: [READONLY INDEX], acl: [], keys: [rest(2) [RO ACCESS]],
        run: Engine(get), place: Read,
    }
    "ft.cursor" "(READ | DEL):action index cursor:int [COUNT count:int]" {
        summary: "Reads or deletes a cursor of FT.AGGREGATE.",
        group: "search", since: "2.0.0", cost: "O(N) for N returned rows",
        arity: -4, flags: [READONLY NOSCRIPT NO_MULTI INDEX], acl: [], keys: [],
        run: Server(Search), place: Read,
    }
    "ft.explain" "index query [DIALECT dialect:int]" {
        summary: "Shows how a query is parsed.",
        group: "search", since: "2.0.0", cost: "O(1)",
        arity: -3, flags: [READONLY INDEX], acl: [], keys: [],
        run: Engine(explain), place: Read,
    }
    "ft.explaincli" "index query [DIALECT dialect:int]" {
        summary: "Shows how a query is parsed, as an array of lines.",
        group: "search", since: "2.0.0", cost: "O(1)",
        arity: -3, flags: [READONLY INDEX], acl: [], keys: [],
        run: Engine(explain), place: Read,
    }
    "ft.config" "(GET | SET):action name [value]" {
        summary: "Reports or changes the search settings.",
        group: "search", since: "2.0.0", cost: "O(1)",
        arity: -3, flags: [INDEX], acl: [], keys: [],
        run: Engine(config), place: Node,
    }
}
