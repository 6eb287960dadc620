//! The figures of tiering, for `status` and the console.

use super::{Info, bytes};

/// Labels and texts. `None` for a node without tiering and without value files.
pub(crate) fn describe(info: &Info) -> Option<[(&'static str, String); 5]> {
    let number = |name: &str| info.number(&format!("tiered_{name}")).unwrap_or(0);
    let [hits, misses, reads, read_us] =
        ["ram_hits", "ram_misses", "reads", "read_usec"].map(|name| number(name) as f64);
    let [cold, files, garbage] =
        ["entries_bytes", "file_bytes", "garbage_bytes"].map(|name| bytes(number(name)));
    let hit_rate = match hits + misses {
        0.0 => "not measured yet".into(),
        uses => format!("{:.1} % from memory", 100.0 * hits / uses),
    };
    let latency = match reads {
        0.0 => "none".into(),
        _ => format!("{reads}, mean {:.2} ms", read_us / reads / 1e3),
    };
    let mode = if info.has_tiering() { "" } else { "; tiering is off" };
    (info.has_tiering() || number("files") > 0).then_some([
        ("hot data", bytes(info.number("used_memory_dataset").ok()?)),
        ("cold data", format!("{cold} in {} values{mode}", number("entries"))),
        ("hit rate", hit_rate),
        ("cold reads", latency),
        ("value files", format!("{files}, with {garbage} of garbage")),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_appear_with_tiering_or_value_files() {
        let check = |fields: &str| {
            describe(&Info::parse(&format!("used_memory_dataset:1 {fields}").replace(' ', "\n")))
        };
        assert_eq!(check("tiering_enabled:0 tiered_files:0"), None);
        assert_eq!(check("tiered_files:1").unwrap()[2].1, "not measured yet");
        let fields = "tiering_enabled:1 tiered_ram_hits:6 tiered_ram_misses:2 tiered_reads:2 \
                      tiered_read_usec:500";
        let texts = check(fields).unwrap().map(|(_, text)| text);
        assert_eq!(texts[2..4], ["75.0 % from memory", "2, mean 0.25 ms"]);
    }
}
