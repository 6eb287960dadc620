//! Generates the commands that recreate one key.
//!
//! A small value is one RESTORE. A large one is sent element by element: that keeps the server's
//! pauses short, and no limit on the size of a command applies. The server may evict the key
//! between two parts, so its length is compared at the end, before any deadline is set.

use anyhow::{Context, Result};
use engine::keyspace::Value;
use engine::number::format_double;
use engine::rdb::input::Input;
use engine::rdb::walk::{Item, walk};
use engine::rdb::{self, Encoding};
use engine::slot::slot_of;
use engine::types::Extension;
use engine::types::array::{self, Array};
use engine::types::vector_set::{self, VectorSet};
use engine::value::limits::EncodingLimits;
use engine::value::stream::{Edit, Stream, Word};

use crate::ctl::unfinished::STAGING;

/// A RESTORE of this size takes the server some milliseconds.
const RESTORE_BYTES_MAX: usize = 512 * 1024;

/// A payload's type, version and checksum.
const FRAME_BYTES: usize = 1 + 2 + 8;

/// The receiver of the commands.
pub(crate) trait Outlet {
    /// If true, payloads must not contain expiry times.
    const REWRITES_DEADLINES: bool;

    fn send(&mut self, words: &[&[u8]]) -> Result<()>;

    /// The reply to a command such as LLEN. `None` where the server cannot have evicted the key.
    fn length(&mut self, words: &[&[u8]]) -> Result<Option<u64>>;

    /// The newest format that the server reads.
    fn format(&self) -> rdb::Format {
        rdb::Format::Redis88
    }

    /// Whether the server has [`vector_set::LOAD_COMMAND`].
    fn loads_vector_sets(&self) -> bool {
        true
    }
}

pub(crate) struct Key<'a> {
    pub name: &'a [u8],
    pub expires_at_ms: Option<i64>,
    pub encoding: Encoding,
    pub value: &'a [u8],
}

/// Whether a value arrived complete, judged by its length at the server.
pub(crate) enum Arrival {
    Complete,
    LengthMismatch { sent: u64, found: u64 },
}

