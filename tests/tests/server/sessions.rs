//! Tests clients that disconnect, half-close, or write everything before reading, at any moment: on
//! one core, on two, and at every node of a cluster.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use harness::cases::{check, everywhere, with_cores};
use harness::client::encode;
use harness::{Client, Value};

const WAIT_MAX: Duration = Duration::from_secs(60);

/// Sends the commands at once, half-closes, and returns all replies.
fn say_and_end(address: SocketAddr, commands: &[&str]) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    let text = commands.iter().map(|command| encode(&command.split(' ').collect::<Vec<_>>()));
    stream.write_all(&text.collect::<Vec<_>>().concat()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

fn await_value(client: &mut Client, command: &str, expected: Value) {
    let began = Instant::now();
    loop {
        let value = client.run(command).unwrap();
        if value == expected {
            return;
        }
        assert!(began.elapsed() < WAIT_MAX, "{command}: {value:?}, not {expected:?}");
    }
}

/// Waits until no other client is left at this node or at the leader.
fn await_alone(client: &mut Client) {
    let alone = |command: &str, client: &mut Client| {
        let Value::Bulk(text) = client.run(command).unwrap() else { panic!() };
        let text = String::from_utf8_lossy(&text).into_owned();
        text.contains("connected_clients:1\r\n") || text.lines().count() == 1
    };
    let began = Instant::now();
    while !(alone("INFO clients", client) && alone("CLIENT LIST", client)) {
        assert!(began.elapsed() < WAIT_MAX, "clients that left are still there");
    }
}

#[test]
fn clients_that_left_take_no_elements() {
    everywhere(|address| {
        let mut client = Client::connect(address).unwrap();
        for command in ["BLPOP q", "BLMOVE q gone LEFT LEFT", "BLPOP other q", "BZPOPMIN q"] {
            for n in 0..40 {
                let mut leaving = Client::connect(address).unwrap();
                let text = command.replace('q', &format!("q{n}"));
                leaving.send(&format!("{text} 0").split(' ').collect::<Vec<_>>()).unwrap();
            }
            await_alone(&mut client);
            for n in 0..40 {
                let (push, count) = match command.starts_with("BZ") {
                    true => (format!("ZADD q{n} 1 job"), format!("ZCARD q{n}")),
                    false => (format!("RPUSH q{n} job"), format!("LLEN q{n}")),
                };
                check(&mut client, &push, Value::Integer(1));
                check(&mut client, &count, Value::Integer(1));
                check(&mut client, &format!("DEL q{n}"), Value::Integer(1));
            }
        }
    });
}

/// Covers any core for key, client and pusher. Occasionally one core has the push before the kernel
/// reports the disconnect to another, and that element is lost.
#[test]
fn a_push_right_behind_the_end_of_a_waiting_client_stays() {
    const ROUNDS: usize = 400;
    with_cores(&[], |server| {
        let mut lost = 0;
        let mut pushers = [server.client().unwrap(), server.client().unwrap()];
        for n in 0..ROUNDS {
            let (key, pusher) = (format!("q{}", n % 8), &mut pushers[n / 8 % 2]);
            let mut leaving = TcpStream::connect(server.address()).unwrap();
            leaving.write_all(&encode(&["BLPOP", &key, "0"])).unwrap();
            await_blocked(pusher);
            // A close is not enough while a process spawned by another test holds the socket.
            leaving.shutdown(Shutdown::Both).unwrap();
            drop(leaving);
            check(pusher, &format!("RPUSH {key} job"), Value::Integer(1));
            lost += usize::from(pusher.run(&format!("LPOP {key}")).unwrap() == Value::Null);
        }
        // Half would be lost if disconnects had no priority.
        assert!(lost * 20 < ROUNDS, "{lost} of {ROUNDS}");
    });
}

#[test]
fn commands_before_the_end_of_a_stream_are_run_and_answered() {
    everywhere(|address| {
        let mut client = Client::connect(address).unwrap();
        for counter in ["a", "b", "c", "d"] {
            let answer = say_and_end(address, &[&format!("INCR {counter}")[..]; 200]);
            let expected: String = (1..=200).map(|n| format!(":{n}\r\n")).collect();
            assert_eq!(answer, expected);
        }
        // A command that would block ends the session; one that can be served runs.
        let served = "*2\r\n$4\r\nlist\r\n$1\r\nx\r\n";
        for list in ["list", "another"] {
            let pop = format!("BLPOP {list} 0");
            let push = format!("RPUSH {list} x");
            let said = say_and_end(address, &[&push, &pop, "PING", &pop, "SET never 1"]);
            let served = served.replace("$4\r\nlist", &format!("${}\r\n{list}", list.len()));
            assert_eq!(said, format!(":1\r\n{served}+PONG\r\n"));
        }
        // A WAIT for zero replicas completes.
        let said = say_and_end(address, &["SET before 1", "WAIT 0 0", "SET behind 1"]);
        assert!(said.starts_with("+OK\r\n:") && said.ends_with("\r\n+OK\r\n"), "{said}");
        await_alone(&mut client);
        check(&mut client, "EXISTS never list another", Value::Integer(0));
    });
}

/// Some commands are node-local, and there are more than a node forwards at once.
#[test]
fn long_pipelines_of_all_kinds_are_answered_to_their_end() {
    const ROUNDS: usize = 300;
    everywhere(|address| {
        let round = ["INCR count", "ECHO x", "CONFIG GET nosuch", "INCR count", "CLIENT GETNAME"];
        let answer = say_and_end(address, &round.repeat(ROUNDS));
        let expected = (0..ROUNDS).map(|n| {
            let (first, second) = (2 * n + 1, 2 * n + 2);
            format!(":{first}\r\n$1\r\nx\r\n*0\r\n:{second}\r\n$-1\r\n")
        });
        assert_eq!(answer, expected.collect::<String>());
        let answer = say_and_end(address, &vec!["INCR long"; 30_000]);
        assert!(answer == (1..=30_000).map(|n| format!(":{n}\r\n")).collect::<String>());
        let watched = ["WATCH k", "CONFIG GET nosuch", "MULTI", "SET k 1", "EXEC", "PING"];
        let answer = say_and_end(address, &watched);
        assert_eq!(answer, "+OK\r\n*0\r\n+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n+PONG\r\n");
    });
}

/// A command that waits for the end of a pause does not run once its client has left.
#[test]
fn clients_that_leave_during_a_pause_take_nothing() {
    everywhere(|address| {
        let mut client = Client::connect(address).unwrap();
        for list in ["one", "two"] {
            check(&mut client, &format!("RPUSH {list} job"), Value::Integer(1));
            check(&mut client, "CLIENT PAUSE 600000 WRITE", Value::ok());
            let (pop, wait) = (format!("LPOP {list}"), format!("BLPOP {list} 0"));
            let read = vec!["GET none"; 20_000];
            for commands in [
                &[&pop[..]][..],
                &[&wait],
                &["MULTI", &pop, "EXEC"],
                &[&pop, "CONFIG GET port", &pop],
                &[&read[..], &[&pop]].concat(),
            ] {
                let answer = say_and_end(address, commands);
                assert!(!answer.contains("job"), "{commands:?}: {answer}");
                let mut leaving = Client::connect(address).unwrap();
                for command in commands {
                    leaving.send(&command.split(' ').collect::<Vec<_>>()).unwrap();
                }
            }
            await_alone(&mut client);
            check(&mut client, "CLIENT UNPAUSE", Value::ok());
            check(&mut client, &format!("LPOP {list}"), Value::bulk("job"));
        }
    });
}

#[test]
fn silent_writes_before_a_close_are_done() {
    const KEYS: usize = 10_000;
    everywhere(|address| {
        let mut text = encode(&["CLIENT", "REPLY", "OFF"]);
        (0..KEYS).for_each(|n| text.extend(encode(&["SET", &format!("silent:{n}"), "1"])));
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(&text).unwrap();
        drop(stream);
        let mut client = Client::connect(address).unwrap();
        await_value(&mut client, "DBSIZE", Value::Integer(KEYS as i64));
    });
}

/// Client libraries pipeline this way.
#[test]
fn clients_may_write_everything_before_they_read() {
    everywhere(|address| {
        let mut client = Client::connect(address).unwrap();
        let (large, small) = ("x".repeat(8 << 20), "y".repeat(1 << 10));
        for key in ["one", "two"] {
            check(&mut client, &format!("SET {key} {large}"), Value::ok());
            for _ in 0..3 {
                client.send(&["GET", key]).unwrap();
                client.send(&["SET", "other", &large]).unwrap();
            }
            for _ in 0..3 {
                assert!(client.read().unwrap() == Value::bulk(&large));
                assert_eq!(client.read().unwrap(), Value::ok());
            }
            check(&mut client, &format!("SET {key} {small}"), Value::ok());
            client.send_raw(&encode(&["GET", key]).repeat(83_000)).unwrap();
            for _ in 0..83_000 {
                assert!(client.read().unwrap() == Value::bulk(&small));
            }
        }
    });
}

/// A blocked client is served before the pusher's own next command, as on a single thread.
#[test]
fn waiting_clients_are_served_before_the_next_command() {
    const KEYS: usize = 12;
    everywhere(|address| {
        let mut pusher = Client::connect(address).unwrap();
        for (push, pop, wait) in [
            ("LPUSH KEY x", "LPOP KEY", "BLPOP KEY 0"),
            ("LPUSH KEY x", "LRANGE KEY 0 -1", "BRPOP none1 none2 none3 KEY 0"),
            ("LPUSH KEY x", "EXISTS KEY", "BLMPOP 0 3 none1 none2 KEY LEFT"),
            ("RPUSH KEY x", "LPOP KEY", "BLMOVE KEY KEY:to LEFT RIGHT 0"),
            ("RPUSH KEY x", "LLEN KEY", "BRPOPLPUSH KEY to 0"),
            ("ZADD KEY 1 x", "ZPOPMIN KEY", "BZPOPMAX KEY none1 none2 0"),
            ("ZADD KEY 1 x", "ZCARD KEY", "BZMPOP 0 2 none1 KEY MIN COUNT 9"),
        ] {
            for n in 0..KEYS {
                let key = format!("wanted:{n}");
                let words =
                    |text: &str| encode(&text.replace("KEY", &key).split(' ').collect::<Vec<_>>());
                let mut waiting = Client::connect(address).unwrap();
                waiting.send_raw(&words(wait)).unwrap();
                await_blocked(&mut pusher);
                let (multi, exec) = match n % 2 {
                    0 => (words("PING"), words("PING")),
                    _ => (words("MULTI"), words("EXEC")),
                };
                pusher.send_raw(&[multi, words(push), exec, words(pop)].concat()).unwrap();
                (0..3).for_each(|_| drop(pusher.read().unwrap()));
                let rest = pusher.read().unwrap();
                let nothing = [Value::Null, Value::Integer(0), Value::Array(Vec::new())];
                assert!(nothing.contains(&rest), "{wait} was passed over: {pop} gives {rest:?}");
                assert_ne!(waiting.read().unwrap(), Value::Null);
            }
        }
    });
}

fn await_blocked(client: &mut Client) {
    let began = Instant::now();
    loop {
        let Value::Bulk(list) = client.run("CLIENT LIST").unwrap() else { panic!() };
        if String::from_utf8_lossy(&list).contains(" flags=b ") {
            return;
        }
        assert!(began.elapsed() < WAIT_MAX, "nobody waits");
    }
}
