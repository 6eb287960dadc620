//! Reads a `redis.conf` or `valkey.conf`. Supported settings are applied. Others are logged and
//! ignored, or rejected if ignoring them would weaken access control or put data in an unexpected
//! place.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use super::access::{USER, join_rules};
use super::disabled_commands::{RENAME_COMMAND, disabled_by};
use super::nearest::{is_misspelling, nearest};
use super::{fixed, modules, settings};

/// Name prefixes of ignored settings, such as those of Redis's persistence and replication.
const IGNORED_PREFIXES: &[(&str, &str)] = &[
    ("aof", "the log takes the place of the AOF"),
    ("appenddirname", "the log takes the place of the AOF"),
    ("appendfilename", "the log takes the place of the AOF"),
    ("auto-aof-", "the log is compacted automatically"),
    ("bgsave-cpulist", "the setting cpus says which processors are used"),
    ("bgsave_cpulist", "the setting cpus says which processors are used"),
    ("bio-cpulist", "the setting cpus says which processors are used"),
    ("bio_cpulist", "the setting cpus says which processors are used"),
    ("cluster-announce-client-port", "cluster-announce-port sets the announced port"),
    ("cluster-announce-", "cluster-announce-ip takes a name or an address"),
    ("cluster-preferred-endpoint-type", "cluster-announce-ip takes a name or an address"),
    ("cluster-", "--nodes or --join form a cluster"),
    ("crash-", ""),
    ("dbfilename", "checkpoints take the place of dump.rdb"),
    ("dual-channel-", "--nodes or --join form a cluster"),
    ("events-per-io-thread", ""),
    ("extended-redis-", ""),
    ("hash-seed", "it is random at each start"),
    ("hide-user-data-", ""),
    ("ignore-warnings", ""),
    ("import-mode", "quoring-ctl import needs none"),
    ("io-threads", "--cores says how many threads there are"),
    ("key-memory-", ""),
    ("list-max-ziplist-entries", ""),
    ("list-max-ziplist-value", ""),
    ("locale-collate", ""),
    ("lookahead", ""),
    ("lua-", "scripts have one sandbox, and their effects are replicated"),
    ("max-new-", ""),
    ("maxmemory-eviction-tenacity", ""),
    ("min-", "in a cluster each write waits for a majority"),
    ("mptcp", "clients connect over TCP"),
    ("oom-score-adj-values", ""),
    ("prefetch-", ""),
    ("primaryauth", "--nodes or --join form a cluster"),
    ("primaryuser", "--nodes or --join form a cluster"),
    ("proc-title-template", ""),
    ("propagation-error-behavior", ""),
    ("rdb", "checkpoints take the place of dump.rdb"),
    ("rdma-", "clients connect over TCP"),
    ("repl-", "--nodes or --join form a cluster"),
    ("replica-", "--nodes or --join form a cluster"),
    ("sanitize-dump-payload", ""),
    ("server-cpulist", "the setting cpus says which processors are used"),
    ("server_cpulist", "the setting cpus says which processors are used"),
    ("shutdown-", ""),
    ("slave-", "--nodes or --join form a cluster"),
    ("slot-migration-", ""),
    ("slowlog-entry-", "an entry keeps 32 words of 128 bytes"),
    ("syslog-", "the log goes to standard error"),
    ("tcp-backlog", "the system maximum is used"),
    ("tls-", "docs/operate/encryption.md lists the settings of TLS"),
    ("unixsocketgroup", "the socket takes the group of a setgid directory"),
    ("watchdog-period", ""),
];

/// Unsupported settings that are rejected, because a deployment would depend on them.
const REJECTED: &[(&str, &str)] = &[
    ("loadmodule", "modules cannot be loaded; JSON, search, time series and sketches are built in"),
    ("replicaof", "replicating from Redis is not supported; --nodes or --join form a cluster"),
    ("slaveof", "replicating from Redis is not supported; --nodes or --join form a cluster"),
];

/// Whether a setting takes several words.
fn is_list(name: &str) -> bool {
    settings::find(name)
        .is_some_and(|setting| setting.form.ends_with('…') && !setting.form.contains(','))
}

