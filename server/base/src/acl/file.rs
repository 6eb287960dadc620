//! Lines of the form `user NAME RULE…`, as the ACL file and the configuration have them.

use std::collections::BTreeMap;

use super::error::check_word;
use super::selector::ParseOptions;
use super::user::{User, words_of};
use crate::limits::ACL_USER_BYTES_MAX;

/// Parses users. An error names `source` and the line, and never contains a password.
pub fn parse(source: &str, text: &str, options: ParseOptions) -> Result<Vec<User>, String> {
    let text = text.replace("\r\n", "\n");
    let mut users = BTreeMap::new();
    for (number, line) in (1..).zip(text.split(['\n', '\r']).map(str::trim_ascii)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let user = parse_line(line, options).map_err(|why| {
            match line.chars().find(|it| it.is_whitespace() && !it.is_ascii()) {
                Some(space) => format!("{source}:{number}: {why}; {space:?} separates no words"),
                None => format!("{source}:{number}: {why}"),
            }
        })?;
        if let Some(first) = users.insert(user.name.clone(), user) {
            let name = first.name.escape_ascii();
            return Err(format!("{source}:{number}: Duplicate user '{name}' found"));
        }
    }
    Ok(users.into_values().collect())
}

fn parse_line(line: &str, options: ParseOptions) -> Result<User, String> {
    if line.len() > ACL_USER_BYTES_MAX {
        return Err(format!("a line may have {ACL_USER_BYTES_MAX} bytes"));
    }
    let mut words = words_of(line.as_bytes());
    let name = words.next().filter(|first| first.eq_ignore_ascii_case(b"user")).and(words.next());
    let name = name.filter(|name| check_word(name).is_ok());
    let name = name.ok_or("should start with user keyword followed by the username")?;
    User::new(name, options).with_rules(words, options).map_err(|error| {
        // The word may be a mistyped password, so only its position is shown.
        match words_of(line.as_bytes()).position(|word| *word == *error.rule) {
            Some(at) if error.why == super::error::SYNTAX => {
                format!("{} (word {})", error.without_secrets(), at + 1)
            }
            _ => error.without_secrets(),
        }
    })
}
