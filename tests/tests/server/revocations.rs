//! Tests that edits of users and settings hold through kills, restores and at standbys.

use std::path::Path;

use harness::Server;
use harness::cases::converse;
use harness::site::Site;

const WRONG: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const NO_AUTH: &str = "NOAUTH Authentication required.";

/// Starts a server, runs the script, and kills it. WRONG and NOAUTH stand for their errors.
/// STORED waits until the edits of the configuration are durable.
#[track_caller]
fn run(directory: &Path, flags: &str, script: &str) {
    let flags = Vec::from_iter(flags.split_whitespace().chain(["--cores", "2"]));
    let server = Server::start(directory, &flags).unwrap();
    talk(&server, script);
    server.kill().unwrap();
}

#[track_caller]
fn talk(server: &Server, script: &str) {
    let script = script.replace("WRONG", WRONG).replace("NOAUTH", NO_AUTH);
    let script = script.replace("STORED", "ACL DELUSER nobody => 0");
    converse(&mut server.client().unwrap(), &script);
}

#[test]
fn edited_lines_apply_from_every_source_and_unchanged_ones_undo_no_command() {
    let starts = [
        (&["a on >old", "b on >p"][..], "AUTH a old => OK; RESET; ACL SETUSER c on >cmd => OK"),
        (&["a on >new"], "STORED; AUTH a old => WRONG; AUTH b p => WRONG; AUTH a new => OK"),
        (&["a on >new"], "ACL SETUSER a resetpass >cmd => OK"),
        (
            &["a on >new", "b on >q"],
            "STORED; AUTH a new => WRONG; AUTH a cmd => OK; AUTH b q => OK",
        ),
        (&["a on >new", "c on >file"], "ACL DELUSER a => 1; AUTH c cmd => WRONG"),
        (&["a on >new", "default on >d +@all"], "PING => NOAUTH; AUTH d; STORED"),
        (&[], "PING => NOAUTH; AUTH d => OK; ACL USERS => default"),
    ];
    for source in ["--aclfile", "--config", "--user"] {
        let directory = tempfile::tempdir().unwrap();
        let (file, data) = (directory.path().join("users"), directory.path().join("data"));
        for (lines, script) in starts {
            let prefixed = |word| lines.iter().map(|it| format!("{word} {it}\n")).collect();
            std::fs::write::<_, String>(&file, prefixed("user")).unwrap();
            let flags: String = match source {
                "--user" => prefixed(source),
                _ => format!("{source} {}", file.display()),
            };
            run(&data, &flags, script);
        }
    }
}

#[test]
fn forgotten_flag_that_returns_revives_no_password() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users");
    std::fs::write(&file, "user a on >old\nuser b on >p\nuser c on >p\n").unwrap();
    let with_file = format!("--aclfile {}", file.display());
    let with_lines = "--user a on >old --user b on >p --user c on >p";
    // Without its `aclfile` a server keeps the users. Missing `user` lines count as removed.
    for (name, flags, kept) in [("file", &with_file[..], "OK"), ("lines", with_lines, "WRONG")] {
        let data = directory.path().join(name);
        run(&data, flags, "ACL SETUSER a resetpass >new => OK; ACL DELUSER b => 1");
        run(&data, "", &format!("STORED; AUTH c p => {kept}"));
        let revoked = "STORED; AUTH a old => WRONG; AUTH b p => WRONG";
        run(&data, flags, &format!("{revoked}; AUTH a new => {kept}; AUTH c p => OK"));
    }
    let data = directory.path().join("password");
    run(&data, "--requirepass 1", "AUTH 1; CONFIG SET requirepass 2; CONFIG SET requirepass 3");
    for flags in ["", "--requirepass 1", "--requirepass 2"] {
        run(&data, flags, "AUTH 1 => WRONG; AUTH 2 => WRONG; AUTH 3 => OK; CONFIG SET timeout 500");
    }
    run(&data, "--requirepass 4", "AUTH 3 => WRONG; AUTH 4 => OK");
}

#[test]
fn first_line_replaces_a_user_that_a_command_has_made() {
    let data = tempfile::tempdir().unwrap();
    run(data.path(), "", "ACL SETUSER a on >old => OK");
    run(data.path(), "--user a on >new", "AUTH a old => WRONG; AUTH a new => OK");
}

