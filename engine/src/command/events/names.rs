//! The names of keyspace events, as Redis 8.8 gives them.
//!
//! A command that is not listed has an event of its own name, in the class of its group.

use super::{Key, Observed, Shape};
use crate::classes::Classes;
use crate::command::parse::TimeForm;
use crate::number::parse_i64;
use crate::types::ValueType;

impl Observed<'_> {
    /// Calls `emit` for each event of a changed key.
    pub(super) fn for_each_event(
        &self,
        key: &Key,
        after: Option<Shape>,
        mut emit: impl FnMut(Classes, &'static str),
    ) {
        if let Some(kind) = ValueType::of_group(self.spec.group) {
            if key.before.is_none() {
                emit(Classes::NEW, "new");
            }
            (kind.event)(self.spec.name).into_iter().for_each(|it| emit(kind.event_class, it));
            if after.is_none() && kind.module.is_none() {
                emit(Classes::GENERIC, "del");
            }
            return;
        }
        let (main, class) = (self.main_event(key, after.unwrap_or_default()), self.class());
        let adds_key = matches!(main, Some("rename_to" | "copy_to" | "restore"));
        let replaces = main.is_some_and(|name| name == "set" || name.ends_with("store"));
        let Some(after) = after else {
            if let Some(name @ ("rename_from" | "move_from")) = main {
                return emit(class, name);
            }
            if key.before.is_none() {
                emit(Classes::NEW, "new");
            }
            if !replaces && class != Classes::GENERIC && self.spec.name != "increx" {
                let events = main.map(|name| (class, name)).into_iter();
                events.chain(self.second_event(key, 0)).for_each(|(class, name)| emit(class, name));
            }
            return emit(Classes::GENERIC, "del");
        };
        let overwritten = key.before.filter(|_| replaces || adds_key);
        let retyped = overwritten.filter(|before| before.type_name != after.type_name);
        let mut events = [
            (key.before.is_none() || adds_key).then_some((Classes::NEW, "new")),
            overwritten.map(|_| (Classes::OVERWRITTEN, "overwritten")),
            retyped.map(|_| (Classes::TYPE_CHANGED, "type_changed")),
            main.map(|name| (class, name)),
            main.and(self.second_event(key, after.len)),
        ];
        // Redis emits these in a different order.
        if adds_key {
            events[1..4].rotate_right(1);
        } else if self.spec.name == "msetex" {
            events.swap(3, 4);
        }
        events.into_iter().flatten().for_each(|(class, name)| emit(class, name));
    }

    /// Whether the key at this position counts as a miss if it is absent.
    pub(super) fn counts_as_miss(&self, at: usize) -> bool {
        match self.spec.full_name {
            name if name.starts_with("object") || name.starts_with("memory") => false,
            "getset" | "getdel" | "getex" | "pfmerge" | "xack" | "xackdel" => true,
            "bitfield" => !self.has_option(2, "set") && !self.has_option(2, "incrby"),
            "set" => self.has_option(3, "get"),
            "copy" | "sort" | "georadius" | "georadiusbymember" => at == 1,
            "bitop" => at > 2,
            name if name.ends_with("store") => at > 1,
            _ => self.spec.is_read(),
        }
    }

    pub(super) fn notifies_if_unchanged(&self, key: &Key) -> bool {
        matches!(self.spec.name, "ltrim" | "pfmerge") && key.arg_index == 1 && key.before.is_some()
    }

    /// Whether a key that is named twice has events twice.
    pub(super) fn notifies_per_mention(&self) -> bool {
        self.spec.name.starts_with("mset")
            || self.spec.name.ends_with(".mset")
            || self.is_list_move()
    }

    fn class(&self) -> Classes {
        match (self.spec.name, self.spec.group) {
            ("getex" | "getdel" | "delex" | "delifeq", _) => Classes::GENERIC,
            ("sort", _) | (_, "list") => Classes::LIST,
            (_, "string" | "bitmap" | "hyperloglog") => Classes::STRING,
            (_, "set") => Classes::SET,
            (_, "hash") => Classes::HASH,
            (_, "sorted-set" | "geo") => Classes::SORTED_SET,
            (_, "stream") => Classes::STREAM,
            _ => Classes::GENERIC,
        }
    }

    fn main_event(&self, key: &Key, after: Shape) -> Option<&'static str> {
        let (args, before) = (self.args, key.before.unwrap_or_default());
        let either = |condition, yes, no| if condition { yes } else { no };
        // The side of LMPOP and ZMPOP is the last argument, unless a count follows it.
        let ends_with = |side| {
            let has_count = parse_i64(args.at(args.len() - 1)).is_some();
            args.is(args.len() - if has_count { 3 } else { 1 }, side)
        };
        Some(match self.spec.full_name {
            "pexpire" | "expireat" | "pexpireat" => "expire",
            "getex" => either(args.is(2, "persist"), "persist", "expire"),
            "rename" | "renamenx" => either(key.arg_index == 1, "rename_from", "rename_to"),
            "move" => either(key.db == self.db, "move_from", "move_to"),
            "copy" => "copy_to",
            "restore-asking" => "restore",
            "sort" => "sortstore",

            "setnx" | "setex" | "psetex" | "getset" | "bitop" => "set",
            "mset" | "msetnx" | "msetex" => "set",
            "incr" | "decr" | "decrby" => "incrby",
            "increx" => either(self.has_option(2, "byfloat"), "incrbyfloat", "incrby"),
            "bitfield" => "setbit",
            "pfmerge" => "pfadd",

            "lpushx" => "lpush",
            "rpushx" => "rpush",
            "blpop" => "lpop",
            "brpop" => "rpop",
            "lmpop" | "blmpop" => either(ends_with("left"), "lpop", "rpop"),
            "rpoplpush" | "brpoplpush" => either(key.arg_index == 1, "rpop", "lpush"),
            "lmove" | "blmove" | "lmovem" | "blmovem" => match key.arg_index {
                1 => either(args.is(3, "left"), "lpop", "rpop"),
                _ => either(args.is(4, "left"), "lpush", "rpush"),
            },

            "hmset" | "hsetnx" => "hset",
            "hgetdel" => "hdel",

            "zadd" if (2..args.len() - 2).all(|at| is_add_option(args.at(at))) => {
                either((2..args.len() - 2).any(|at| args.is(at, "incr")), "zincr", "zadd")
            }
            "zincrby" => "zincr",
            "bzpopmin" => "zpopmin",
            "bzpopmax" => "zpopmax",
            "zmpop" | "bzmpop" => either(ends_with("min"), "zpopmin", "zpopmax"),
            "zmove" | "bzmove" if key.arg_index == 1 && !args.is(3, "byscore") => {
                either(args.is(3, "min"), "zpopmin", "zpopmax")
            }
            "zmove" | "bzmove" | "zmovemember" => either(key.arg_index == 1, "zrem", "zadd"),
            "geoadd" => "zadd",
            "georadius" | "georadiusbymember" => "georadiusstore",

            name if self.spec.group == "stream" => return stream_event(name, before, after),
            "pfdebug" => return None,
            name => name,
        })
    }

    /// The event after the main one. `len` is the value's length afterwards.
    fn second_event(&self, key: &Key, len: usize) -> Option<(Classes, &'static str)> {
        let (args, expire) = (self.args, (Classes::GENERIC, "expire"));
        let had_expiry = key.before.is_some_and(|before| before.has_expiry);
        match self.spec.name {
            "setex" | "psetex" => Some(expire),
            "increx" if had_expiry && self.has_option(2, "persist") => {
                Some((Classes::GENERIC, "persist"))
            }
            "increx" if had_expiry && self.has_option(2, "enx") => None,
            "increx" => self.deadline_ms(2).map(|_| expire),
            "set" => self.deadline_ms(3).map(|_| expire),
            "msetex" => self.deadline_ms(2 + 2 * parse_i64(args.at(1))? as usize).map(|_| expire),
            "xadd" if len <= key.before.unwrap_or_default().len => Some((Classes::STREAM, "xtrim")),
            _ => None,
        }
    }

    /// The expiry time given by the options from argument `first` on.
    fn deadline_ms(&self, first: usize) -> Option<i64> {
        let args = self.args;
        (first..args.len()).find_map(|at| {
            TimeForm::from_option(args.at(at))?.at_ms(parse_i64(args.get(at + 1)?)?, self.now_ms)
        })
    }

    fn has_option(&self, first: usize, option: &str) -> bool {
        (first..self.args.len()).any(|at| self.args.is(at, option))
    }
}

fn is_add_option(word: &[u8]) -> bool {
    ["nx", "xx", "gt", "lt", "ch", "incr"].iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()))
}

/// Deliveries and acknowledgements have no events.
fn stream_event(command: &'static str, before: Shape, after: Shape) -> Option<&'static str> {
    Some(match command {
        "xadd" if after.entries_added != before.entries_added => "xadd",
        "xtrim" | "xsetid" => command,
        "xdel" | "xdelex" | "xackdel" if after.len < before.len => "xdel",
        "xgroup|create" => "xgroup-create",
        "xgroup|setid" => "xgroup-setid",
        "xgroup|destroy" => "xgroup-destroy",
        "xgroup|delconsumer" => "xgroup-delconsumer",
        "xgroup|createconsumer" => "xgroup-createconsumer",
        _ if after.consumers > before.consumers => "xgroup-createconsumer",
        _ => return None,
    })
}
