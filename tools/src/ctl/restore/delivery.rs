//! Sends restored keys to a running server, which holds a marker until all have arrived.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::os::fd::AsRawFd;

use anyhow::{Result, anyhow};
use engine::checkpoint::Contents;
use engine::checkpoint::record::Head;
use engine::keyspace::Entry;
use engine::rdb::Format;
use engine::rdb::writer::FileWriter;
use engine::system::Records;
use rustix::fs::{MemfdFlags, memfd_create};

use crate::ctl::archive::time;
use crate::ctl::import::{self, Existing};
use crate::ctl::unfinished::{self, is_internal_key};

pub(in crate::ctl) struct Delivery<'a> {
    pub marker: unfinished::RestoreMarker<'a>,
    /// The number of the restore point.
    pub cut: u64,
    pub existing: Existing,
    /// The archive is encrypted, so no key may reach a disk.
    pub is_encrypted: bool,
}

impl Delivery<'_> {
    /// Sends the keys through an unnamed RDB file.
    pub fn send<'e>(
        &self,
        keys: impl Iterator<Item = (u16, &'e Entry)>,
        libraries: Option<&Records>,
        out: &mut impl Write,
    ) -> Result<bool> {
        let mut file = BufWriter::new(match self.is_encrypted {
            true => File::from(memfd_create("restored keys", MemfdFlags::CLOEXEC)?),
            false => tempfile::tempfile()?,
        });
        let now_ms = time::now_ms();
        let mut writer = FileWriter::new(Format::Redis88, now_ms, Contents::default());
        libraries.into_iter().for_each(|records| writer.add_libraries(records));
        for (db, entry) in keys {
            let (key, expires_at_ms) = (entry.key(), entry.expires_at_ms());
            // Skip expired keys: restoring one would only delete a live key of the same name at the
            // server.
            if !is_internal_key(key) && expires_at_ms.is_none_or(|at_ms| at_ms > now_ms) {
                writer.add(Head { db, expires_at_ms, key }, entry.value());
                file.write_all(&writer.take())?;
            }
        }
        file.write_all(&writer.finish())?;
        file.flush()?;
        let path = format!("/proc/self/fd/{}", file.get_ref().as_raw_fd());
        let progress_dir = tempfile::tempdir()?;
        // Large values are normally built under a staging key and then renamed. A user who may not
        // write this tool's keys overwrites in place instead.
        let is_marked = self.marker.begin(self.cut)?;
        let existing = Some(self.existing).filter(|it| is_marked || *it == Existing::Keep);
        let options =
            import::Options::replacing(path.into(), progress_dir.path().join("progress"), existing);
        let is_sent = import::import(&options, self.marker.server, out).map_err(|error| {
            anyhow!(
                format!("{error:#}").replace(import::RESUME_HINT, "repeat the command to finish")
            )
        })?;
        libraries.into_iter().try_for_each(|records| {
            crate::ctl::indexes::restore(records, self.marker.server, out)
        })?;
        self.marker.finish().map(|()| is_sent)
    }
}

/// For a dry run.
pub fn list_keys<'e>(
    mut keys: impl Iterator<Item = (u16, &'e Entry)>,
    out: &mut impl Write,
) -> Result<bool> {
    keys.try_for_each(|(db, entry)| writeln!(out, "db{db} \"{}\"", entry.key().escape_ascii()))?;
    Ok(true)
}