#[test]
fn saved_or_loaded_file_undoes_no_later_command() {
    let directory = tempfile::tempdir().unwrap();
    let (file, data) = (directory.path().join("users"), directory.path().join("data"));
    let flags = format!("--aclfile {}", file.display());
    std::fs::write(&file, "user a on >1").unwrap();
    run(
        &data,
        &flags,
        "ACL SETUSER a >2; ACL SETUSER b on >2; ACL SAVE => OK; ACL DELUSER a b => 2",
    );
    let server = Server::start(&data, &Vec::from_iter(flags.split(' '))).unwrap();
    std::fs::write(&file, "user a on >3").unwrap();
    talk(&server, "ACL USERS => default; ACL LOAD => OK; ACL DELUSER a => 1");
    server.kill().unwrap();
    run(&data, &flags, "ACL USERS => default");
}

#[test]
fn last_edit_of_a_setting_wins_at_a_standalone_server() {
    let data = tempfile::tempdir().unwrap();
    let first = "--requirepass old --maxmemory 100000000 --timeout 500";
    for (flags, script) in [
        (first, "AUTH old; CONFIG SET requirepass new maxmemory 200000000 timeout 600 => OK"),
        (first, "AUTH old => WRONG; AUTH new => OK; CONFIG GET maxmemory => maxmemory 200000000"),
        (first, "AUTH new; CONFIG RESET timeout => OK; CONFIG GET timeout => timeout 500"),
        (
            "--requirepass newer --maxmemory 300000000",
            "AUTH new => WRONG; AUTH newer; STORED; CONFIG GET maxmemory timeout => \
             maxmemory 300000000 timeout 0",
        ),
        ("", "PING => NOAUTH; AUTH newer; CONFIG GET maxmemory => maxmemory 0"),
        ("", "AUTH newer => OK; CONFIG SET requirepass  => OK"),
        ("", "PING => PONG"),
    ] {
        run(data.path(), flags, script);
    }
}

#[test]
fn only_a_stronger_durability_is_stored() {
    let data = tempfile::tempdir().unwrap();
    run(data.path(), "", "CONFIG SET durability interval timeout 500 => OK");
    run(data.path(), "", "CONFIG GET durability => durability sync");
    run(data.path(), "--durability interval", "CONFIG SET appendfsync always => OK");
    run(data.path(), "--durability interval", "CONFIG GET durability => durability sync");
}

#[test]
fn dropped_archive_and_window_stay_until_a_command_and_a_copy_has_no_archive() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--archive @a --archive-window 365d").unwrap();
    server.client().unwrap().await_reply("INFO archive", "archive_status:ok").unwrap();
    server.stop().unwrap();
    site.copy("data", "copy");
    talk(&site.start("copy", "").unwrap(), "CONFIG GET archive => archive ");

    let server = site.start("data", "").unwrap();
    server.client().unwrap().await_reply("INFO archive", "archive_status:ok").unwrap();
    talk(&server, "CONFIG GET archive-window => archive-window 365d");
    talk(&server, "CONFIG RESET archive archive-window => OK");
    server.kill().unwrap();
    talk(
        &site.start("data", "").unwrap(),
        "CONFIG GET archive archive-window => archive  archive-window 35d",
    );
}

#[test]
fn password_reaches_restores_and_standbys_unless_they_have_their_own() {
    let site = Site::new().unwrap();
    let primary =
        site.start("east", "--archive @a --archive-every 100ms --requirepass old").unwrap();
    let mut admin = primary.client().unwrap();
    converse(&mut admin, "AUTH old; SET k 1");
    admin.await_reply("INFO archive", "archive_status:ok").unwrap();
    let [plain, same, own] =
        [("plain", ""), ("same", "--requirepass old"), ("own", "--requirepass own")]
            .map(|(name, flags)| site.start(name, &format!("--standby-of @a {flags}")).unwrap());
    plain.client().unwrap().await_reply("PING", "NOAUTH").unwrap();
    converse(&mut admin, "CONFIG SET requirepass new; SET k 2");
    for standby in [&plain, &same] {
        standby.client().unwrap().await_reply("AUTH new", "OK").unwrap();
        talk(standby, "AUTH old => WRONG");
    }
    let mut reader = own.client().unwrap();
    converse(&mut reader, "AUTH own => OK");
    reader.await_reply("GET k", "2").unwrap();
    talk(&own, "AUTH new => WRONG; AUTH own => OK");
    primary.stop().unwrap();

    site.ctl("restore @a --latest --dir @restored", true);
    let restored = site.path("restored");
    run(&restored, "", "GET k => NOAUTH; AUTH new => OK; GET k => 2");
    run(&restored, "--requirepass own", "AUTH new => WRONG; AUTH own => OK");
    site.ctl("restore @a --latest --dir @outdated", true);
    run(&site.path("outdated"), "--requirepass old", "AUTH old => WRONG; AUTH new => OK");
}

