//! A cut is a restore point: every shard's log index at one moment. Its effect changes no data.

use crate::codec::{Reader, put_varint};
use crate::effect::Kind;
use crate::effect::decode::{Change, Decoder};
use crate::keyspace::{Shard, Shards};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutEffect {
    /// The name of the restore point.
    pub mark: String,
    pub time_ms: i64,
    /// By shard.
    pub indexes: Vec<u64>,
    /// The key count of each shard.
    pub keys: Vec<u64>,
}

impl CutEffect {
    /// The cut with which a payload begins, and whether other effects follow.
    pub fn of_entry(payload: &[u8]) -> Option<(CutEffect, bool)> {
        let mut effects = Decoder::new(payload);
        let first = effects.next()?.ok()?;
        let Change::Cut { at_ms, shards } = first.change else { return None };
        let (mut reader, mark) = (Reader::new(shards), String::from_utf8_lossy(first.key).into());
        let mut cut = CutEffect { mark, time_ms: at_ms, indexes: Vec::new(), keys: Vec::new() };
        while !reader.is_empty() {
            cut.indexes.push(reader.varint().ok()?);
            cut.keys.push(reader.varint().ok()?);
        }
        Some((cut, effects.next().is_some()))
    }

    /// Passes each cut of spread leaders in a payload to `found`, with the time of its predecessor.
    /// Returns whether the payload has other effects.
    pub fn find_spread(payload: &[u8], mut found: impl FnMut(CutEffect, Option<i64>)) -> bool {
        let mut has_others = false;
        for effect in Decoder::new(payload).map_while(Result::ok) {
            let Change::Cut { at_ms, shards } = effect.change else {
                has_others = true;
                continue;
            };
            let mut reader = Reader::new(shards);
            let numbers = Vec::from_iter(std::iter::from_fn(|| reader.varint().ok()));
            let (pairs, &[since]) = numbers.as_chunks() else {
                has_others = true;
                continue;
            };
            let (indexes, keys) = pairs.iter().map(|&[index, keys]| (index, keys)).unzip();
            let mark = String::from_utf8_lossy(effect.key).into();
            let since_ms = since.checked_sub(1).map(|it| it as i64);
            found(CutEffect { mark, time_ms: at_ms, indexes, keys }, since_ms);
        }
        has_others
    }
}

impl Shards {
    /// Starts shard 0's next log entry with a cut. Requires all shards, with no pending effects.
    pub fn log_cut(&mut self, mark: &str, time_ms: i64) {
        let mut shards = Vec::new();
        for shard_index in 0..self.count() {
            let shard = self.get(shard_index).expect("this core holds all shards");
            assert!(shard.effects.is_empty(), "a cut lies between two entries");
            put_varint(&mut shards, shard.open_index() - 1);
            put_varint(&mut shards, shard.key_count());
        }
        if let Some(first) = self.get_mut(0) {
            first.effects.begin(Kind::Cut, 0, mark.as_bytes()).i64(time_ms).bytes(&shards);
        }
    }
}

impl Shard {
    /// Logs a cut that spread leaders have agreed on. `since_ms` is the time of the previous one.
    pub fn log_spread_cut(&mut self, cut: &CutEffect, since_ms: Option<i64>) {
        let mut shards = Vec::new();
        for (index, keys) in cut.indexes.iter().zip(&cut.keys) {
            put_varint(&mut shards, *index);
            put_varint(&mut shards, *keys);
        }
        put_varint(&mut shards, since_ms.map_or(0, |it| it.max(0) as u64 + 1));
        self.effects.begin(Kind::Cut, 0, cut.mark.as_bytes()).i64(cut.time_ms).bytes(&shards);
    }

    /// The total over all databases.
    pub fn key_count(&self) -> u64 {
        self.databases.values().map(|database| database.len() as u64).sum()
    }
}
