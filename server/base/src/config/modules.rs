//! The settings of the modules of Redis and Valkey that are built in here. Few have a row of their
//! own. One with a [fixed value](super::fixed) is refused if another value would change results.
//! All others tune threads, memory or limits that do not exist here, and are ignored.

use super::{fixed, settings};

pub(super) const LOAD: &str = "loadmodule";

/// Each module's file, and the prefixes of its settings in Redis or Valkey.
const MODULES: [(&str, &[&str]); 7] = [
    ("redisearch", &["search-"]),
    ("rejson", &["json-"]),
    ("redisbloom", &["bf-", "cf-"]),
    ("redistimeseries", &["ts-"]),
    ("search", &["search."]),
    ("json", &["json."]),
    ("valkey_bloom", &["bf."]),
];

/// Fixed settings on which no stored value and no complete result depends.
const HARMLESS: [&str; 4] =
    ["search-on-timeout", "ts-chunk-size-bytes", "ts-encoding", "ts-num-threads"];

pub(super) fn is_built_in(path: &str) -> bool {
    prefixes_of(path).is_some()
}

/// Whether a fixed setting is a module's, and may not be ignored.
pub(super) fn changes_results(name: &str) -> bool {
    advice(name).is_some() && !HARMLESS.contains(&name)
}

/// The note for an ignored setting, if it is a module's.
pub(super) fn advice(name: &str) -> Option<&'static str> {
    let mut prefixes = MODULES.iter().flat_map(|(_, prefixes)| *prefixes);
    prefixes.any(|prefix| name.starts_with(prefix)).then_some("the built-in module needs none")
}

/// The settings with a row that the path and the arguments of a `loadmodule` give. Fails if another
/// argument would change results.
pub(super) fn settings_in<'a>(words: &[&'a str]) -> Result<Vec<(&'static str, &'a str)>, String> {
    let Some(prefixes) = words.first().and_then(|path| prefixes_of(path)) else {
        return Ok(Vec::new());
    };
    // MAXSEARCHRESULTS, DEFAULT_DIALECT and CF_MAX_EXPANSIONS differ from their settings only in
    // case, punctuation and prefix.
    let letters = |text: &str| text.to_lowercase().replace(['-', '_', '.'], "");
    let mut found = Vec::new();
    for &[argument, value] in words[1..].array_windows() {
        let is_named = |name: &&str| {
            let short = prefixes.iter().find_map(|prefix| name.strip_prefix(prefix));
            short.is_some_and(|short| [short, name].map(letters).contains(&letters(argument)))
        };
        found.extend(settings::rows().map(|row| row.name).find(is_named).map(|name| (name, value)));
        let mut strict = fixed::FIXED.iter().map(|it| it.name).filter(|name| changes_results(name));
        if let Some(name) = strict.find(is_named) {
            fixed::take(name, value).map_err(|why| format!("{name}: {why}"))?;
        }
    }
    Ok(found)
}

fn prefixes_of(path: &str) -> Option<&'static [&'static str]> {
    let file = path.rsplit('/').next()?.trim_start_matches("lib").strip_suffix(".so")?;
    MODULES.iter().find(|(name, _)| *name == file).map(|(_, prefixes)| *prefixes)
}