#[test]
fn restore_keeps_later_revocations_unless_told_otherwise() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--archive @a --requirepass old").unwrap();
    let mut admin = server.client().unwrap();
    converse(&mut admin, "AUTH old; SET k 1; ACL SETUSER gone on >p; ACL SETUSER kept on >p");
    admin.await_reply("INFO archive", "archive_status:ok").unwrap();
    site.run(&server, "archive mark @a before --password old", true);
    converse(&mut admin, "SET k 2; ACL DELUSER gone; CONFIG SET requirepass new => OK");
    server.stop().unwrap();

    site.ctl("restore @a --to-mark before --dir @now", true);
    let script =
        "AUTH gone p => WRONG; AUTH old => WRONG; AUTH new => OK; GET k => 1; AUTH kept p => OK";
    run(&site.path("now"), "", script);
    site.ctl("restore @a --to-mark before --dir @then --old-users", true);
    run(&site.path("then"), "", "AUTH gone p => OK; AUTH old => OK; GET k => 1");
}

#[test]
fn delayed_standby_applies_revocations_at_once_and_a_promotion_keeps_them() {
    let site = Site::new().unwrap();
    let primary = site.start("east", "--archive @a --requirepass old").unwrap();
    let mut admin = primary.client().unwrap();
    converse(&mut admin, "AUTH old; SET k 1; ACL SETUSER gone on >p; ACL SETUSER kept on >p");
    converse(&mut admin, "ACL SETUSER root on >r ~* +@all => OK");
    site.run(&primary, "archive mark @a before --password old", true);
    let [running, stopped] = ["running", "stopped"].map(|name| {
        let standby = site.start(name, "--standby-of @a").unwrap();
        let mut client = standby.client().unwrap();
        client.await_reply("AUTH default old", "OK").unwrap();
        client.await_reply("ACL USERS", "root").unwrap();
        converse(&mut client, "AUTH old; CONFIG SET standby-delay 1h => OK");
        standby
    });
    stopped.stop().unwrap();
    let before = jiff::Timestamp::now();
    converse(&mut admin, "SET k 2; ACL DELUSER gone; ACL SETUSER kept resetpass >q => OK");
    converse(&mut admin, "CONFIG SET requirepass new => OK");
    site.run(&primary, "archive mark @a after --password new", true);
    let script = "AUTH gone p => WRONG; AUTH kept p => WRONG; AUTH old => WRONG; AUTH new => OK; \
                  GET k => 1; AUTH kept q => OK";
    running.client().unwrap().await_reply("AUTH new", "OK").unwrap();
    talk(&running, script);

    // The other standby has missed the revocations, and is promoted at once.
    primary.stop().unwrap();
    drop(running);
    let promoted = site.start("stopped", "").unwrap();
    site.run(&promoted, &format!("promote --force --to {before} --user root --password r"), true);
    talk(&promoted, script);
}

#[test]
fn last_edit_of_a_tls_setting_wins() {
    let directory = tempfile::tempdir().unwrap();
    let (file, data) = (directory.path().join("quoring.toml"), directory.path().join("data"));
    let flags = format!("--config {}", file.display());
    let shows = |value| format!("CONFIG GET tls-auth-clients => tls-auth-clients {value}");
    for (configured, expected, commands) in [
        (Some("no"), "no", "CONFIG SET tls-auth-clients yes => OK"),
        (None, "yes", "CONFIG REWRITE => OK; CONFIG SET tls-auth-clients optional => OK"),
        (None, "optional", "CONFIG SET tls-auth-clients no => OK"),
        (Some("optional"), "optional", "PING"),
        (Some("yes"), "yes", "PING"),
    ] {
        if let Some(value) = configured {
            std::fs::write(&file, format!("tls-auth-clients = '{value}'\n")).unwrap();
        }
        run(&data, &flags, &format!("{}; {commands}", shows(expected)));
    }
}

