//! The open cursors of FT.AGGREGATE. A cursor's id names its core, so any connection can read it.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::reply::Reply;
use engine::search::{Cursor, cursor_counts};
use search::limits::RESULT_BYTES_MAX;
use search::request::{CursorOptions, Request};
use search::rows::Partial;
use search::schema::Schema;

use crate::context::Context;
use crate::mesh::routing::search::{CursorRequest, Failure};

/// The limit on the open cursors of one index, for each core.
const CURSORS_MAX: usize = 128;

/// The cursors of all cores together use at most `maxmemory` divided by this.
const MAXMEMORY_DIVISOR: usize = 10;

#[derive(Default)]
pub(crate) struct Cursors(BTreeMap<i64, OpenCursor>);

struct OpenCursor {
    records: Cursor,
    schema: Arc<Schema>,
    options: CursorOptions,
    expires_ns: u64,
}

pub(crate) fn core_of(context: &Context, cursor: i64) -> u16 {
    cursor.rem_euclid(context.config.cores as i64) as u16
}

impl Cursors {
    /// Opens a cursor over `records`, and returns the reply with its first rows.
    pub(crate) fn open(
        &mut self,
        context: &mut Context,
        request: &Request,
        records: Cursor,
    ) -> Result<Vec<u8>, Failure> {
        self.close_orphans(context);
        let open_count = self.count_of(&request.schema);
        let options = request.cursor.filter(|_| open_count < CURSORS_MAX);
        let options =
            options.ok_or("Too many cursors allocated: read them to the end, or delete them")?;
        // JavaScript clients need ids below 2^53.
        let cursor = ((1 + context.rng.below(1 << 40)) * context.config.cores as u64
            + u64::from(context.id)) as i64;
        let first_read = CursorRequest {
            cursor,
            index_id: request.schema.id,
            protocol: records.protocol,
            count: None,
            is_deletion: false,
        };
        self.0.insert(
            cursor,
            OpenCursor { records, schema: request.schema.clone(), options, expires_ns: 0 },
        );
        let reply = self.handle_request(&first_read, context.now.mono_ns)?;
        let bytes: usize = self.0.values().map(|it| it.records.memory_bytes()).sum();
        let share =
            Some(context.config.maxmemory_bytes as usize / MAXMEMORY_DIVISOR).filter(|it| *it > 0);
        let limit = share.unwrap_or(usize::MAX).min(RESULT_BYTES_MAX) / context.config.cores;
        // A cursor that has ended with its first reply holds nothing.
        if bytes > limit && self.0.remove(&cursor).is_some() {
            let advice = "use LIMIT, or delete other cursors";
            return Err(format!(
                "Cursors would hold {bytes} bytes, and a core allows {limit}: {advice}"
            )
            .into());
        }
        Ok(reply)
    }

    pub(crate) fn handle_request(
        &mut self,
        request: &CursorRequest,
        now_ns: u64,
    ) -> Result<Vec<u8>, Failure> {
        let open = self.0.get_mut(&request.cursor).filter(|it| it.schema.id == request.index_id);
        let open = open.ok_or(if request.is_deletion {
            "Cursor does not exist"
        } else {
            "Cursor not found"
        })?;
        let mut bytes = Vec::new();
        let mut reply = Reply::new(&mut bytes, request.protocol);
        open.options.count = request.count.unwrap_or(open.options.count);
        open.expires_ns = now_ns + open.options.idle_ms * 1_000_000;
        if request.is_deletion {
            reply.ok();
        } else if request.protocol != open.records.protocol {
            return Err("The cursor was opened with another protocol version".into());
        } else if open.records.read(&mut reply, request.cursor, open.options.count) {
            return Ok(bytes);
        }
        self.0.remove(&request.cursor);
        Ok(bytes)
    }

    /// This core's part of the result of FT.INFO.
    pub(crate) fn counts(&mut self, context: &Context, request: &Request) -> Partial {
        self.close_orphans(context);
        cursor_counts(self.0.len(), CURSORS_MAX, self.count_of(&request.schema))
    }

    pub(crate) fn next_expiry_ns(&self) -> Option<u64> {
        self.0.values().map(|it| it.expires_ns + super::TICK_NS).min()
    }

    pub(crate) fn expire(&mut self, now_ns: u64) {
        self.0.retain(|_, it| now_ns < it.expires_ns);
    }

    /// An index that was dropped and created again has an equal definition, but another `Arc`.
    fn close_orphans(&mut self, context: &Context) {
        let catalog = &context.settings.catalog;
        self.0.retain(|_, it| {
            catalog.find(&it.schema.name).is_some_and(|now| Arc::ptr_eq(now, &it.schema))
        });
    }

    fn count_of(&self, schema: &Schema) -> usize {
        self.0.values().filter(|it| it.schema.id == schema.id).count()
    }
}
