//! SCAN while leaders are spread. A call reads one shard, and a scan covers every shard that its
//! node has led since the scan began (ADR 111).

use super::call::Call;
use super::glob;
use super::scan::{ScanOptions, decode_cursor, encode_cursor, parse_cursor, parse_options};
use super::scan::{Scanned, write_scan};
use crate::args::Args;
use crate::error::CommandResult;
use crate::keyspace::{LeadHistory, Moment, Shards};
use crate::slot::first_slot_of;
use crate::table::STOP_STEP;

/// Cursors from this value up to 2^53 hold a 16-bit stamp, a shard's first slot and a coarse
/// position. JavaScript represents integers exactly up to 2^53.
const STAMPED_CURSORS: u64 = 1 << 52;
const POSITION_BITS: u32 = 22;
const STAMP_SHIFT: u32 = POSITION_BITS + 14;

/// The number of low bits of a position that a stamped cursor omits.
const DROPPED_BITS: u32 = 31 - POSITION_BITS;

/// The next step of a scan.
#[derive(Clone, Copy, Debug)]
pub struct ScanStep {
    pub shard: usize,
    /// Whether the scan began during this run of this node. If so, the node's copy of the shard has
    /// every key that the scan must return.
    pub accepts_copy: bool,
}

/// Splits a stamped cursor into its stamp, slot and 31-bit position. `None` for any other cursor.
pub(super) fn split_stamped(cursor: u64) -> Option<(u16, u16, u64)> {
    let slot = ((cursor % (1 << STAMP_SHIFT)) >> POSITION_BITS) as u16;
    let position = (cursor % (1 << POSITION_BITS)) << DROPPED_BITS;
    (cursor / STAMPED_CURSORS == 1).then_some(((cursor >> STAMP_SHIFT) as u16, slot, position))
}

/// `None` if the scan has ended, or if its arguments are invalid.
pub fn next_step(shards: &Shards, args: Args<'_>) -> Option<ScanStep> {
    let cursor = parse_cursor(args.at(1)).ok()?;
    let options = parse_options(args, 2, Scanned::Keys).ok()?;
    let walk = Walk::new(shards, shards.lead_history.as_ref()?, cursor, &options);
    let (shard, _) = walk.next_from(shards, decode_cursor(cursor, shards.count()))?;
    Some(ScanStep { shard, accepts_copy: walk.began.is_some() })
}

struct Walk<'h> {
    history: &'h LeadHistory,
    /// When the scan began. If that is unknown, the node may have led any shard since.
    began: Option<Moment>,
    /// The only shard in which the pattern can match.
    only_shard: Option<usize>,
}

impl<'h> Walk<'h> {
    fn new(
        shards: &Shards,
        history: &'h LeadHistory,
        cursor: u64,
        options: &ScanOptions<'_>,
    ) -> Walk<'h> {
        let began = match split_stamped(cursor) {
            Some((stamp, ..)) => history.moment_of(stamp),
            // On a core's own port, a scan's first cursor is the number of that core's first shard.
            None => (cursor < shards.count() as u64).then(|| history.now()),
        };
        let prefix = options.pattern.and_then(glob::tagged_prefix);
        Walk { history, began, only_shard: prefix.map(|prefix| shards.shard_of(prefix)) }
    }

    /// The first shard and position, at or after the given ones, that the scan must read.
    fn next_from(&self, shards: &Shards, (first, position): (usize, u64)) -> Option<(usize, u64)> {
        let was_led = self.began.map(|began| self.history.led_since(began));
        let is_wanted = |shard: &usize| {
            let slot = first_slot_of(*shard, shards.count());
            self.only_shard.is_none_or(|only| only == *shard)
                && (shards.are_spread() && !shards.is_hidden(*shard)
                    || was_led.as_ref().is_none_or(|was_led| was_led(slot)))
        };
        let shard = (first..shards.count()).find(is_wanted)?;
        Some((shard, if shard == first { position } else { 0 }))
    }
}

pub(super) fn scan(
    call: &mut Call<'_, '_>,
    history: &LeadHistory,
    cursor: u64,
    options: &ScanOptions<'_>,
) -> CommandResult {
    let (db, scope) = (call.space.db(), call.space.scope.clone().unwrap_or(0..u16::MAX));
    let shards = &mut *call.space.shards;
    let walk = Walk::new(shards, history, cursor, options);
    let mut next = walk.next_from(shards, decode_cursor(cursor, shards.count()));
    let mut keys: Vec<Box<[u8]>> = Vec::new();
    if let Some((shard, position)) = next.filter(|(shard, _)| *shard < scope.end.into()) {
        let mut reached = (shard.max(scope.start.into()), position);
        if reached.0 > shard {
            reached.1 = 0;
        } else if let Some(data) = shards.get_mut(shard) {
            data.observe_all();
            let pace = (options.count, STOP_STEP << DROPPED_BITS);
            reached.1 = data.table(db).scan_in_steps(position, pace, |entry| {
                keys.extend(
                    options.matches_entry(entry, call.space.settings).then(|| entry.key().into()),
                );
            });
            reached.0 += usize::from(reached.1 == 0);
        }
        next = walk.next_from(shards, reached);
    }
    // Lua prints only 14 digits of a number, so scripts get the shorter form.
    let began = walk.began.filter(|_| !call.space.settings.is_in_script);
    let cursor = match (next.filter(|(shard, _)| *shard < scope.end.into()), began) {
        (None, _) => 0,
        (Some((shard, position)), None) => encode_cursor(shards, (shard, position.max(1))),
        (Some((shard, position)), Some(began)) => {
            let slot = u64::from(first_slot_of(shard, shards.count()));
            let stamp = u64::from(history.stamp_of(began));
            STAMPED_CURSORS
                | stamp << STAMP_SHIFT
                | slot << POSITION_BITS
                | position >> (2 + DROPPED_BITS)
        }
    };
    // The shard may be a follower's copy, from which only the leader may delete expired keys.
    call.space.keeps_expired = true;
    keys.retain(|key| call.space.peek(key).is_some());
    write_scan(call, cursor, keys.iter().map(|key| &**key));
    Ok(())
}
