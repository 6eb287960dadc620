//! Tests ACL users and logins. Expected replies come from Valkey 9.1 and Redis 8.2.

use std::path::Path;
use std::time::{Duration, Instant};

use base::acl::changes::CurrentUsers;
use base::acl::file;
use base::acl::record::Record;
use base::acl::table::Users;
use engine::hash::Hasher64;
use engine::keyspace::Shard;
use engine::system::Section;
use harness::cases::{converse, everywhere, with_cores};
use harness::server::ctl;
use harness::{Client, Server};

const WRONG: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const NO_AUTH: &str = "NOAUTH Authentication required.";
const NO_KEY: &str = "NOPERM No permissions to access a key";
const NO_DATABASE: &str = "NOPERM No permissions to access database";
/// SHA-256 of `abc`, from FIPS 180-2.
const HASH: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

/// Starts a server, runs the script, and kills it.
#[track_caller]
fn during_one_start(directory: &Path, flags: &[&str], script: &str) {
    let server = Server::start(directory, &[&["--cores", "2"], flags].concat()).unwrap();
    converse(&mut server.client().unwrap(), script);
    server.kill().unwrap();
}

#[test]
fn rules_are_shown_and_hold() {
    let script = format!(
        "ACL SETUSER u reset on >abc %R~a* %W~a* &c db=1,0 +get +@all -@hash +hget -@hash (%R~r +get); \
         ACL SETUSER u off ~* ~b; ACL SETUSER u off +nothing => ERR Error in ACL SETUSER modifier \
         '+nothing': Unknown command or category name in ACL; ACL USERS => default u; \
         ACL GETUSER u => flags on sanitize-payload passwords {HASH} commands +@all +hget -@hash \
         keys ~a* channels &c databases db=0,1 selectors commands -@all +get keys %R~r channels ; \
         ACL DRYRUN u SET r 1 => User u has no permissions to access the 'r' key; \
         HELLO 2 AUTH u ab => {WRONG}; HELLO 2 AUTH u abc; ACL WHOAMI => u; GET r => nil; \
         MGET a r => {NO_KEY}; \
         EVAL return{{redis.acl_check_cmd('get','r'),redis.acl_check_cmd('del','r')}} 0 => 1 nil; \
         ACL SETUSER u clearselectors; \
         MOVE a 2 => {NO_DATABASE}; COPY a a DB 1 DB 2 => {NO_DATABASE}; \
         SWAPDB 0 2 => {NO_DATABASE}; FLUSHALL => {NO_DATABASE}; SELECT 1 => OK; \
         SORT a BY r* => ERR BY option of SORT denied due to insufficient ACL permissions.; \
         SORT_RO a GET r* => ERR GET option of SORT denied due to insufficient ACL permissions.; \
         ACL SETUSER u alldbs; EXPORTBEGIN => {NO_KEY}; ACL SETUSER u ~* -@all +@read; \
         EXPORTBEGIN => NOPERM User u has no permissions to run the 'exportbegin' command; \
         RESET; ACL WHOAMI => default; ACL DELUSER u u none => 1"
    );
    everywhere(|address| converse(&mut Client::connect(address).unwrap(), &script));
}

#[test]
fn open_connections_follow_their_user() {
    everywhere(|address| {
        let [mut admin, mut writer, mut keeps, mut loses] =
            [(); 4].map(|()| Client::connect(address).unwrap());
        converse(&mut admin, "ACL SETUSER u reset on >p ~* &* +@all -unwatch => OK");
        converse(&mut writer, "AUTH u p => OK");
        converse(&mut keeps, "AUTH u p; SUBSCRIBE a1");
        converse(&mut loses, "AUTH u p; PSUBSCRIBE a1");
        converse(&mut admin, "ACL SETUSER u off resetpass resetchannels &a*; PUBLISH a1 m");
        assert!(loses.read().is_err() && keeps.read().is_ok());
        converse(&mut writer, "WATCH k; MULTI; DISCARD; SET k 1 => OK; MULTI; INCR k; EXEC => 2");
        converse(&mut writer, "MULTI; INCR k; EVAL return(redis.call('get','k')) 0");
        converse(&mut admin, "ACL SETUSER u -incr => OK");
        assert!(writer.run("EXEC").unwrap().flat().ends_with("the command or subcommand 2"));
        assert!(admin.run("CLIENT LIST USER u").unwrap().flat().contains(" user=u "));
        converse(&mut admin, "CLIENT KILL USER u TYPE pubsub => 1");
        converse(&mut admin, "MULTI; ACL DELUSER u; ACL SETUSER u on nopass +@all; EXEC => 1 OK");
        assert!(writer.read().is_err() && keeps.read().is_err());
        converse(&mut admin, "AUTH u any; ACL DELUSER u => 1");
        assert!(admin.read().is_err());
    });
}

