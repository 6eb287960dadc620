//! Tests the audit log and the startup banner.

use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use base::acl::password::Hash;
use harness::cases::converse;
use harness::client::encode;
use harness::issuer::Files;
use harness::{Client, Server};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use serde_json::{Value, json};

/// Each failure logs over 2,000 bytes.
fn fail_logins(client: &mut Client, count: usize) {
    let command = encode(&["AUTH", &"n".repeat(2_000), "p"]);
    for _ in 0..count / 50 {
        client.send_raw(&command.repeat(50)).unwrap();
        (0..50).for_each(|_| assert!(client.read().unwrap().flat().starts_with("WRONGPASS")));
    }
}

/// Changes a user `count` times with over 2,000 bytes, and once more. Stops the server when that is
/// logged: a stop waits only two seconds for the audit log, and each rotation waits for the disk.
fn change_users_and_stop(files: &Files, server: Server, count: usize) {
    let mut client = server.client().unwrap();
    let change = format!("ACL SETUSER u resetkeys ~{} => OK", "n".repeat(2_000));
    (0..count).for_each(|_| converse(&mut client, &change));
    converse(&mut client, "ACL SETUSER last");
    let began = Instant::now();
    while !std::fs::read_to_string(files.path("audit")).is_ok_and(|it| it.contains("\"last\"")) {
        assert!(began.elapsed() < Duration::from_secs(60), "the last change has no line");
        std::thread::sleep(Duration::from_millis(2));
    }
    server.stop().unwrap();
}

