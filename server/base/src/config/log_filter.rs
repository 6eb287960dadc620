//! The filter of the log: the variable `QUORING_LOG`.

use super::flags::ConfigError;

/// The levels, from nothing to everything.
const LEVELS: &[&str] = &["off", "error", "warn", "info", "debug", "trace"];
const DEFAULT: &str = "info";

/// Validates a filter: a level, or levels per module. The library would take any other word for a
/// module name, and silence all other modules.
pub fn log_filter(value: Option<&str>) -> Result<&str, ConfigError> {
    let value = value.map_or("", str::trim);
    if value.is_empty() {
        return Ok(DEFAULT);
    }
    let level_of = |part: &str| part.rsplit('=').next().unwrap_or(part).trim().to_lowercase();
    match value.split(',').find(|part| !LEVELS.contains(&level_of(part).as_str())) {
        None => Ok(value),
        Some(wrong) => Err(ConfigError(format!(
            "QUORING_LOG has '{}', which is not a level: use one of {}, or PART=LEVEL with \
             commas between",
            wrong.trim(),
            LEVELS.join(", ")
        ))),
    }
}

/// Translates a filter to the targets of log events. A filter names the modules of all crates
/// below `server`, and an event names the crate that defines the module.
pub fn log_targets(filter: &str) -> String {
    const CRATES: [&str; 4] = ["server::", "server_base::", "server_core::", "server_"];
    let translate = |directive: &str| match directive.strip_prefix("server::") {
        Some(module) => CRATES.map(|prefix| format!("{prefix}{module}")).join(","),
        None => directive.to_owned(),
    };
    let filter = filter.replace(' ', "");
    Vec::from_iter(filter.split(',').map(translate)).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_path_of_a_module_selects_its_events() {
        let targets = log_targets("warn, server::config = debug");
        let selects =
            |it: &str| it.strip_suffix("=debug").is_some_and(|it| module_path!().starts_with(it));
        assert!(targets.starts_with("warn,") && targets.split(',').any(selects), "{targets}");
    }

    #[test]
    fn unknown_level_is_rejected() {
        assert_eq!(log_filter(None), Ok("info"));
        assert_eq!(log_filter(Some(" ")), Ok("info"));
        for taken in ["debug", "TRACE", "off", "warn,server::links=debug", "server = info"] {
            assert_eq!(log_filter(Some(taken)), Ok(taken));
        }
        for wrong in ["verbose", "info,server", "server=loud", "info,", "1"] {
            let error = log_filter(Some(wrong)).unwrap_err().0;
            assert!(error.contains("error, warn, info, debug, trace"), "{error}");
        }
    }
}