#[test]
fn requirepass_and_commands_take_turns() {
    let directory = tempfile::tempdir().unwrap();
    for (password, script) in [
        ("a", "AUTH a => OK; ACL SETUSER default -flushall => OK; AUTH a => OK".into()),
        ("", format!("PING => {NO_AUTH}; AUTH a => OK; CONFIG RESET requirepass => OK")),
        ("", "PING => PONG".into()),
        ("b", format!("AUTH a => {WRONG}; AUTH b; ACL SETUSER default <b >c; AUTH b => {WRONG}")),
        ("b", format!("AUTH b => {WRONG}; AUTH c => OK; CONFIG SET requirepass b; AUTH b => OK")),
        ("", format!("PING => {NO_AUTH}; AUTH b; CONFIG SET requirepass ; RESET; PING => PONG")),
        (
            "d",
            format!("AUTH c => {WRONG}; AUTH d; ACL SETUSER default nopass; RESET; PING => PONG"),
        ),
    ] {
        during_one_start(directory.path(), &["--requirepass", password], &script);
    }
}

#[test]
fn aclfile_is_loaded_and_saved() {
    let directory = tempfile::tempdir().unwrap();
    let (file, data) = (directory.path().join("users.acl"), directory.path().join("data"));
    let flags = ["--aclfile", file.to_str().unwrap()];
    let write = |text: &str| std::fs::write(&file, text).unwrap();
    write("\u{feff}# ours\r\nuser a\ton >abc\r\n\r\nuser b on nopass -module|load");
    during_one_start(&data, &flags, "ACL DELUSER b => 1; ACL SETUSER c => OK; AUTH a abc => OK");
    write("user a on >new\nuser b on nopass\nuser d\n");
    let script = format!(
        "ACL USERS => a c d default; AUTH a abc => {WRONG}; ACL LOAD => OK; \
         ACL USERS => a b d default; ACL SETUSER a <new >abc => OK; ACL SAVE => OK"
    );
    during_one_start(&data, &flags, &script);
    let first = format!("user a on sanitize-payload #{HASH} resetchannels -@all\n");
    assert!(std::fs::read_to_string(&file).unwrap().starts_with(&first));
    write("");
    during_one_start(&data, &flags, "ACL SETUSER e; ACL LOAD; ACL USERS => default e");
    write("user a\nuser b on hunter2\n");
    let said = Server::refuses(&data, &flags).unwrap();
    assert!(said.contains("users.acl:2: Syntax error") && !said.contains("hunter2"), "{said}");
}

#[test]
fn users_come_from_both_forms_of_file_and_from_flags() {
    for text in
        ["user default off\nuser a on \">abc\" +ping", "user = ['default off', 'a on >abc +ping']"]
    {
        let directory = tempfile::tempdir().unwrap();
        let (file, data) = (directory.path().join("settings"), directory.path().join("data"));
        std::fs::write(&file, text).unwrap();
        let flags = ["--config", file.to_str().unwrap(), "--user", "b", "on", ">p", "-@all"];
        let script = format!("PING => {NO_AUTH}; AUTH a abc; PING => PONG; AUTH b p => OK");
        during_one_start(&data, &flags, &script);
    }
}

