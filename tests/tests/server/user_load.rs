//! Tests `INFO userstats`, the limits of users, and `quoring-ctl cli`.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::{Duration, Instant};

use harness::cases::{converse, hear, user_count, with_cores};
use harness::client::encode;
use harness::metrics::await_page;
use harness::ports::Port;
use harness::server::ctl_binary;
use harness::{Client, Server};

const FULL: &str = "ERR max number of clients reached for this user";

fn log_in(server: &Server, user: &str) -> Client {
    let mut client = server.client().unwrap();
    converse(&mut client, &format!("AUTH {user} p => OK"));
    client
}

#[test]
fn each_user_has_its_calls_bytes_time_and_connections() {
    with_cores(&["--enable-debug-command", "yes"], |server| {
        let mut admin = server.client().unwrap();
        converse(&mut admin, "ACL SETUSER a:b on >p ~* +@all; ACL SETUSER other on >p ~* +@all");
        let (mut client, gone) = (log_in(server, "a:b"), log_in(server, "a:b"));
        let commands = ["SET k v", "EVAL return(redis.call('get','k')) 0", "DEBUG SLEEP 0.02"];
        converse(&mut client, &commands.join("; "));
        let sent = commands.map(|it| encode(&Vec::from_iter(it.split(' '))).len() as u64);
        let mut count = |name| user_count(&mut admin, "a%3Ab", name);
        assert_eq!(["connections", "calls"].map(&mut count), [2, 3]);
        assert_eq!(count("net_input_bytes"), sent.iter().sum::<u64>());
        assert_eq!(
            count("net_output_bytes"),
            4 * "+OK\r\n".len() as u64 + "$1\r\nv\r\n".len() as u64
        );
        assert!(count("usec") >= 20_000);
        drop(gone);
        converse(&mut client, "AUTH other p => OK; GET k => v");
        admin.await_reply("INFO userstats", "userstat_a%3Ab:connections=0,calls=4,").unwrap();
        assert_eq!(user_count(&mut admin, "other", "calls"), 1);
        assert_eq!(user_count(&mut client, "other", "calls"), 2, "its own INFO counts");
        converse(&mut admin, "CONFIG RESETSTAT => OK; ACL DELUSER a:b => 1");
        assert_eq!(["connections", "calls"].map(|it| user_count(&mut admin, "other", it)), [1, 0]);
        assert!(!admin.run("INFO userstats").unwrap().flat().contains("a%3Ab"));
    });
}

#[test]
fn maxclients_refuses_a_login_until_a_place_is_free() {
    with_cores(&[], |server| {
        let mut admin = server.client().unwrap();
        converse(&mut admin, "ACL SETUSER u on >p +@all maxclients=2 => OK");
        assert!(admin.run("ACL GETUSER u").unwrap().flat().ends_with(" maxclients 2"));
        for rules in ["maxclients=-1", "maxrate 100"] {
            let refusal = admin.run(&format!("ACL SETUSER u {rules}")).unwrap().flat();
            assert!(refusal.contains("Write maxclients=N or maxrate=N"), "{refusal}");
        }
        let [mut first, second] = ["u", "u"].map(|user| log_in(server, user));
        let mut third = server.client().unwrap();
        converse(&mut third, &format!("HELLO 2 AUTH u p => {FULL}; ACL WHOAMI => default"));
        converse(&mut first, "AUTH u p => OK");
        drop(second);
        admin.await_reply("INFO userstats", "userstat_u:connections=1,").unwrap();
        converse(&mut third, "AUTH u p => OK");
        let mut fourth = server.client().unwrap();
        converse(&mut fourth, &format!("MULTI; AUTH u p; EXEC => OK; PING => {FULL}"));
        assert!(fourth.read().is_err());
        assert_eq!(user_count(&mut admin, "u", "rejected_connections"), 2);

        // A full user `default` keeps no other user out.
        converse(&mut admin, "ACL SETUSER default maxclients=1; ACL SETUSER u maxclients=0 => OK");
        converse(&mut server.client().unwrap(), &format!("PING => {FULL}"));
        converse(&mut log_in(server, "u"), "PING => PONG");
    });
}