#[test]
fn refused_logins_push_no_other_line_out() {
    let files = Files::create();
    let server = files.start(&["--audit-log-bytes", "256kb", "--audit-log-files", "9"]);
    let mut client = server.client().unwrap();
    fail_logins(&mut client, 300);
    change_users_and_stop(&files, server, 1);
    let count = |name: &str, event: &str| {
        let text = std::fs::read_to_string(files.path(name)).unwrap_or_default();
        text.matches(&format!(r#""event":"{event}""#)).count()
    };
    assert_eq!(["start", "user-changed", "stop"].map(|event| count("audit", event)), [1, 2, 1]);
    let names = ["audit", "audit.refused", "audit.refused.1", "audit.refused.2"];
    let refusals = names.map(|name| count(name, "login-refused"));
    assert!(refusals[0] > 50 && refusals.iter().sum::<usize>() == 300, "{refusals:?}");
    assert!(!std::fs::exists(files.path("audit.1")).unwrap());
}

#[test]
fn logins_refusals_and_changes_have_a_line_without_secrets() {
    let files = Files::create();
    let server = files.start(&["--requirepass", "secret-1"]);
    let listener =
        format!("listener {}: clients of this machine, after a login; no TLS", server.address());
    assert!(server.said_at_start().contains(&listener), "{}", server.said_at_start());
    let (mut client, odd) = (server.client().unwrap(), "a\"\\\n\u{2028}\u{1b}}");
    converse(
        &mut client,
        &format!(
            "AUTH {odd} secret-2; AUTH secret-1 => OK; CONFIG SET requirepass secret-3 => OK; \
             ACL SETUSER u on >secret-4 #{} ~a +set => OK; ACL SETUSER u secret-6; \
             AUTH u secret-4 => OK; SET b secret-7; AUTH secret-3 => OK; ACL DELUSER u v => 1; \
             ACL LOG; NODES DRAIN 2; NODES GROW secret-8",
            Hash::of(b"secret-5")
        ),
    );
    server.stop().unwrap();
    let text = std::fs::read_to_string(files.path("audit")).unwrap();
    let expected = [
        json!({"event": "start"}),
        json!({"event": "login-refused", "user": null, "name": odd, "reason": "unknown-user"}),
        json!({"event": "login", "user": "default", "method": "password"}),
        json!({"event": "setting-changed", "user": "default", "name": "requirepass"}),
        json!({"event": "user-changed", "name": "u", "rules": "on >(redacted) #(redacted) ~a +set"}),
        json!({"event": "login", "user": "u"}),
        json!({"event": "denied", "user": "u", "command": "set", "reason": "key", "object": "b"}),
        json!({"event": "login", "user": "default"}),
        json!({"event": "user-deleted", "name": "u"}),
        json!({"event": "order", "command": "NODES DRAIN 2"}),
        json!({"event": "order", "command": "NODES GROW"}),
        json!({"event": "stop"}),
    ];
    assert_eq!(text.lines().count(), expected.len(), "{text}");
    for (line, fields) in text.lines().zip(expected) {
        let line: Value = serde_json::from_str(line).unwrap();
        assert!(fields.as_object().unwrap().iter().all(|(name, it)| line[name] == *it), "{line}");
        line["time"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
    }
    assert!(!text.contains("secret") && !text.contains('\u{2028}'), "{text}");
}

#[test]
fn files_are_private_bounded_and_made_anew() {
    let files = Files::create();
    files.write("audit", "{\"event\":\"cut by a cra");
    let server = files.start(&["--audit-log-bytes", "64kb", "--audit-log-files", "9"]);
    change_users_and_stop(&files, server, 100);
    let read = |name: &str| std::fs::read_to_string(files.path(name)).unwrap();
    let names = ["audit.3", "audit.2", "audit.1", "audit"];
    let text = names.map(read).concat();
    assert!(text.lines().skip(1).all(|line| serde_json::from_str::<Value>(line).is_ok()));
    assert_eq!(text.lines().count(), 1 + 2 + 101);
    for found in names.map(|name| std::fs::metadata(files.path(name)).unwrap()) {
        assert!(found.len() <= 65_536 && found.permissions().mode() & 0o777 == 0o600);
    }

    std::fs::remove_file(files.path("audit.3")).unwrap();
    let server = files.start(&["--audit-log-bytes", "64kb", "--audit-log-files", "2"]);
    files.events("start", 1);
    std::fs::remove_file(files.path("audit")).unwrap();
    change_users_and_stop(&files, server, 200);
    assert!(read("audit").contains("\"stop\"") && !std::fs::exists(files.path("audit.3")).unwrap());

    let flags = ["--audit-log", &files.path("none/audit")];
    let said = Server::refuses(files.path("data").as_ref(), &flags).unwrap();
    assert!(said.contains("cannot write the audit-log"), "{said}");
}

/// An unread pipe simulates a hung disk, and a closed one a full disk.
#[test]
fn a_disk_that_hangs_or_fails_delays_nobody_and_lost_lines_are_counted() {
    const LOGINS: usize = 5_000;
    let files = Files::create();
    mknodat(CWD, files.path("audit"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    let pipe = std::fs::File::options().read(true).write(true).open(files.path("audit")).unwrap();
    let server = files.start(&[]);
    let mut client = server.client().unwrap();
    fail_logins(&mut client, LOGINS);
    let mut seen = 0;
    let mut dropped = 0;
    let mut lines = BufReader::new(pipe).lines();
    while seen + dropped < LOGINS {
        let line: Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
        seen += usize::from(line["event"] == "login-refused");
        dropped += line["lines"].as_u64().unwrap_or(0) as usize;
    }
    assert!(dropped > 0 && seen + dropped == LOGINS, "{seen} + {dropped}");
    let counted = |count| format!("quoring_audit_dropped_lines:{count}\r\n");
    client.await_reply("INFO stats", &counted(dropped)).unwrap();

    // A process that another test is just starting may hold the pipe for a moment.
    drop(lines);
    let has_failed = |_: &usize| {
        fail_logins(&mut client, 50);
        server.await_line("events are dropped", Duration::from_millis(200)).is_some()
    };
    assert!((0..300).find(has_failed).is_some());
    server.stop().unwrap();
}