impl Key<'_> {
    pub(crate) fn send<O: Outlet>(&self, expanded_bytes: u64, outlet: &mut O) -> Result<Arrival> {
        // For RESTORE, 0 means that the key never expires.
        let at_ms = self.expires_at_ms.map(|at_ms| at_ms.max(1).to_string());
        let at_ms = at_ms.as_deref().map(str::as_bytes);
        let is_small = self.is_small(expanded_bytes);
        let hides_deadlines = O::REWRITES_DEADLINES && self.encoding.has_part_deadlines();
        // A batch of short, sparse bitmaps could expand beyond the size of a log entry.
        let may_restore = is_small && !hides_deadlines && !self.encoding.is_bitmap();
        if may_restore && (at_ms.is_some() || !self.encoding.is_string()) {
            return self.restore(&self.payload(), at_ms, outlet).map(|()| Arrival::Complete);
        }
        if self.encoding.is_stream() {
            self.restore(&self.groups_payload(outlet.format())?, None, outlet)?;
        } else if !self.encoding.is_string() {
            outlet.send(&[b"DEL", self.name])?;
        }
        let mut length_command = "";
        let mut sent = 0;
        let mut has_deadlines = false;
        self.for_each_item(|item| {
            let (command, length) = measure(&item);
            length_command = command;
            sent += length;
            has_deadlines |= item.deadline().is_some();
            self.send_item(item, outlet)
        })?;
        if !is_small
            && let Some(found) = outlet.length(&[length_command.as_bytes(), self.name])?
            && found != sent
        {
            return Ok(Arrival::LengthMismatch { sent, found });
        }
        if has_deadlines {
            self.send_part_deadlines(outlet)?;
        }
        if let Some(at_ms) = at_ms {
            outlet.send(&[b"PEXPIREAT", self.name, at_ms])?;
        }
        Ok(Arrival::Complete)
    }

    /// As [`Key::send`], for a server in use: the key changes atomically. A large value is built
    /// under another name of the same slot.
    pub(crate) fn send_atomically(
        &self,
        expanded_bytes: u64,
        replaces: bool,
        outlet: &mut impl Outlet,
    ) -> Result<Arrival> {
        if self.is_small(expanded_bytes) {
            let at_ms = self.expires_at_ms.map_or(0, |it| it.max(1)).to_string();
            let payload = self.payload();
            let args = [b"RESTORE", self.name, at_ms.as_bytes(), &payload, b"ABSTTL", b"REPLACE"];
            return outlet.send(&args[..5 + usize::from(replaces)]).map(|()| Arrival::Complete);
        }
        let staged = staging_name(self.name);
        let arrival = Key { name: &staged, ..*self }.send(expanded_bytes, outlet)?;
        if let Arrival::Complete = arrival {
            // Await the replies: an election may refuse the deadlines, and then allow the rename.
            outlet.length(&[b"EXISTS", &staged])?;
            outlet.send(&[if replaces { b"RENAME" } else { b"RENAMENX" }, &staged, self.name])?;
        }
        outlet.send(&[b"DEL", &staged]).map(|()| arrival)
    }

    fn is_small(&self, expanded_bytes: u64) -> bool {
        self.value.len() as u64 + expanded_bytes <= RESTORE_BYTES_MAX as u64
    }

    fn payload(&self) -> Vec<u8> {
        let mut payload = Vec::with_capacity(self.value.len() + FRAME_BYTES);
        payload.push(self.encoding.kind);
        payload.extend_from_slice(self.value);
        rdb::seal(&mut payload, self.encoding.version);
        payload
    }

    fn send_part_deadlines(&self, outlet: &mut impl Outlet) -> Result<()> {
        self.for_each_item(|item| {
            let Some((name, at_ms)) = item.deadline() else { return Ok(()) };
            let (command, keyword): (_, &[u8]) = match item {
                Item::SetMember(..) => (b"SPEXPIREAT", b"MEMBERS"),
                _ => (b"HPEXPIREAT", b"FIELDS"),
            };
            outlet.send(&[command, self.name, at_ms.to_string().as_bytes(), keyword, b"1", name])
        })
    }

    fn restore(
        &self,
        payload: &[u8],
        at_ms: Option<&[u8]>,
        outlet: &mut impl Outlet,
    ) -> Result<()> {
        outlet.send(&[b"RESTORE", self.name, at_ms.unwrap_or(b"0"), payload, b"REPLACE", b"ABSTTL"])
    }

    /// The payload of a stream with its groups and without its entries.
    fn groups_payload(&self, format: rdb::Format) -> Result<Vec<u8>> {
        let mut stream = Box::<Stream>::default();
        self.for_each_item(|item| {
            if let Item::Stream(
                edit @ (Edit::SetGroup { .. } | Edit::SetConsumer { .. } | Edit::Release { .. }),
            ) = item
            {
                stream.apply(edit, &EncodingLimits::default()).context("the file has changed")?;
            }
            Ok(())
        })?;
        Ok(rdb::dump_as(format, Value::Stream(stream).view()))
    }

    fn for_each_item(&self, mut visit: impl FnMut(Item<'_>) -> Result<()>) -> Result<()> {
        let mut outcome = Ok(());
        walk(&mut Input::new(self.value, u64::MAX), self.encoding, &mut |item| {
            if outcome.is_ok() {
                outcome = visit(item);
            }
            Ok(())
        })?;
        outcome
    }

    fn send_item(&self, item: Item<'_>, outlet: &mut impl Outlet) -> Result<()> {
        let key = self.name;
        match item {
            Item::String(text) => {
                let mut parts = text.chunks(RESTORE_BYTES_MAX);
                outlet.send(&[b"SET", key, parts.next().unwrap_or_default()])?;
                parts.try_for_each(|part| outlet.send(&[b"APPEND", key, part]))
            }
            Item::ListElement(element) => outlet.send(&[b"RPUSH", key, element]),
            Item::SetMember(member, _) => outlet.send(&[b"SADD", key, member]),
            Item::Scored(member, score) => {
                outlet.send(&[b"ZADD", key, format_double(score).as_bytes(), member])
            }
            Item::Field { name, value, .. } => outlet.send(&[b"HSET", key, name, value]),
            Item::Stream(edit) => self.send_edit(edit, outlet),
            Item::Extension(value) => self.send_extension(value, outlet),
        }
    }

    fn send_extension(&self, value: &Extension, outlet: &mut impl Outlet) -> Result<()> {
        let has_commands = !value.is(&vector_set::TYPE) || outlet.loads_vector_sets();
        let Some(load_commands) = value.kind().load_commands.filter(|_| has_commands) else {
            return self.restore(&self.payload(), None, outlet);
        };
        let mut outcome = Ok(());
        load_commands(value, self.name, &mut |args| {
            if outcome.is_ok() {
                outcome = outlet.send(args);
            }
        });
        outcome
    }

    fn send_edit(&self, edit: Edit<'_>, outlet: &mut impl Outlet) -> Result<()> {
        let mut pairs = Vec::new();
        let (command, arguments) = match edit {
            Edit::Add { id, fields, values } => {
                pairs.extend(
                    fields.iter().zip(values.iter()).flat_map(<[_; 2]>::from).map(Word::to_vec),
                );
                // An evicted stream must not come back without its groups.
                ("XADD", format!("NOMKSTREAM {id}"))
            }
            Edit::SetCounters { last_id, max_deleted_id, entries_added } => (
                "XSETID",
                format!("{last_id} ENTRIESADDED {entries_added} MAXDELETEDID {max_deleted_id}"),
            ),
            Edit::SetIdempotence { duration_s, len_max, .. } => {
                ("XCFGSET", format!("IDMP-DURATION {duration_s} IDMP-MAXSIZE {len_max}"))
            }
            Edit::Remember { producer, name, id } if outlet.format().is_since_8_8() => {
                let id = id.to_string();
                return outlet.send(&record_mark(self.name, [producer, name, id.as_bytes()]));
            }
            // The groups exist already.
            _ => return Ok(()),
        };
        let mut args = vec![command.as_bytes(), self.name];
        args.extend(arguments.split(' ').map(str::as_bytes).chain(pairs.iter().map(Vec::as_slice)));
        outlet.send(&args)
    }
}

