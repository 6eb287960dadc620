//! Formats numbers with three digits and a unit.

pub(crate) fn time(us: f64) -> String {
    match us {
        ..999.5 => format!("{} µs", digits(us)),
        ..999_500.0 => format!("{} ms", digits(us / 1e3)),
        _ => format!("{} s", digits(us / 1e6)),
    }
}

pub(crate) fn count(count: f64) -> String {
    match count {
        ..999.5 => digits(count),
        ..999_500.0 => format!("{}k", digits(count / 1e3)),
        _ => format!("{}M", digits(count / 1e6)),
    }
}

pub(crate) fn digits(value: f64) -> String {
    let text = match value {
        ..9.995 => format!("{value:.2}"),
        ..99.95 => format!("{value:.1}"),
        _ => return format!("{value:.0}"),
    };
    text.trim_end_matches('0').trim_end_matches('.').into()
}

/// As `2026-12-26 05:52 UTC`.
pub(crate) fn date(unix_s: u64) -> String {
    let days_of = |year: u64| match (year % 4, year % 100, year % 400) {
        (0, 1.., _) | (_, _, 0) => 366,
        _ => 365,
    };
    // The calendar repeats after 400 years.
    let (cycles, mut day) = (unix_s / 86_400 / 146_097, unix_s / 86_400 % 146_097);
    let (mut year, mut month) = (1970 + cycles * 400, 0);
    while day >= days_of(year) {
        day -= days_of(year);
        year += 1;
    }
    let months = [31, days_of(year) - 337, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    while day >= months[month] {
        day -= months[month];
        month += 1;
    }
    let (hour, minute) = (unix_s / 3600 % 24, unix_s / 60 % 60);
    format!("{year}-{:02}-{:02} {hour:02}:{minute:02} UTC", month + 1, day + 1)
}
