//! Statistics of the backup archive, for INFO.

use archive::archiver::Written;
use archive::catalogue::{Catalogue, End};

#[derive(Clone, Debug, Default)]
pub struct ArchiveStats {
    pub catalogue: Catalogue,
    pub written: Written,
    pub is_leader: bool,
    /// A promoted standby has fenced this archive against further writes.
    pub is_sealed: bool,
    /// A base backup is in progress.
    pub makes_base: bool,
    /// A rehearsal (test restore) is in progress.
    pub rehearses: bool,
    /// The end time and result of the last restore rehearsal.
    pub rehearsed: Option<(i64, Result<(), String>)>,
    /// The error of the last archiving step.
    pub error: Option<String>,
    /// That error says that the archive has writes which this node lacks.
    pub has_diverged: bool,
    pub errors: u64,
    /// Why the last cut (a restorable point across all shards) was skipped.
    pub obstacle: Option<&'static str>,
    /// The node that caused `obstacle`.
    pub obstacle_node: Option<u64>,
    /// The age of the newest restorable point above which the archive is reported as behind.
    pub lag_ms_max: u64,
}

impl ArchiveStats {
    pub fn gaps(&self) -> usize {
        self.catalogue.ranges.iter().filter(|range| range.end == End::Gap).count()
            + self.catalogue.damaged.len()
    }

    /// Times are seconds since 1970, or -1.
    pub fn info(&self, now_ms: i64) -> String {
        let ArchiveStats { catalogue, written, errors, .. } = self;
        let node = self.obstacle_node.map_or(String::new(), |node| format!(" (node {node})"));
        let error = self.error.clone().or(self.obstacle.map(|why| format!("{why}{node}")));
        let restorable = catalogue.restorable();
        let status = match () {
            () if error.is_some() => "failing",
            () if catalogue.is_whole() => "ok",
            () => "awaits_base",
        };
        let ranges =
            restorable.iter().map(|it| ((it.first.time_ms + 999) / 1000, it.last.time_ms / 1000));
        let listed: Vec<String> =
            ranges.clone().map(|(from, to)| format!("{}..{to}", from.min(to))).collect();
        let lag_s = restorable.last().map_or(-1, |it| (now_ms - it.last.time_ms).max(0) / 1000);
        // Use the absolute difference: a timestamp in the future would otherwise hide any lag.
        let is_behind =
            restorable.last().is_none_or(|it| now_ms.abs_diff(it.last.time_ms) > self.lag_ms_max);
        format!(
            "# Archive\r\narchive_enabled:1\r\narchive_status:{status}\r\narchive_role:{}\r\n\
             archive_restorable:{}\r\narchive_gaps:{}\r\narchive_lag_seconds:{lag_s}\r\n\
             archive_behind:{}\r\n\
             archive_bases:{}\r\narchive_last_base_time:{}\r\narchive_base_in_progress:{}\r\n\
             archive_log_objects:{}\r\narchive_entry_bytes:{}\r\narchive_stored_bytes:{}\r\n\
             archive_errors:{errors}\r\narchive_last_error:{}\r\n",
            if self.is_leader { "writer" } else { "watcher" },
            listed.join(" "),
            self.gaps(),
            u8::from(is_behind),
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
        let error = error.replace(char::is_control, " ");
        format!(
            "archive_rehearsal_in_progress:{}\r\narchive_rehearsal_status:{status}\r\n\
             archive_rehearsal_time:{time}\r\narchive_rehearsal_error:{error}\r\n",
            u8::from(self.rehearses)
        )
    }
}

#[cfg(test)]
mod tests {
    use archive::catalogue::{Base, Point, Range};

    use super::*;

    #[test]
    fn damaged_bases_are_not_restorable_and_an_old_cut_is_behind() {
        let point = |number| Point { number, time_ms: number as i64 * 1000, ..Point::default() };
        let base = |n: u64| Base { name: n.to_string(), first_object: 0, bytes: 0, from: point(n) };
        let mut figures = ArchiveStats { lag_ms_max: 5000, ..ArchiveStats::default() };
        figures.catalogue.bases = vec![base(10), base(20), base(30)];
        figures.catalogue.ranges.push(Range { first: point(10), last: point(40), end: End::Open });
        for (damaged, now_s, ranges, behind) in [
            ("", 45, "10..40", 0),
            ("", 46, "10..40", 1),
            ("", 34, "10..40", 1),
            ("10 20", 40, "30..40", 0),
            ("20", 40, "10..19 30..40", 0),
            ("30", 40, "10..29", 1),
            ("10 20 30", 40, "", 1),
        ] {
            figures.catalogue.damaged = damaged.split_whitespace().map(String::from).collect();
            let info = figures.info(now_s * 1000);
            assert!(info.contains(&format!("restorable:{ranges}\r")), "{damaged}: {info}");
            assert!(info.contains(&format!("behind:{behind}\r")), "{damaged}: {info}");
        }
    }
}
