//! Parses and formats times for operators.

use anyhow::{Context, Result};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

pub fn now_ms() -> i64 {
    Timestamp::now().as_millisecond()
}

pub fn parse(text: &str) -> Result<i64> {
    parse_in(text.trim(), &TimeZone::system()).map(Timestamp::as_millisecond)
}

pub(crate) fn utc(ms: i64) -> String {
    Timestamp::from_millisecond(ms).unwrap_or_default().strftime("%F %T%.3fZ").to_string()
}

/// In UTC and in the local zone.
pub fn both(ms: i64) -> String {
    let local =
        Timestamp::from_millisecond(ms).unwrap_or_default().to_zoned_datetime(TimeZone::system());
    format!("{} (local {})", utc(ms), local.strftime("%F %T%.3f%:z"))
}

fn parse_in(text: &str, zone: &TimeZone) -> Result<Timestamp> {
    if let Some(Ok(seconds)) = text.strip_prefix('@').map(str::parse) {
        return Ok(Timestamp::from_second(seconds)?);
    }
    // As in the change feed. With 13 digits it cannot be mistaken for seconds or a date.
    if let (13, Ok(ms)) = (text.len(), text.parse()) {
        return Ok(Timestamp::from_millisecond(ms)?);
    }
    let text = text.replace(" UTC", "Z").replace(" +", "+").replace(" -", "-");
    text.parse().or_else(|_| {
        let local: DateTime = text.parse().ok().context(
            "write 2027-01-02 03:04:05, with Z or +01:00 for a zone, or @SECONDS or milliseconds \
             since 1970",
        )?;
        let once = zone.to_ambiguous_timestamp(local).unambiguous().ok();
        once.context("this local time exists twice or never. Add its offset, such as +01:00")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_without_a_zone_are_local_and_must_exist_once() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let seconds = |text| parse_in(text, &zone).map(Timestamp::as_second).ok();
        for text in [
            "@1000000000",
            "1000000000123",
            "2001-09-09 01:46:40Z",
            "2001-09-09 01:46:40 UTC",
            "2001-09-09T03:46:40",
            "2001-09-08 20:46:40 -0500",
        ] {
            assert_eq!(seconds(text), Some(1_000_000_000), "{text}");
        }
        for text in ["2027-10-31 02:30", "2027-03-28 02:30", "2027-02-30", "noon", "1000000000"] {
            assert_eq!(seconds(text), None, "{text}");
        }
    }
}
