//! Numbers for people: three digits, and a unit.

pub fn time(us: f64) -> String {
    match us {
        ..999.5 => format!("{} µs", digits(us)),
        ..999_500.0 => format!("{} ms", digits(us / 1e3)),
        _ => format!("{} s", digits(us / 1e6)),
    }
}

pub fn count(count: f64) -> String {
    match count {
        ..999.5 => digits(count),
        ..999_500.0 => format!("{}k", digits(count / 1e3)),
        _ => format!("{}M", digits(count / 1e6)),
    }
}

pub fn digits(value: f64) -> String {
    let text = match value {
        ..9.995 => format!("{value:.2}"),
        ..99.95 => format!("{value:.1}"),
        _ => return format!("{value:.0}"),
    };
    text.trim_end_matches('0').trim_end_matches('.').into()
}
