//! Tests the formats and levels of the server's log.

use std::time::Duration;

use harness::Server;
use harness::cases::converse;
use serde_json::Value;

#[test]
fn format_and_level_change_at_run_time_and_a_script_forges_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "2"]).unwrap();
    let mut client = server.client().unwrap();
    let mut log = |settings: &str, level: &str, text: &str| {
        converse(&mut client, &format!("CONFIG SET {settings} => OK"));
        converse(&mut client, &format!("EVAL redis.log(redis.{level},ARGV[1]) 0 {text} => nil"));
    };
    let next_line = || server.await_line("redis.log", Duration::from_secs(60)).unwrap();
    log("log-format json", "LOG_VERBOSE", "hidden");
    log("loglevel warning", "LOG_NOTICE", "hidden");
    log("loglevel verbose", "LOG_VERBOSE", "a\",\"level\":\"forged\"}\n{");
    let line: Value = serde_json::from_str(&next_line()).unwrap();
    assert_eq!((&line["level"], &line["pid"]), (&"verbose".into(), &server.id().into()));
    assert!(line["message"].as_str().unwrap().contains("forged"), "{line}");
    log("loglevel nothing", "LOG_WARNING", "hidden");
    log("loglevel notice log-format logfmt", "LOG_WARNING", "shown");
    let line = next_line();
    assert!(line.starts_with(&format!("pid={} role=primary timestamp=\"", server.id())), "{line}");
    assert!(line.contains(" level=warning message=\"") && line.contains("shown"), "{line}");
    converse(
        &mut client,
        "CONFIG SET loglevel x => ERR CONFIG SET failed (possibly related to argument 'loglevel') \
         - argument(s) must be one of the following: debug, verbose, notice, warning, nothing",
    );
}

/// The first line is logged before the settings are known, and the last is the fatal error.
#[test]
fn all_lines_of_a_failed_start_have_the_format() {
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--log-format", "json", "--logfile", "x", "--sentinel-tls", "yes"];
    let said = Server::refuses(directory.path(), &flags).unwrap();
    let lines = said.lines().map(|line| serde_json::from_str::<Value>(line).expect(line));
    let lines = Vec::from_iter(lines);
    assert!(lines[0].to_string().contains("logfile"), "{said}");
    assert_eq!(lines[lines.len() - 1]["failure"], true, "{said}");
}