/// 100 commands pass at once, and the other 50 need half a second.
#[test]
fn maxrate_delays_the_connections_of_a_user_together_and_keeps_their_order() {
    with_cores(&[], |server| {
        let mut admin = server.client().unwrap();
        converse(&mut admin, "ACL SETUSER u on >p ~* +@all maxrate=100 => OK");
        let mut clients = ["u", "u"].map(|user| log_in(server, user));
        let began = Instant::now();
        for (key, client) in ["a", "b"].into_iter().zip(&mut clients) {
            client.send_raw(&encode(&["INCR", key]).repeat(75)).unwrap();
        }
        for client in &mut clients {
            (1..=75).for_each(|count| hear(client, &count.to_string()));
            // A batch is booked with the next command.
            converse(client, "PING => PONG");
        }
        assert!(began.elapsed() >= Duration::from_millis(500));
    });
}

/// The other connections have booked the next minutes when the pipeline's second command asks.
#[test]
fn a_pipeline_that_has_begun_does_not_queue_behind_other_connections() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "1"]).unwrap();
    let mut admin = server.client().unwrap();
    converse(&mut admin, "ACL SETUSER u on >p ~* +@all maxrate=1 => OK");
    let mut clients = Vec::from_iter((0..200).map(|_| log_in(&server, "u")));
    clients[0].send_raw(&encode(&["INCR", "a"]).repeat(5)).unwrap();
    hear(&mut clients[0], "1");
    clients[1..].iter_mut().for_each(|client| client.send(&["INCR", "b"]).unwrap());
    (2..=5).for_each(|count| hear(&mut clients[0], &count.to_string()));
    assert!(admin.run("GET b").unwrap().flat().parse().unwrap_or(0) < 199);
}

#[test]
fn delayed_commands_go_with_their_client_and_run_once_the_limit_is_lifted() {
    let (directory, port) = (tempfile::tempdir().unwrap(), Port::reserve().unwrap());
    let flags = ["--cores", "1", "--metrics-port", &port.number.to_string()];
    let server = Server::start(directory.path(), &flags).unwrap();
    let mut admin = server.client().unwrap();
    converse(&mut admin, "ACL SETUSER u on >p ~* +@all maxrate=1 => OK");
    let [mut staying, mut leaving] = ["u", "u"].map(|user| log_in(&server, user));
    staying.send_raw(&encode(&["INCR", "a"]).repeat(1_000)).unwrap();
    leaving.send_raw(&encode(&["INCR", "b"]).repeat(1_000)).unwrap();
    drop(leaving);
    admin.await_reply("INFO userstats", "userstat_u:connections=1,").unwrap();
    converse(&mut admin, "ACL SETUSER u maxrate=0 => OK");
    (1..=1_000).for_each(|count| hear(&mut staying, &count.to_string()));
    assert!(admin.run("GET b").unwrap().flat().parse().unwrap_or(0) < 1_000);

    assert!(!await_page(&port, "/metrics", &["quoring_"]).unwrap().contains("user=\""));
    converse(&mut admin, "CONFIG SET metrics-by-user yes => OK");
    await_page(&port, "/metrics", &["quoring_user_connections{user=\"u\"} 1"]).unwrap();
}

#[test]
fn cli_passes_the_password_in_the_environment_and_all_else_as_arguments() {
    let directory = tempfile::tempdir().unwrap();
    let run = || {
        let words = "cli --at db:1 --user u --password secret --insecure --scan --pattern a*";
        let mut command = Command::new(ctl_binary().unwrap());
        let output = command.args(words.split(' ')).env("PATH", directory.path()).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    assert!(run().contains("neither redis-cli nor valkey-cli"));
    // `cp` writes the program, since a file that this process has open could not be executed.
    let [source, program] = ["script", "valkey-cli"].map(|name| directory.path().join(name));
    std::fs::write(&source, "#!/bin/sh\necho \"$REDISCLI_AUTH $*\"\n").unwrap();
    assert!(Command::new("cp").args([&source, &program]).status().unwrap().success());
    std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
    assert_eq!(run(), "secret -h db -p 1 --insecure --tls --user u --scan --pattern a*\n");
}