const QUOTES: [char; 2] = ['"', '\''];

/// How deep files may include each other, as in Redis.
const INCLUDE_DEPTH_MAX: usize = 16;

/// The applied and the ignored settings of a file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ParsedConf {
    /// Name and value, in the file's order.
    pub settings: Vec<(String, Vec<u8>)>,
    /// A phrase for each ignored setting.
    pub passed_over: Vec<String>,
}

/// Whether a text is of this form rather than TOML: `name value`, without `=`.
pub(crate) fn is_redis_conf(text: &str) -> bool {
    let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    first.is_some_and(|line| {
        let rest = line
            .trim_start_matches(QUOTES)
            .trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "-_".contains(c));
        let rest = match line.starts_with(QUOTES) {
            true => rest.strip_prefix(&line[..1]).unwrap_or(line),
            false => rest,
        };
        // A Redis password may begin with `=`. No TOML value is a bare word.
        let is_password = line.starts_with("requirepass ")
            && !rest.contains(['"', '\'', '['])
            && rest.trim().strip_prefix('=').is_some_and(|it| !it.contains(' '));
        rest.len() < line.len() && (is_password || !rest.trim_start().starts_with('='))
    })
}

/// Whether this is a Redis setting whose value is checked here.
pub(crate) fn is_known(name: &str) -> bool {
    fixed::find(name).is_some() || REJECTED.iter().any(|(n, _)| *n == name)
}

/// `is_setting` recognizes this server's startup settings; `read` loads included files.
pub(crate) fn parse(
    text: &str,
    is_setting: &dyn Fn(&str) -> bool,
    read: &dyn Fn(&str) -> Result<Vec<String>, String>,
) -> Result<ParsedConf, String> {
    let mut parsed = ParsedConf::default();
    parse_into(&mut parsed, text, is_setting, read, INCLUDE_DEPTH_MAX)?.transpose()?;
    check_ports(&parsed)?;
    Ok(parsed)
}

/// Redis listens on no port where both are 0.
fn check_ports(parsed: &ParsedConf) -> Result<(), String> {
    let last = |wanted: &str| parsed.settings.iter().rfind(|(name, _)| name == wanted);
    let is_off = |(_, value): &(String, Vec<u8>)| value == b"0";
    let has_socket = last("unixsocket").is_some_and(|(_, path)| !path.is_empty());
    match !has_socket && last("port").is_some_and(is_off) && last("tls-port").is_none_or(is_off) {
        true => Err("port 0 needs a tls-port or a unixsocket".into()),
        false => Ok(()),
    }
}