#[test]
fn deleted_users_are_forgotten_except_those_of_the_configuration() {
    let users = Users::new(&file::parse("", "user kept", Default::default()).unwrap(), None, None);
    let mut shard = Shard::new(0, Hasher64::new([1; 4]));
    let names = (0..base::limits::ACL_DELETIONS_KEPT).map(|it| format!("u{it}"));
    for (generation, name) in (1..).zip(["kept".into(), "old".into()].into_iter().chain(names)) {
        let deleted = Record { generation, ..Record::default() }.edit(name.as_bytes());
        shard.edit_system(&Default::default(), Section::Users, vec![deleted]).unwrap();
    }
    let current = CurrentUsers { users: &users, records: shard.system.records() };
    assert_eq!(current.delete_users([].into_iter()).unwrap(), [(b"old"[..].into(), None)]);
}

#[test]
fn rescue_holds_for_one_start() {
    let directory = tempfile::tempdir().unwrap();
    during_one_start(directory.path(), &[], "ACL SETUSER default off => OK");
    let (_, said) = ctl(&["rescue".as_ref(), directory.path().as_os_str()]).unwrap();
    let auth = said.lines().last().unwrap();
    let script =
        format!("PING => {NO_AUTH}; {auth}; ACL SETUSER a on >p +@all => OK; PING => PONG");
    during_one_start(directory.path(), &[], &script);
    let server = Server::start(directory.path(), &[]).unwrap();
    converse(&mut server.client().unwrap(), &format!("{auth} => {WRONG}"));
    let at = server.address().to_string();
    let status = ctl(&["status", "--at", &at, "--user", "a", "--password", "p"].map(AsRef::as_ref));
    assert!(status.unwrap().0);
}

#[test]
fn failed_logins_are_counted_and_delay_the_next() {
    everywhere(|address| {
        let mut clients = [(); 2].map(|()| Client::connect(address).unwrap());
        for attempt in 0..15 {
            converse(&mut clients[attempt % 2], &format!("AUTH nobody p => {WRONG}"));
        }
        let ([client, _], began) = (&mut clients, Instant::now());
        client.send_raw(b"INCR n\r\nAUTH default any\r\nINCR n\r\n").unwrap();
        assert_eq!([(); 3].map(|()| client.read().unwrap().flat()), ["1", "OK", "2"]);
        assert!(began.elapsed() >= Duration::from_millis(16));
        let log = client.run("ACL LOG").unwrap().flat();
        assert!(
            log.starts_with("count 15 reason auth context toplevel object AUTH username nobody")
        );
        let info = client.run("INFO stats").unwrap().flat();
        assert!(info.contains("denied_auth:15\r") && info.contains("delayed_logins:6\r"), "{info}");
        converse(client, "ACL LOG RESET => OK; ACL LOG => ; MULTI; AUTH default any");
        assert!(client.run("EXEC").unwrap().flat().starts_with("ERR Too many logins"));
    });
}

#[test]
fn passwords_are_shown_nowhere() {
    with_cores(&["--slowlog-log-slower-than", "0", "--slowlog-max-len", "99"], |server| {
        let [mut client, mut monitor] = [(); 2].map(|()| server.client().unwrap());
        converse(&mut monitor, "MONITOR => OK");
        converse(
            &mut client,
            "ACL SETUSER u on >hunter2 +@all; AUTH u hunter2; HELLO 2 AUTH u hunter22; \
             ACL DRYRUN u AUTH hunter2; CONFIG SET requirepass hunter2; AUTH hunter22; \
             CONFIG SET cluster-token hunter2 primaryauth hunter2; ECHO end",
        );
        let lines = (0..99).map(|_| monitor.read().unwrap().flat());
        let mut shown: String = lines.take_while(|line| !line.contains("end")).collect();
        for command in ["SLOWLOG GET 99", "ACL LOG", "ACL LIST", "CLIENT LIST", "INFO everything"] {
            shown += &client.run(command).unwrap().flat();
        }
        assert!(shown.contains("(redacted)") && !shown.contains("hunter"), "{shown}");
    });
}

