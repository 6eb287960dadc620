//! Parses and formats times for operators.

use anyhow::{Context, Result, anyhow};
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};

/// A time that may be relative, such as `5 minutes ago`.
#[derive(Clone)]
pub(crate) struct Moment {
    pub at_ms: i64,
    /// A text that stays the same when the command is repeated.
    pub name: String,
}

impl Moment {
    pub(crate) fn parse(text: &str) -> Result<Moment> {
        let name = text.trim().to_lowercase();
        if !name.ends_with("ago") {
            let at_ms = parse(text).map_err(|why| anyhow!("{why}. Or write '5 minutes ago'"))?;
            return Ok(Moment { at_ms, name: utc(at_ms) });
        }
        let at = parse_relative(&name, Timestamp::now(), TimeZone::system())?;
        Ok(Moment { at_ms: at.as_millisecond(), name })
    }
}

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

/// Days and longer units follow the local calendar.
fn parse_relative(text: &str, now: Timestamp, zone: TimeZone) -> Result<Timestamp> {
    let span: Span = text.parse().ok().context("write '5 minutes ago' or '1h 30m ago'")?;
    Ok(now.to_zoned_datetime(zone).checked_add(span)?.timestamp())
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
    fn relative_times_count_back_from_now() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now: Timestamp = "2027-03-28 12:00:00Z".parse().unwrap();
        let age_s = |text| {
            parse_relative(text, now, zone.clone()).ok().map(|at| now.as_second() - at.as_second())
        };
        assert_eq!(age_s("5 minutes ago"), Some(300));
        assert_eq!(age_s("1h 30m ago"), Some(5400));
        assert_eq!(age_s("1 day ago"), Some(23 * 3600), "summer time began that night");
        for text in ["ago", "5 ago", "long ago", "-5 minutes ago", "19000 years ago"] {
            assert_eq!(age_s(text), None, "{text}");
        }
    }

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