/// Returns the result of the last `replicaof`, if any, since `replicaof no one` cancels those
/// before it.
fn parse_into(
    parsed: &mut ParsedConf,
    text: &str,
    is_setting: &dyn Fn(&str) -> bool,
    read: &dyn Fn(&str) -> Result<Vec<String>, String>,
    includes_left: usize,
) -> Result<Option<Result<(), String>>, String> {
    let mut replicaof = None;
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let line_error = |why: &str| format!("line {number}, '{}': {why}", without_secrets(line));
        let words = split(line).ok_or_else(|| line_error("a quote is not closed"))?;
        let Some((name, values)) = words.split_first() else { continue };
        let (name, value) = (String::from_utf8_lossy(name).to_lowercase(), values.join(&b' '));
        if name == "include" {
            for file in values {
                // Redis has changed into each `dir` by now.
                let directories = parsed.settings.iter().filter(|(name, _)| name == "dir");
                let parts = directories.map(|(_, value)| value).chain([file]);
                let moved: PathBuf = parts.map(|part| OsStr::from_bytes(part)).collect();
                let file = &String::from_utf8_lossy(file);
                let Some(left) = includes_left.checked_sub(1) else {
                    return Err(line_error("include cycle"));
                };
                let texts = read(&moved.to_string_lossy()).ok().filter(|it| !it.is_empty());
                for text in texts.map_or_else(|| read(file), Ok).map_err(|why| line_error(&why))? {
                    let in_file = |why: String| format!("{file}: {why}");
                    let included =
                        parse_into(parsed, &text, is_setting, read, left).map_err(in_file)?;
                    replicaof = included.map(|result| result.map_err(in_file)).or(replicaof);
                }
            }
            continue;
        }
        if name == USER {
            parsed.settings.push((name, join_rules(values)));
            continue;
        }
        let texts = Vec::from_iter(values.iter().map(|it| String::from_utf8_lossy(it)));
        let texts = Vec::from_iter(texts.iter().map(|it| &**it));
        if name == RENAME_COMMAND {
            let command = disabled_by(&texts).map_err(|why| line_error(&why))?;
            parsed.settings.push((name, command.into()));
            continue;
        }
        if name == modules::LOAD {
            let settings = modules::settings_in(&texts).map_err(|why| line_error(&why))?;
            parsed.settings.extend(settings.into_iter().map(|(name, it)| (name.into(), it.into())));
        }
        let text = String::from_utf8_lossy(&value);
        let taken = take(&name, &text, is_setting).map_err(|why| line_error(&why));
        if ["replicaof", "slaveof"].contains(&&*name) {
            replicaof = Some(taken.map(drop));
            continue;
        }
        match taken? {
            None if values.len() != 1 && !is_list(&name) => {
                return Err(line_error("one value is expected; in quotes if it has spaces or a #"));
            }
            None => parsed.settings.push((name, value)),
            Some("") => {}
            Some(advice) => {
                let note = format!("{name} ({advice})");
                if !parsed.passed_over.contains(&note) {
                    parsed.passed_over.push(note);
                }
            }
        }
    }
    Ok(replicaof)
}

/// Returns `None` if the setting applies, or else a note on why it is ignored.
pub(crate) fn take(
    name: &str,
    value: &str,
    is_setting: &dyn Fn(&str) -> bool,
) -> Result<Option<&'static str>, String> {
    let is_fixed_value =
        fixed::find(name).is_some_and(|fixed| fixed.value.eq_ignore_ascii_case(value));
    if is_fixed_value {
        return Ok(Some(""));
    }
    if name == modules::LOAD && modules::is_built_in(value.split(' ').next().unwrap_or_default()) {
        return Ok(Some(
            "the module is built in; its arguments count as the settings of that name",
        ));
    }
    let is_unset = value.is_empty() || name.ends_with("of") && value.eq_ignore_ascii_case("no one");
    if let Some((_, why)) = REJECTED.iter().find(|(known, _)| *known == name) {
        return match is_unset {
            true => Ok(Some("")),
            false => Err(format!("{why}. Leave it out")),
        };
    }
    match name {
        "appendonly" if value == "yes" => return Ok(Some("")),
        "appendonly" | "appendfsync" => {
            return Ok(Some("every write is on stable storage before its reply; --durability"));
        }
        _ => {}
    }
    if let Some(fixed) = fixed::find(name) {
        if modules::changes_results(name) {
            return fixed::take(name, value).map(|()| Some(""));
        }
        return Ok(Some(fixed.instead));
    }
    if is_setting(name) {
        return Ok(None);
    }
    let ignored = IGNORED_PREFIXES.iter().find(|(prefix, _)| name.starts_with(prefix));
    let advice = ignored.map(|(_, advice)| *advice).or_else(|| modules::advice(name));
    let advice = advice.ok_or_else(|| {
        let known = settings::rows().filter(|setting| setting.is_told());
        match nearest(name, known.map(|setting| setting.name)) {
            Some(suggestion) => format!("unknown setting; did you mean '{suggestion}'?"),
            None => "unknown setting".into(),
        }
    })?;
    if let Some(similar) = settings::rows().find(|it| it.is_told() && is_misspelling(name, it.name))
    {
        tracing::warn!("unknown setting '{name}' is ignored; did you mean '{}'?", similar.name);
    }
    if let Some(consequence) = consequence_of_ignoring(name, value) {
        tracing::warn!("the setting '{name}' is ignored, so {consequence}");
    }
    Ok(Some(advice))
}

