//! The figures of the archive in INFO.

use archive::archiver::Written;
use archive::catalogue::{Catalogue, End};

#[derive(Clone, Debug, Default)]
pub struct ArchiveFigures {
    pub catalogue: Catalogue,
    pub written: Written,
    pub is_leader: bool,
    pub makes_base: bool,
    pub rehearses: bool,
    /// The end of the last rehearsal.
    pub rehearsed: Option<(i64, Result<(), String>)>,
    /// Of the last step.
    pub error: Option<String>,
    pub errors: u64,
    /// The reason why the last cut was left out.
    pub obstacle: Option<&'static str>,
}

impl ArchiveFigures {
    pub fn gaps(&self) -> usize {
        self.catalogue.ranges.iter().filter(|range| range.end == End::Gap).count()
    }

    /// Times are seconds since 1970, or -1.
    pub fn info(&self, now_ms: i64) -> String {
        let ArchiveFigures { catalogue, written, errors, .. } = self;
        let error = self.error.as_deref().or(self.obstacle);
        let status = match () {
            () if error.is_some() => "failing",
            () if catalogue.is_whole() => "ok",
            () => "awaits_base",
        };
        let ranges = catalogue
            .ranges
            .iter()
            .map(|it| ((it.first.time_ms + 999) / 1000, it.last.time_ms / 1000));
        let listed: Vec<String> =
            ranges.clone().map(|(from, to)| format!("{}..{to}", from.min(to))).collect();
        let lag_s =
            catalogue.ranges.last().map_or(-1, |it| (now_ms - it.last.time_ms).max(0) / 1000);
        format!(
            "# Archive\r\narchive_enabled:1\r\narchive_status:{status}\r\narchive_role:{}\r\n\
             archive_restorable:{}\r\narchive_gaps:{}\r\narchive_lag_seconds:{lag_s}\r\n\
             archive_bases:{}\r\narchive_last_base_time:{}\r\narchive_base_in_progress:{}\r\n\
             archive_log_objects:{}\r\narchive_entry_bytes:{}\r\narchive_stored_bytes:{}\r\n\
             archive_errors:{errors}\r\narchive_last_error:{}\r\n",
            if self.is_leader { "writer" } else { "watcher" },
            listed.join(" "),
            self.gaps(),
            catalogue.bases.len(),
            catalogue.bases.last().map_or(-1, |base| base.from.time_ms / 1000),
            u8::from(self.makes_base),
            written.objects,
            written.entry_bytes,
            written.stored_bytes,
            error.unwrap_or_default().replace(char::is_control, " "),
        ) + &self.info_rehearsal()
    }

    fn info_rehearsal(&self) -> String {
        let (status, time, error) = match &self.rehearsed {
            None => ("none", -1, ""),
            Some((time, Ok(()))) => ("ok", *time, ""),
            Some((time, Err(error))) => ("failed", *time, error.as_str()),
        };
        format!(
            "archive_rehearsal_in_progress:{}\r\narchive_rehearsal_status:{status}\r\n\
             archive_rehearsal_time:{time}\r\narchive_rehearsal_error:{error}\r\n",
            u8::from(self.rehearses)
        )
    }
}
