//! `quoring-ctl log`: prints the records of log segments in file order.
//!
//! Records form a chain: each has the next log sequence number (LSN) and its predecessor's
//! checksum. An incarnation numbers a startup.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use replication::cipher::{CipherError, Keyring};
use replication::ids::{Incarnation, Lsn};
use replication::log::SegmentSource;
use replication::log::assembler::Assembler;
use replication::log::envelope::Decryptor;
use replication::log::limits::BLOCK_BYTES;
use replication::log::record::{HEADER_BYTES, RecordHeader, RecordKind};
use replication::log::recovery::{RecordsPastEnd, Verdict, decide};
use replication::log::segment::{HeaderError, SegmentHeader, number_of};
use replication::log::uses::decode_release;
use replication::log::walk::{Stored, walk_segment};
use runtime::disk::{SegmentFile, list_segments};
use storage::segments::SegmentFiles;

use super::effects::describe_content;
use super::encryption::KeyFlags;

/// Offset of a segment's first record.
const FIRST_OFFSET: u64 = BLOCK_BYTES as u64;

/// Prints the given segments or directories. Returns whether their records form an unbroken chain.
pub fn print(
    paths: &[PathBuf],
    key: &KeyFlags,
    shown_bytes_max: usize,
    out: &mut dyn Write,
) -> Result<bool> {
    let mut printer =
        Printer { out, shown_bytes_max, chain: None, is_intact: true, first_needed: 0 };
    for path in paths {
        let keyring = keys_of(path, key)?;
        let files = segments_at(path)?;
        let numbers = Vec::from_iter(files.iter().map(|file| file.number));
        printer.first_needed = 0;
        for file in files {
            printer.print_segment(file, &keyring)?;
        }
        printer.print_gaps(path, &numbers)?;
    }
    printer.finish_chain()?;
    Ok(printer.is_intact)
}

/// The keys of the enclosing data directory. Without them, encrypted records show only headers.
fn keys_of(path: &Path, key: &KeyFlags) -> Result<Keyring> {
    let canonical = path.canonicalize().unwrap_or_default();
    match canonical.ancestors().nth(if path.is_dir() { 1 } else { 2 }) {
        Some(directory) if key.settings()?.key.is_some() => key.unlock(directory),
        _ => Ok(Keyring::default()),
    }
}

fn segments_at(path: &Path) -> Result<Vec<SegmentFile>> {
    let shown = path.display();
    let metadata = std::fs::metadata(path).with_context(|| format!("cannot read {shown}"))?;
    if !metadata.is_dir() {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let number = number_of(name).unwrap_or(0);
        return Ok(vec![SegmentFile { number, path: path.into(), size_bytes: metadata.len() }]);
    }
    let segments = list_segments(path)?;
    if segments.is_empty() {
        bail!("{shown} has no segments; name a segment, or a directory core-<n>");
    }
    Ok(segments)
}

/// The chain of records, which may span segments.
struct Chain {
    core: u16,
    /// The chain's first segment.
    first_segment: u64,
    segment: u64,
    file: String,
    first: Option<Lsn>,
    /// The first record does not begin a segment: at least the one before it is missing.
    starts_mid_segment: bool,
    last: Lsn,
    last_crc: u32,
    /// The highest durable LSN recorded in the chain.
    durable: Lsn,
    incarnation: Incarnation,
    sealed: bool,
    /// Where the last record ends.
    end: u64,
    /// LSN, durable LSN and referenced checksum of records that do not continue the chain.
    unchained: Vec<(Lsn, Lsn, u32)>,
    assembler: Assembler,
}

impl Chain {
    fn new(core: u16, first_segment: u64, file: &str) -> Chain {
        Chain {
            core,
            first_segment,
            segment: first_segment,
            file: file.to_owned(),
            first: None,
            starts_mid_segment: false,
            last: Lsn(0),
            last_crc: 0,
            durable: Lsn(0),
            incarnation: Incarnation(0),
            sealed: false,
            end: FIRST_OFFSET,
            unchained: Vec::new(),
            assembler: Assembler::default(),
        }
    }

    /// Whether the record continues the chain. Any record may start it, except that segment 1 must
    /// begin with record 1.
    fn try_append(&mut self, stored: &Stored<'_>) -> bool {
        let header = &stored.header;
        let follows = header.lsn.0 == self.last.0 + 1
            && header.previous_crc == self.last_crc
            && header.incarnation >= self.incarnation;
        let begins = self.first.is_none() && self.first_segment != 1;
        if !begins && !follows {
            self.unchained.push((header.lsn, header.durable, header.previous_crc));
            return false;
        }
        if self.first.is_none() {
            self.first = Some(header.lsn);
            self.starts_mid_segment =
                begins && (self.segment, stored.offset) != (self.first_segment, FIRST_OFFSET);
        }
        self.durable = self.durable.max(header.durable);
        self.last = header.lsn;
        self.last_crc = stored.crc;
        self.incarnation = header.incarnation;
        self.sealed = header.kind == RecordKind::Seal;
        self.end = stored.offset + (HEADER_BYTES + stored.payload.len()) as u64;
        true
    }

