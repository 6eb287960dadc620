//! Compares the target with the shadow (the mirror's in-memory data), and rewrites what differs.
//! This is the first copy, the recovery after any failure, and the verification at the cut-over.

use std::hash::{BuildHasher, RandomState};

use anyhow::Result;
use engine::keyspace::digest::digest_of_value;
use engine::keyspace::{Entry, ValueRef};
use engine::rdb;
use engine::rdb::input::Input;
use engine::rdb::walk::{Item, walk};
use engine::value::stream::{Delivery, Edit, Sequence, pack};

use super::shadow::{Shadow, value_of};
use super::target::Target;
use crate::ctl::access::{SCAN_PROBE, require_visible};
use crate::ctl::client::{Value, encode};
use crate::ctl::status::Info;

/// The keys of one round trip, and their size, which the target buffers.
const BATCH_KEYS_MAX: usize = 2000;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Returns the number of keys that differed, except those that may just have expired.
pub(super) fn run(shadow: &mut Shadow, target: &mut Target) -> Result<u64> {
    let mut count = 0;
    let keyspace = Info::parse(&target.link.ask(&["INFO", "keyspace"])?.text()?);
    // Database 0 also shows whether the user may see all keys.
    for db in [0].into_iter().chain(keyspace.databases().filter(|db| *db != 0)) {
        count += delete_extra(shadow, target, db)?;
    }
    shadow.write_libraries(target);
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for (db, entry) in shadow.entries() {
        if target.support.should_copy(db, entry)? {
            batch.push((db, entry));
            bytes += entry.memory_bytes().max(value_of(entry).plain_bytes());
        }
        if batch.len() == BATCH_KEYS_MAX || bytes > BATCH_BYTES_MAX {
            count += repair(&std::mem::take(&mut batch), target)?;
            bytes = 0;
        }
    }
    Ok(count + repair(&batch, target)?)
}

fn delete_extra(shadow: &mut Shadow, target: &mut Target, db: u16) -> Result<u64> {
    let mut cursor = "0".to_owned();
    let mut count = 0;
    let mut space = shadow.database(db);
    target.link.ask(&["SELECT", &db.to_string()])?;
    require_visible(target.link.ask(&SCAN_PROBE))?;
    loop {
        target.link.ask(&["SELECT", &db.to_string()])?;
        let scan = ["SCAN", &cursor, "COUNT", &BATCH_KEYS_MAX.to_string()];
        let [next, keys] = target.link.ask(&scan)?.pair()?;
        for key in keys.items()? {
            let key = key.bytes()?;
            let entry = space.peek_even_expired(&key);
            let is_wanted = entry.map_or(Ok(false), |it| target.support.should_copy(db, it))?;
            if !is_wanted && target.support.may_write(db, &key) {
                target.write(db, &key, None)?;
                count += 1;
            }
        }
        target.commit(None)?;
        cursor = next.text()?;
        if cursor == "0" {
            return Ok(count);
        }
    }
}

fn repair(batch: &[(u16, &Entry)], target: &mut Target) -> Result<u64> {
    let mut different = Vec::new();
    for keys in batch.chunk_by(|a, b| a.0 == b.0) {
        let mut requests = Vec::new();
        encode(&mut requests, &["SELECT", &keys[0].0.to_string()]);
        for (_, entry) in keys {
            encode(&mut requests, &[b"PEXPIRETIME", entry.key()]);
            encode(&mut requests, &[b"DUMP", entry.key()]);
        }
        target.link.write(&requests)?;
        target.link.read()?.checked()?;
        for (db, entry) in keys {
            let (at_ms, payload) = (target.link.read()?.number()?, target.link.read()?.checked()?);
            let expected = || rdb::dump_as(target.support.format, value_of(entry));
            if at_ms != entry.expires_at_ms().unwrap_or(-1)
                || !matches!(payload, Value::Text(payload) if are_equal(&expected(), &payload))
            {
                different.push((*db, entry));
            }
        }
    }
    let mut count = 0;
    for (db, entry) in different {
        let first_part = value_of(entry).deadlines().and_then(|it| it.iter().next());
        let part_ms = first_part.map(|(_, at_ms)| at_ms as i64);
        let mut deadlines = entry.expires_at_ms().into_iter().chain(part_ms);
        count += u64::from(!deadlines.any(|at_ms| target.may_expire(at_ms)));
        target.write(db, entry.key(), Some(entry))?;
    }
    target.commit(None).map(|()| count)
}

fn are_equal(expected: &[u8], actual: &[u8]) -> bool {
    let hasher = RandomState::new();
    expected == actual
        || digest(expected, &hasher)
            .is_some_and(|expected| Some(expected) == digest(actual, &hasher))
}

/// A digest of a DUMP payload that is independent of its encoding.
fn digest(payload: &[u8], hasher: &RandomState) -> Option<u64> {
    let (encoding, value) = rdb::unseal(payload)?;
    let (mut sum, mut consumer) = (0u64, 0);
    let walked = walk(&mut Input::new(value, u64::MAX), encoding, &mut |item| {
        let pending = |owner: u64, deliveries: Sequence<'_, Delivery>| {
            deliveries
                .iter()
                .fold(0, |all, it| all ^ hasher.hash_one((owner, u128::from(it.id), it.count)))
        };
        sum ^= match item {
            Item::String(text) => hasher.hash_one(("string", text)),
            Item::ListElement(element) => hasher.hash_one(("list", sum, element)),
            Item::SetMember(member, at_ms) => hasher.hash_one(("set", member, at_ms)),
            // Some encodings drop the sign of zero.
            Item::Scored(member, score) => {
                hasher.hash_one(("zset", member, (score + 0.0).to_bits()))
            }
            Item::Field { name, value, deadline_ms } => hasher.hash_one((name, value, deadline_ms)),
            Item::Extension(it) => {
                hasher.hash_one(digest_of_value(ValueRef::Extension(it)).to_string())
            }
            // Times depend on the target's clock. The empty name may remain from released entries.
            Item::Stream(Edit::SetConsumer { group, consumer: name, deliveries, .. }) => {
                let owner = hasher.hash_one((group, name));
                let is_new = std::mem::replace(&mut consumer, owner) != owner && !name.is_empty();
                pending(owner, deliveries) ^ if is_new { owner } else { 0 }
            }
            Item::Stream(Edit::Release { group, deliveries }) => {
                pending(hasher.hash_one(group), deliveries)
            }
            Item::Stream(Edit::SetIdempotence { .. } | Edit::Remember { .. }) => 0,
            Item::Stream(edit) => hasher.hash_one(("stream", pack([edit]))),
        };
        Ok(())
    });
    walked.ok().map(|()| sum)
}