#[test]
fn rewrite_fails_if_it_would_leave_a_replaced_password_in_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let (file, data) = (directory.path().join("quoring.toml"), directory.path().join("data"));
    let flags = format!("--config {}", file.display());
    std::fs::write(&file, "requirepass = 'old'\n").unwrap();
    run(&data, &flags, "AUTH old; CONFIG SET requirepass new => OK");
    let script = "AUTH new; CONFIG REWRITE => ERR Rewriting config file: the file has a replaced \
        requirepass, and this node knows only the hash of the present one. Send CONFIG SET \
        requirepass again first; CONFIG SET requirepass new; CONFIG REWRITE => OK";
    run(&data, &flags, script);
    assert!(std::fs::read_to_string(&file).unwrap().contains("new"));
}

#[test]
fn edit_of_one_part_of_a_line_undoes_no_command_on_another() {
    let data = tempfile::tempdir().unwrap();
    let flags = |rules: &str| ["a", "b", "c"].map(|it| format!("--user {it} on {rules}")).join(" ");
    let commands = "ACL SETUSER a resetpass >new; ACL SETUSER b off; ACL DELUSER c => 1";
    run(data.path(), &flags(">old +echo"), commands);
    let script = "STORED; AUTH a old => WRONG; AUTH b old => WRONG; AUTH c old => WRONG; \
        AUTH a new => OK; PING => PONG";
    run(data.path(), &flags(">old +echo +ping"), script);
    let script =
        "AUTH a new => WRONG; AUTH b third => WRONG; AUTH a third => OK; AUTH c third => OK";
    run(data.path(), &flags(">third +echo +ping"), script);
}

#[test]
fn edited_requirepass_replaces_the_one_that_acl_save_has_written() {
    for restarts in 0..2 {
        let directory = tempfile::tempdir().unwrap();
        let (file, data) = (directory.path().join("users"), directory.path().join("data"));
        std::fs::write(&file, "user a on >p\n").unwrap();
        let flags = |password| format!("--aclfile {} --requirepass {password}", file.display());
        run(&data, &flags("old"), "AUTH old; ACL SAVE => OK; STORED");
        (0..restarts).for_each(|_| run(&data, &flags("old"), "AUTH old => OK; STORED"));
        for _ in 0..2 {
            run(&data, &flags("new"), "AUTH old => WRONG; AUTH new => OK; STORED");
        }
    }
}

#[test]
fn delayed_standby_finds_a_revocation_that_the_archive_has_only_in_a_base() {
    let site = Site::new().unwrap();
    let primary = site.start("east", "--archive @a").unwrap();
    talk(&primary, "SET k 1; ACL SETUSER gone on >p => OK");
    site.run(&primary, "archive mark @a before", true);
    let standby = site.start("west", "--standby-of @a").unwrap();
    standby.client().unwrap().await_reply("GET k", "1").unwrap();
    talk(&standby, "CONFIG SET standby-delay 1h => OK");
    standby.stop().unwrap();
    let earlier = site.files("a/log");
    talk(&primary, "SET k 2; ACL DELUSER gone => 1; ACL SETUSER later => OK");
    site.run(&primary, "archive mark @a after", true);
    let lost = site.files("a/log").into_keys().filter(|path| !earlier.contains_key(path));
    let lost = Vec::from_iter(lost);
    talk(&primary, "ARCHIVE BASE");
    primary.client().unwrap().await_reply("INFO archive", "archive_bases:2").unwrap();
    site.run(&primary, "archive mark @a based", true);
    primary.stop().unwrap();
    lost.iter().for_each(|path| std::fs::remove_file(path).unwrap());
    let standby = site.start("west", "").unwrap();
    standby.client().unwrap().await_reply("ACL USERS", "later").unwrap();
    talk(&standby, "AUTH gone p => WRONG; GET k => 1");
}