#[test]
fn files_that_redis_rewrote_give_its_passwords_and_rights() {
    let revoked = format!("AUTH old => {WRONG}; AUTH abc => OK");
    let default = format!("user default on #{HASH} ~* &* +@all");
    for (lines, users, script) in [
        (&*format!("requirepass \"old\"\n{default}"), "", &*revoked),
        ("requirepass old\naclfile ../users", &default, &revoked),
        (r#"requirepass "p\xc3\xa4ss""#, "", "AUTH päss => OK"),
        ("aclfile ../users", "user u on >p +host: +post -stralgo -@array", "AUTH u p => OK"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let [file, acl, data] = ["conf", "users", "data"].map(|name| directory.path().join(name));
        std::fs::write(&file, lines).and(std::fs::write(acl, users)).unwrap();
        std::fs::create_dir(&data).unwrap();
        (0..2).for_each(|_| during_one_start(&data, &["--config", file.to_str().unwrap()], script));
    }
}

#[test]
fn secrets_leave_the_process_list() {
    let directory = tempfile::tempdir().unwrap();
    let flags = "--requirepass hunter1 --user a on >hunter2 --tls-key-file-pass=hunter3 \
                 --masterauth hunter4 --timeout 77";
    let server = Server::start(directory.path(), &Vec::from_iter(flags.split(' '))).unwrap();
    let shown = std::fs::read_to_string(format!("/proc/{}/cmdline", server.id())).unwrap();
    assert!(!shown.contains("hunter") && shown.contains("--timeout\x0077"), "{shown:?}");
    converse(&mut server.client().unwrap(), "AUTH hunter1 => OK; AUTH a hunter2 => OK");
}

#[test]
fn key_patterns_cover_names_and_commands_on_all_keys() {
    everywhere(|address| {
        let [mut admin, mut shop] = [(); 2].map(|()| Client::connect(address).unwrap());
        // KEYS and RANDOMKEY over so many keys run on a thread.
        for count in [100, 20_000] {
            let pairs = String::from_iter((0..count).map(|it| format!(" secret:{it} v")));
            converse(&mut admin, &format!("MSET shop:1 v{pairs} => OK"));
            converse(&mut admin, "ACL SETUSER shop on >p ~shop:* +@all => OK");
            converse(
                &mut shop,
                "AUTH shop p; KEYS * => shop:1; RANDOMKEY => shop:1; MULTI; KEYS *; EXEC => shop:1; \
                 EVAL return(redis.call('keys','*')) 0 => shop:1",
            );
            let (mut cursor, mut names) = (String::from("0"), Vec::new());
            for _ in 0..count {
                let reply = shop.run(&format!("SCAN {cursor} COUNT 50")).unwrap().flat();
                let mut words = reply.split_whitespace().map(String::from);
                cursor = words.next().unwrap();
                names.extend(words);
                if cursor == "0" {
                    break;
                }
            }
            assert_eq!(names, ["shop:1"]);
        }
        for command in [
            "FLUSHALL",
            "FLUSHDB",
            "SWAPDB 0 1",
            "MONITOR",
            "SYNC",
            "CLIENT TRACKING ON BCAST",
            "CLIENT TRACKING ON PREFIX shop: PREFIX se BCAST",
        ] {
            converse(&mut shop, &format!("{command} => {NO_KEY}"));
        }
        converse(&mut shop, "CLIENT TRACKING ON BCAST PREFIX shop: => OK");
        converse(&mut admin, "ACL SETUSER shop resetkeys => OK");
        assert!(shop.read().is_err());
    });
}

#[test]
fn logs_hide_what_their_reader_may_not_read() {
    let flags = "--slowlog-log-slower-than 0 --commandlog-request-larger-than 0";
    with_cores(&Vec::from_iter(flags.split(' ')), |server| {
        let mut client = server.client().unwrap();
        converse(
            &mut client,
            "ACL SETUSER shop on >p ~shop:* +@all; HOTKEYS START METRICS 1 NET => OK",
        );
        converse(&mut client, "SET secret 1; MSET shop:1 2 x secret; ECHO secret; SET shop:2 own");
        for command in ["SLOWLOG GET 99", "COMMANDLOG GET 99 large-request", "HOTKEYS GET"] {
            converse(&mut client, "AUTH default any");
            assert!(client.run(command).unwrap().flat().contains("secret"), "{command}");
            converse(&mut client, "AUTH shop p");
            let shown = client.run(command).unwrap().flat();
            assert!(shown.contains("shop:2") && !shown.contains("secret"), "{shown}");
        }
        assert!(!client.run("SLOWLOG STAGES 99").unwrap().flat().contains("secret"));
    });
}