/// What a deployment that relies on an ignored setting must know.
fn consequence_of_ignoring(name: &str, value: &str) -> Option<&'static str> {
    match (name, value) {
        ("replica-priority" | "slave-priority", "0")
        | ("cluster-replica-no-failover" | "cluster-slave-no-failover", "yes") => {
            Some("this node may become the leader. quoring-ctl drain prevents that")
        }
        _ if name.starts_with("cluster-announce-client-") && !["", "0"].contains(&value)
            || name == "cluster-preferred-endpoint-type" && value != "ip" =>
        {
            Some("clients may be told another address. Set cluster-announce-ip and its port")
        }
        _ => None,
    }
}

/// Redacts a line for an error message.
fn without_secrets(line: &str) -> &str {
    let name = line.split_whitespace().next().unwrap_or_default().trim_matches(QUOTES);
    if settings::is_secret(name) { name } else { line }
}

/// Splits a line as Redis does, with escapes in double quotes only. `None` if a quote is unclosed
/// or not followed by whitespace.
fn split(line: &str) -> Option<Vec<Vec<u8>>> {
    let (mut words, mut rest) = (Vec::new(), line.chars().peekable());
    loop {
        while rest.next_if(|c| c.is_whitespace()).is_some() {}
        let mut word = Vec::new();
        rest.peek()?;
        while let Some(c) = rest.next_if(|c| !c.is_whitespace()) {
            if !matches!(c, '"' | '\'') {
                push(&mut word, c);
                continue;
            }
            loop {
                match rest.next()? {
                    end if end == c => break,
                    '\\' if c == '"' => unescape(&mut rest, &mut word)?,
                    '\\' if rest.next_if_eq(&'\'').is_some() => word.push(b'\''),
                    other => push(&mut word, other),
                }
            }
            if rest.peek().is_some_and(|c| !c.is_whitespace()) {
                return None;
            }
        }
        words.push(word);
        if rest.clone().all(char::is_whitespace) {
            return Some(words);
        }
    }
}

/// Decodes the escape sequence after a backslash. `\xHH` is a byte, not a character.
fn unescape(rest: &mut std::iter::Peekable<std::str::Chars<'_>>, word: &mut Vec<u8>) -> Option<()> {
    let character = rest.next()?;
    let mut digits = rest.clone().map_while(|digit| digit.to_digit(16));
    match (character, digits.next().zip(digits.next())) {
        ('n', _) => word.push(b'\n'),
        ('r', _) => word.push(b'\r'),
        ('t', _) => word.push(b'\t'),
        ('b', _) => word.push(8),
        ('a', _) => word.push(7),
        ('x', Some((high, low))) => {
            word.push((high << 4 | low) as u8);
            rest.nth(1);
        }
        _ => push(word, character),
    }
    Some(())
}