    /// Where the next record begins. The records of one write are adjacent, and zeros follow them
    /// up to the next block.
    fn next_offset(&self) -> u64 {
        let block_end = self.end.next_multiple_of(BLOCK_BYTES as u64);
        let mut rest = vec![0; (block_end - self.end) as usize];
        let read = File::open(&self.file).and_then(|file| file.read_exact_at(&mut rest, self.end));
        if read.is_ok() && rest.iter().any(|byte| *byte != 0) { self.end } else { block_end }
    }

    /// The record before the first one, if it must be there and is not.
    fn missing(&self) -> Option<Lsn> {
        let before = Lsn(self.first?.0.checked_sub(1)?);
        (self.starts_mid_segment && self.durable >= before).then_some(before)
    }

    /// What the records outside the chain imply about its end, as in recovery.
    fn records_past_end(&self) -> RecordsPastEnd {
        let mut past_end = RecordsPastEnd::default();
        for (lsn, durable, previous_crc) in
            self.unchained.iter().filter(|(lsn, ..)| *lsn > self.last)
        {
            past_end.records += 1;
            past_end.durable = past_end.durable.max(*durable);
            past_end.contradicts |=
                lsn.0 == self.last.0 + 1 && *durable == self.last && *previous_crc != self.last_crc;
        }
        past_end
    }
}

struct Printer<'o> {
    out: &'o mut dyn Write,
    shown_bytes_max: usize,
    chain: Option<Chain>,
    is_intact: bool,
    /// The directory's release records have let all earlier segments go.
    first_needed: u64,
}

