//! The forms in which the log has Pub/Sub messages. Each is an outcome (ADR 112) with an id that
//! no command has, so every other reader of the log skips it.
//!
//! ```text
//! record   := mark:u64  type:u8  position  [channel length:u32  channel  message]
//! position := term:u64  number:u64
//! ```
//!
//! The mark has all bits set. The type is 0 for PUBLISH, 2 for SPUBLISH, 3 for a gap, and 4 for a
//! bypass. The last two end after their positions.

use std::sync::Arc;

use base::machine::messages::Position;
use engine::keyspace::Shard;

use crate::connection::publication::{Publication, Standing};
use crate::connection::subscriptions::Kind;
use crate::mesh::message_log::Record;

const MARK: [u8; 8] = [u8::MAX; 8];
const GAP: u8 = 3;
const BYPASS: u8 = 4;

pub(crate) fn log_message(shard: &mut Shard, position: Position, publication: &Publication) {
    let (channel, kind) = (publication.channel(), [publication.kind as u8]);
    let (position, length) = (position.encode(), (channel.len() as u32).to_le_bytes());
    shard.log_outcome(&[&MARK, &kind, &position, &length, channel, publication.payload()], true);
    shard.has_messages = true;
}

pub(crate) fn log_gap(shard: &mut Shard, position: Position) {
    log_position(shard, GAP, position);
}

pub(crate) fn log_bypass(shard: &mut Shard, position: Position) {
    log_position(shard, BYPASS, position);
}

fn log_position(shard: &mut Shard, kind: u8, position: Position) {
    shard.log_outcome(&[&MARK, &[kind], &position.encode()], true);
    shard.has_messages = true;
}

impl Record {
    /// Returns `None` for the outcome of a command.
    #[inline]
    pub(crate) fn decode(outcome: &[u8]) -> Option<Record> {
        let (&kind, rest) = outcome.strip_prefix(&MARK)?.split_first()?;
        let (position, rest) = rest.split_first_chunk()?;
        let position = Position::decode(*position);
        match kind {
            GAP => return Some(Record::Gap(position)),
            BYPASS => return Some(Record::Bypass(position)),
            _ => {}
        }
        let (length, rest) = rest.split_first_chunk()?;
        let (channel, payload) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let mut publication = Publication::from_parts(&[channel, payload]);
        publication.kind = *Kind::ALL.get(usize::from(kind))?;
        publication.standing = Standing::Logged(position);
        Some(Record::Message(position, Arc::new(publication)))
    }
}