fn push(word: &mut Vec<u8>, character: char) {
    word.extend(character.encode_utf8(&mut [0; 4]).bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(text: &str) -> Result<ParsedConf, String> {
        let settings =
            ["port", "requirepass", "client-output-buffer-limit", "metrics-bind", "local-settings"];
        let read = |file: &str| match file {
            "a.conf" => Ok(vec!["port 1\ninclude b.conf".to_owned()]),
            "b.conf" => Ok(vec!["hz 10\nport 2".to_owned()]),
            "itself.conf" => Ok(vec!["include itself.conf".to_owned()]),
            "none-*.conf" => Ok(Vec::new()),
            _ => Err("there is no such file".to_owned()),
        };
        parse(text, &|name| settings.contains(&name), &read)
    }

    #[test]
    fn redis_conf_is_distinguished_from_toml() {
        for text in
            ["port 7000", "# a\n\nsave \"\"", "requirepass a=b", "requirepass =pw", "\tbind * -::*"]
        {
            assert!(is_redis_conf(text), "{text}");
        }
        for text in ["", "# port 7000", "port = 7000", "port=7000", "[a]", "'a b' = 1"] {
            assert!(!is_redis_conf(text), "{text}");
        }
    }

    #[test]
    fn supported_settings_apply_and_others_are_reported() {
        let text = "# mine\r\nPORT 7000\r\nrequirepass \"a \\\"b\\\" \\x41\"\nsave 3600 1 300 100\n\
                    client-output-buffer-limit replica 256mb 64mb 60\nappendonly no\nhz 10\n\
                    appendfsync everysec\ndbfilename 'dump.rdb'\nsave 60 10000";
        let parsed = found(text).unwrap();
        let settings = [
            ("port", "7000"),
            ("requirepass", "a \"b\" A"),
            ("client-output-buffer-limit", "replica 256mb 64mb 60"),
        ];
        let settings: Vec<_> = settings.map(|(name, value)| (name.into(), value.into())).into();
        assert_eq!(parsed.settings, settings);
        let names: Vec<_> =
            parsed.passed_over.iter().filter_map(|note| note.split(' ').next()).collect();
        assert_eq!(names, ["save", "appendonly", "appendfsync", "dbfilename"]);
    }

    #[test]
    fn settings_of_modules_apply_or_are_reported_unless_they_change_results() {
        let text = "loadmodule /opt/redisearch.so NOGC MAXSEARCHRESULTS 10000 timeout 9 WORKERS 4\n\
                    loadmodule libsearch.so --reader-threads 8\nsearch-on-timeout fail\n\
                    search-workers 4\nts-num-threads 8\njson.max-path-limit 64\n\
                    search.reader-threads 8\nbf.bloom-fp-rate 0.010\nrename-command KEYS ''";
        let parsed = found(text).unwrap();
        let settings = [
            ("search-max-search-results", "10000"),
            ("search-timeout", "9"),
            (RENAME_COMMAND, "KEYS"),
        ];
        assert_eq!(parsed.settings, settings.map(|(name, value)| (name.into(), value.into())));
        let names = Vec::from_iter(parsed.passed_over.iter().filter_map(|it| it.split(' ').next()));
        let ignored =
            "loadmodule search-workers ts-num-threads json.max-path-limit search.reader-threads";
        assert_eq!(names.join(" "), ignored);
    }

    #[test]
    fn hexadecimal_escapes_are_bytes() {
        let parsed = found(r#"requirepass "p\xc3\xa4ä\xFF\xg1\x+1\x4""#).unwrap();
        assert_eq!(parsed.settings[0].1, b"p\xc3\xa4\xc3\xa4\xffxg1x+1x4");
    }

    #[test]
    fn lists_need_no_quotes() {
        for name in ["metrics-bind", "local-settings"] {
            assert_eq!(
                found(&format!("{name} a b")).unwrap().settings,
                [(name.into(), "a b".into())]
            );
        }
    }

    #[test]
    fn settings_unsafe_to_ignore_are_rejected() {
        for (text, why) in [
            ("port 1\nuser a \">secret", "line 2, 'user': a quote is not closed"),
            ("rename-command FLUSHALL other", "commands cannot get another name"),
            ("rename-command FLUSHALL", "a command and \"\" are expected"),
            ("search-min-stem-len 2", "has '4' only"),
            ("bf.bloom-fp-rate 0.001", "has '0.01' only"),
            ("loadmodule redisearch.so NOGC EXTLOAD x.so", "search-ext-load"),
            ("replicaof 10.0.0.1 6379", "replicating from Redis"),
            ("loadmodule /opt/graph.so", "modules cannot be loaded"),
            ("loadmodule redistimeseries.so RETENTION_POLICY 20", "ts-retention-policy: this"),
            ("requirpass secret", "'requirpass': unknown setting"),
            ("prot 7000", "unknown setting"),
            ("requirepass \"open", "a quote is not closed"),
            ("requirepass my'word", "a quote is not closed"),
            ("requirepass foo # my password", "one value is expected"),
            ("port 0", "needs a tls-port or a unixsocket"),
            ("include c.conf", "line 1, 'include c.conf': there is no such file"),
            ("include itself.conf", "include cycle"),
        ] {
            let refused = found(text).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }
        assert_eq!(found("replicaof \"\"\nreplicaof no one"), Ok(ParsedConf::default()));
        let ports = found("include a.conf none-*.conf\nport 3").unwrap().settings;
        assert_eq!(ports, [1, 2, 3].map(|port| ("port".to_owned(), port.to_string().into())));
    }
}