/// The command that gives a stream's entry an idempotent id: a producer, its id and the entry's. It
/// does nothing if the entry has been deleted, or if the target still has an earlier use of the id,
/// which had expired at the source. XIDMPRECORD alone would refuse both.
pub(super) fn record_mark<'a>(key: &'a [u8], [producer, name, id]: [&'a [u8]; 3]) -> [&'a [u8]; 7] {
    const SCRIPT: &[u8] = b"local reply = redis.pcall('XIDMPRECORD', KEYS[1], unpack(ARGV)) \
        local text = reply.err or '' \
        if not (text:find('^ERR [Nn]o such') or text:find('^ERR IID')) then return reply end";
    [b"EVAL", SCRIPT, b"1", key, producer, name, id]
}

/// Deterministic, so that a rerun replaces what an interrupted run left.
pub(super) fn staging_name(name: &[u8]) -> Vec<u8> {
    let slot = slot_of(name);
    let tag = (0..u32::MAX).find(|tag| slot_of(tag.to_string().as_bytes()) == slot);
    [format!("{STAGING}{{{}}}", tag.expect("each slot has a number")).as_bytes(), name].concat()
}

/// The command that returns the length of an item's value, and the item's share of that length.
fn measure(item: &Item<'_>) -> (&'static str, u64) {
    match item {
        Item::String(text) => ("STRLEN", text.len() as u64),
        Item::ListElement(_) => ("LLEN", 1),
        Item::SetMember(..) => ("SCARD", 1),
        Item::Scored(..) => ("ZCARD", 1),
        Item::Field { .. } => ("HLEN", 1),
        Item::Extension(value) if value.is(&array::TYPE) => ("ARCOUNT", Array::of(value).count()),
        Item::Extension(value) if value.is(&vector_set::TYPE) => {
            ("VCARD", VectorSet::of(value).count() as u64)
        }
        Item::Extension(_) => ("EXISTS", 1),
        Item::Stream(edit) => ("XLEN", matches!(edit, Edit::Add { .. }).into()),
    }
}
