//! Accepts `redis-server` command lines, as found in Compose and unit files. Flags about Redis's
//! own files are ignored, as in a `redis.conf`.

use std::ffi::{OsStr, OsString};

use super::disabled_commands::{RENAME_COMMAND, disabled_by};
use super::{modules, redis_conf};

/// How many words a flag takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Words {
    One,
    Some,
}

/// Separates supported arguments from ignored flags. `flag_arity` recognizes supported flags.
pub(super) fn split(
    arguments: impl IntoIterator<Item = OsString>,
    flag_arity: impl Fn(&str) -> Option<Words>,
) -> Result<(Vec<OsString>, Vec<String>), String> {
    let (mut supported, mut ignored) = (Vec::new(), Vec::new());
    let mut arguments = arguments.into_iter().flat_map(split_flag_and_value).peekable();
    supported.extend(arguments.next_if(|program| !program.as_encoded_bytes().starts_with(b"-")));
    // As `redis-server FILE` and `redis-server -v`.
    if let Some(file) = arguments.next_if(|first| !first.as_encoded_bytes().starts_with(b"-")) {
        supported.extend(["--config".into(), file]);
    } else if arguments.next_if(|first| first == "-v").is_some() {
        supported.push("--version".into());
    }
    while let Some(argument) = arguments.next() {
        let name = argument.to_str().and_then(|text| text.strip_prefix("--"));
        let Some(name) = name.filter(|name| !name.is_empty() && !name.contains('=')) else {
            supported.push(argument);
            continue;
        };
        // A value, such as a password or an address, may begin with one dash.
        let is_value = |next: &OsString| !next.to_string_lossy().starts_with("--");
        let name = name.to_lowercase();
        let arity = flag_arity(&name);
        let values_max = if arity == Some(Words::One) { 1 } else { usize::MAX };
        let values = std::iter::from_fn(|| arguments.next_if(is_value)).take(values_max);
        let values: Vec<_> = values.collect();
        if arity.is_some() {
            let mut flag = OsString::from(format!("--{name}"));
            if !values.is_empty() {
                flag.push("=");
                flag.push(values.join(OsStr::new(" ")));
            }
            supported.push(flag);
            continue;
        }
        let text: Vec<_> = values.iter().map(|value| value.to_string_lossy()).collect();
        if name == RENAME_COMMAND {
            // In a Compose file, both values may stand in one argument, and keep their quotes.
            let words =
                text.iter().flat_map(|it| it.split(' ')).map(|it| it.trim_matches(['"', '\'']));
            let command = disabled_by(&Vec::from_iter(words));
            let command = command.map_err(|why| format!("--{name}: {why}"))?;
            supported.push(format!("--{name}={command}").into());
            continue;
        }
        if name == modules::LOAD {
            let words = Vec::from_iter(text.iter().flat_map(|it| it.split(' ')));
            let settings =
                modules::settings_in(&words).map_err(|why| format!("--{name}: {why}"))?;
            supported
                .extend(settings.iter().map(|(name, value)| format!("--{name}={value}").into()));
        }
        match redis_conf::take(&name, &text.join(" "), &|name| flag_arity(name).is_some()) {
            Ok(Some("")) => {}
            Ok(Some(advice)) => ignored.push(format!("--{name} ({advice})")),
            Err(why) if redis_conf::is_known(&name) => return Err(format!("--{name}: {why}")),
            // Leave it to clap to report the error.
            Ok(None) | Err(_) => supported.extend([argument].into_iter().chain(values)),
        }
    }
    Ok((supported, ignored))
}

/// Compose files have a flag and its value as one argument, with a space between them.
fn split_flag_and_value(argument: OsString) -> Vec<OsString> {
    let text = argument.to_str().filter(|text| text.starts_with("--"));
    let parts = text.and_then(|text| text.split_once(' ')).filter(|(name, _)| !name.contains('='));
    match parts {
        Some((name, value)) => vec![name.into(), value.trim().into()],
        None => vec![argument],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split_text(text: &str) -> Result<(String, Vec<String>), String> {
        let flag_arity = |name: &str| match name {
            "dir" | "cluster-token" | "appendfsync" | "requirepass" => Some(Words::One),
            "bind" => Some(Words::Some),
            _ => None,
        };
        let (supported, ignored) = split(text.split(' ').map(OsString::from), flag_arity)?;
        let supported: Vec<_> =
            supported.iter().map(|argument| argument.to_string_lossy()).collect();
        Ok((supported.join(" "), ignored))
    }

    #[test]
    fn values_may_begin_with_a_dash_or_stand_in_the_same_argument() {
        let given = "quoring --requirepass -abc --bind 127.0.0.1 -::1 --dir d --help";
        let (supported, _) = split_text(given).unwrap();
        assert_eq!(supported, "quoring --requirepass=-abc --bind=127.0.0.1 -::1 --dir=d --help");
        assert_eq!(split_flag_and_value("--dir my data".into()), ["--dir", "my data"]);
        assert_eq!(split_flag_and_value("--dir=my data".into()), ["--dir=my data"]);
    }

    #[test]
    fn redis_flags_are_ignored_or_rejected() {
        let given = "quoring --dir d --appendonly no --save 900 1 --hz 10 \
                     --cluster-token t --appendfsync always --logfile log --slowlog-maxlen 7";
        let (supported, ignored) = split_text(given).unwrap();
        assert_eq!(
            supported,
            "quoring --dir=d --cluster-token=t --appendfsync=always --slowlog-maxlen 7"
        );
        let names: Vec<_> = ignored.iter().filter_map(|told| told.split(' ').next()).collect();
        assert_eq!(names, ["--appendonly", "--save", "--logfile"]);
        for (wrong, why) in [
            ("quoring --replicaof 10.0.0.1 6379", "--replicaof: replicating from Redis"),
            ("quoring --loadmodule graph.so", "--loadmodule: modules cannot be loaded"),
        ] {
            let refused = split_text(wrong).unwrap_err();
            assert!(refused.starts_with(why), "{refused}");
        }
    }

    #[test]
    fn first_argument_is_the_configuration_file() {
        let arguments = ["quoring", "redis.conf", "--appenddirname", "a"].map(OsString::from);
        let (supported, ignored) = split(arguments, |_| None).unwrap();
        assert_eq!(supported, ["quoring", "--config", "redis.conf"]);
        assert_eq!(ignored, ["--appenddirname (the log takes the place of the AOF)"]);
    }
}