impl Printer<'_> {
    /// Segments before a gap are leftovers if a release covers the gap.
    fn print_gaps(&mut self, directory: &Path, numbers: &[u64]) -> Result<()> {
        for pair in numbers.windows(2) {
            let (first, last) = (self.first_needed.max(pair[0] + 1), pair[1] - 1);
            if first <= last {
                self.finish_chain()?;
                self.is_intact = false;
                writeln!(
                    self.out,
                    "{}: MISSING: segments {first} to {last}, which no readable record releases",
                    directory.display()
                )?;
            }
        }
        Ok(())
    }

    fn print_segment(&mut self, file: SegmentFile, keyring: &Keyring) -> Result<()> {
        let shown = file.path.display().to_string();
        let (number, size) = (file.number, file.size_bytes);
        let mut source = SegmentFiles::of(vec![file]);
        let mut block = vec![0; size.min(BLOCK_BYTES as u64) as usize];
        source.read(number, 0, &mut block).map_err(anyhow::Error::msg)?;
        let header = match SegmentHeader::decode(&block) {
            Ok(header) => header,
            Err(error) => {
                self.is_intact = false;
                let what = match error {
                    HeaderError::Blank => "its header is blank".to_owned(),
                    HeaderError::Damaged => "its header is corrupt".to_owned(),
                    HeaderError::UnknownVersion(version) => {
                        format!("format version {version} needs another binary")
                    }
                };
                writeln!(self.out, "{shown}: {what}")?;
                return Ok(());
            }
        };
        let identity = header.identity;
        let core = identity.core;
        let continues_chain = self
            .chain
            .as_ref()
            .is_some_and(|chain| chain.core == core && chain.segment + 1 == header.number);
        if !continues_chain {
            self.finish_chain()?;
        }
        writeln!(
            self.out,
            "{shown}: segment {} of core {core}, node {} of cluster {:032x}, {} bytes",
            header.number, header.identity.node, header.identity.cluster, header.size_bytes
        )?;
        let chain = self.chain.take();
        let mut chain = chain.unwrap_or_else(|| Chain::new(core, header.number, &shown));
        chain.segment = header.number;
        let (mut written, mut decryptor) = (Ok(()), Decryptor::new(identity, keyring));
        let walked =
            walk_segment(&mut source, &identity, (number, size), FIRST_OFFSET, &mut |stored| {
                if written.is_ok() {
                    let payload = decryptor.payload(&stored.header, stored.payload);
                    written = self.print_record(&mut chain, &stored, payload, &shown);
                }
            });
        self.chain = Some(chain);
        written?;
        walked.with_context(|| shown)
    }

    fn print_record(
        &mut self,
        chain: &mut Chain,
        stored: &Stored<'_>,
        payload: Result<&[u8], CipherError>,
        file: &str,
    ) -> Result<()> {
        let header = &stored.header;
        let part = match (header.fragment.first, header.fragment.last) {
            (true, true) => "",
            (true, false) => ", first part",
            (false, false) => ", a middle part",
            (false, true) => ", last part",
        };
        let is_chained = chain.try_append(stored);
        write!(
            self.out,
            "{:>12}  lsn {} incarnation {} durable {} ",
            stored.offset, header.lsn.0, header.incarnation.0, header.durable.0
        )?;
        match header.kind {
            RecordKind::Seal => write!(self.out, "seal")?,
            RecordKind::Release => write!(self.out, "earlier segments released")?,
            RecordKind::Entry => write!(
                self.out,
                "entry shard {} term {} index {} decided {}: {} bytes{part}",
                header.shard.0, header.term.0, header.index.0, header.decided.0, header.payload_len
            )?,
            kind @ (RecordKind::Void
            | RecordKind::Change
            | RecordKind::Members
            | RecordKind::Base
            | RecordKind::Marker) => {
                let kind = match kind {
                    RecordKind::Void => "void",
                    RecordKind::Change => "change",
                    RecordKind::Members => "members",
                    RecordKind::Marker => "marker",
                    _ => "base",
                };
                let shard = header.shard.0;
                let term = header.term.0;
                let index = header.index.0;
                write!(self.out, "{kind} shard {shard} term {term} index {index}")?;
            }
            RecordKind::Vote => {
                write!(self.out, "vote shard {} term {}", header.shard.0, header.term.0)?;
            }
        }
        writeln!(self.out, "{}", if is_chained { "" } else { " (not in the chain)" })?;
        if !is_chained {
            return Ok(());
        }
        chain.file = file.to_owned();
        self.print_content(chain, header, payload)
    }

    fn print_content(
        &mut self,
        chain: &mut Chain,
        header: &RecordHeader,
        payload: Result<&[u8], CipherError>,
    ) -> Result<()> {
        let payload = match payload {
            Ok(payload) => payload,
            Err(CipherError::NoKeys(_)) => {
                return Ok(writeln!(self.out, "{:14}(encrypted: give --encryption-key)", "")?);
            }
            Err(error) => {
                self.is_intact = false;
                return Ok(writeln!(self.out, "{:14}CORRUPT: {error}", "")?);
            }
        };
        if header.kind == RecordKind::Release
            && let Some((first, _)) = decode_release(payload)
        {
            self.first_needed = self.first_needed.max(first);
        }
        let mut lines = Vec::new();
        let assembled = chain.assembler.take(header, payload, &mut |entry| {
            lines = describe_content(&entry.content, self.shown_bytes_max);
            Ok(())
        });
        if let Err(message) = assembled {
            // A chain that begins in the middle of a payload has no first part.
            lines.push(format!("({message})"));
        }
        lines.iter().try_for_each(|line| writeln!(self.out, "{:14}{line}", ""))?;
        Ok(())
    }

    /// Prints how the chain began and ended.
    fn finish_chain(&mut self) -> Result<()> {
        let Some(chain) = self.chain.take() else { return Ok(()) };
        let last = chain.last.0;
        let end = chain.next_offset();
        let past_end = chain.records_past_end();
        match chain.first {
            None if past_end.records == 0 => return Ok(writeln!(self.out, "no records")?),
            None => write!(self.out, "no records of the chain; ")?,
            Some(first) => write!(self.out, "records {} to {last}; ", first.0)?,
        }
        if let Some(missing) = chain.missing() {
            write!(self.out, "segment {} offset {FIRST_OFFSET}: ", chain.first_segment)?;
            return self.print_corruption(missing, chain.durable.max(past_end.durable));
        }
        write!(self.out, "{} offset {end}: ", chain.file)?;
        match decide(Lsn(last + 1), past_end) {
            Verdict::CleanEnd if chain.sealed => writeln!(self.out, "sealed")?,
            Verdict::CleanEnd => writeln!(self.out, "the end, not sealed")?,
            Verdict::TornTail => writeln!(
                self.out,
                "the end, not sealed; the {} records beyond were never acknowledged",
                past_end.records
            )?,
            Verdict::Corrupt => {
                let damaged = Lsn(if past_end.durable.0 > last { last + 1 } else { last });
                self.print_corruption(damaged, past_end.durable)?;
            }
        }
        Ok(())
    }

    fn print_corruption(&mut self, lsn: Lsn, durable: Lsn) -> Result<()> {
        self.is_intact = false;
        let (lsn, durable) = (lsn.0, durable.0);
        writeln!(
            self.out,
            "CORRUPT: record {lsn} is damaged, but records up to {durable} had been acknowledged"
        )?;
        Ok(())
    }
}
