//! CONFIG REWRITE: writes the current values to the configuration file. Existing lines keep their
//! order and comments, and new settings are appended.

use std::collections::BTreeMap;
use std::ops::Range;

use toml::Spanned;

use super::Config;
use super::redis_conf::is_redis_conf;
use super::settings::{self, Setting};
use crate::machine::toml_fault::toml_fault;

/// The new text of the file, or why its present one cannot be understood.
pub fn rewrite(text: &str, config: &Config) -> Result<String, String> {
    if is_redis_conf(text) {
        return Err(
            "a redis.conf is read here, and not written: change it by hand, or start with \
                    a file that has `name = value`"
                .into(),
        );
    }
    let file_values: BTreeMap<String, Spanned<toml::Value>> =
        toml::from_str(text).map_err(|error| toml_fault(text, &error))?;
    if config.overrides.is_password_outdated && file_values.contains_key(settings::PASSWORD) {
        return Err("the file has a replaced requirepass, and this node knows only the hash of \
                    the present one. Send CONFIG SET requirepass again first"
            .into());
    }
    let default = Config::default();
    let defaults: BTreeMap<&str, Vec<u8>> = settings::all(&default).collect();
    let file_has_alias = |name: &str| {
        let is_alias_of_name = |other: &&Setting| other.second_name_of == Some(name);
        let mut aliases =
            settings::rows().filter(is_alias_of_name).filter(|other| other.counts_at_start());
        aliases.any(|other| file_values.contains_key(other.name))
    };
    let is_number = |name: &str| defaults.get(name).is_some_and(|value| number(value).is_some());
    let mut replaced: Vec<(Range<usize>, String)> = Vec::new();
    let mut added = String::new();
    let changeable = |name: &str| settings::find(name).is_some_and(|it| config.rewrites(it));
    for (name, value) in settings::all(config).filter(|(name, _)| changeable(name)) {
        match file_values.get(name) {
            Some(file_value) if bytes_of(file_value.get_ref()).as_ref() == Some(&value) => {}
            Some(file_value) => {
                replaced.push((file_value.span(), literal(&value, is_number(name))))
            }
            None if defaults.get(name) == Some(&value) || is_alias(name) => {}
            None if file_has_alias(name) => {}
            None if config
                .of_environment
                .iter()
                .any(|pair| *pair == (name.into(), value.clone())) => {}
            None => added += &format!("{name} = {}\n", literal(&value, is_number(name))),
        }
    }
    replaced.sort_by_key(|(range, _)| std::cmp::Reverse(range.start));
    let mut text = text.to_owned();
    for (range, value) in replaced {
        text.replace_range(range, &value);
    }
    if !added.is_empty() && !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    text += &added;
    let checked: Result<toml::Table, _> = toml::from_str(&text);
    checked.map(|_| text).map_err(|e| format!("the new text would be malformed: {}", e.message()))
}

/// Aliases are updated in place, but never added.
fn is_alias(name: &str) -> bool {
    settings::find(name).is_some_and(|setting| setting.second_name_of.is_some())
}

/// Converts a TOML value to bytes. An array lists byte values.
pub fn bytes_of(value: &toml::Value) -> Option<Vec<u8>> {
    match value {
        toml::Value::String(text) => Some(text.clone().into_bytes()),
        toml::Value::Integer(number) => Some(number.to_string().into_bytes()),
        toml::Value::Boolean(value) => Some(if *value { "yes" } else { "no" }.into()),
        toml::Value::Array(bytes) => {
            bytes.iter().map(|byte| u8::try_from(byte.as_integer()?).ok()).collect()
        }
        _ => None,
    }
}

/// Formats a TOML value. A string of digits, such as a password, stays a string.
fn literal(value: &[u8], is_number: bool) -> String {
    match (number(value), std::str::from_utf8(value)) {
        (Some(number), _) if is_number => number.to_string(),
        (_, Ok(text)) => toml::Value::String(text.to_owned()).to_string(),
        (_, Err(_)) => format!("{value:?}"),
    }
}

/// Parses an integer in canonical form only.
fn number(value: &[u8]) -> Option<i64> {
    let number: i64 = std::str::from_utf8(value).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == value).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_from_environment_or_alias_are_not_added() {
        let mut config = Config::default();
        config.set("requirepass", "secret").unwrap();
        config.set("hash-max-listpack-value", "7").unwrap();
        config.of_environment = vec![("requirepass".into(), b"secret".into())];
        let rewritten = |config: &Config| rewrite("hash-max-ziplist-value = 9\n", config).unwrap();
        assert_eq!(rewritten(&config), "hash-max-ziplist-value = 7\n");
        config.set("requirepass", "another").unwrap();
        assert!(rewritten(&config).contains("another"));
    }

    #[test]
    fn a_file_keeps_its_comments_and_gets_what_changed() {
        let mut config = Config::default();
        config.set("timeout", "30").unwrap();
        config.set("requirepass", "a \"b\" # c").unwrap();
        config.set("hash-max-listpack-entries", "64").unwrap();
        config.set("appendfsync", "everysec").unwrap();
        let before = "# mine\nport = 7000 # fixed\ntimeout = 5 # short\n\nlatency-tracking = false";
        let after = rewrite(before, &config).unwrap();
        assert_eq!(
            after,
            "# mine\nport = 7000 # fixed\ntimeout = 30 # short\n\nlatency-tracking = false\n\
             requirepass = 'a \"b\" # c'\ndurability = \"interval\"\n\
             hash-max-listpack-entries = 64\n"
        );
        assert_eq!(rewrite(&after, &config).unwrap(), after);
        assert_eq!(rewrite("", &Config::default()).unwrap(), "");
        assert!(rewrite("port = ", &config).is_err());
    }
}
