//! Tests `quoring-bench` against misbehaving mock servers and the real one.
#![allow(clippy::unwrap_used)] // A test stops at the first thing that is not as it should be.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::certificates::Authority;
use harness::ports::Port;
use harness::server::{Server, forbid_io_uring};
use serde_json::Value;

const SHORT: &str = "--warm-up 0 --duration 500ms --timeout 60s --quiet";

fn program(arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quoring-bench"));
    command.args(arguments.split_whitespace());
    command
}

/// Returns the exit code and output.
fn finish(command: &mut Command) -> (i32, String) {
    let output = command.output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), said)
}

/// Also returns the JSON report.
fn measure(mut command: Command) -> (i32, String, Value) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (code, said) = finish(command.arg("--json").arg(file.path()));
    let run = serde_json::from_reader(file.as_file()).unwrap_or_else(|_| panic!("{said}"));
    (code, said, run)
}

fn number(run: &Value, path: &str) -> f64 {
    run.pointer(&format!("/stages/0/{path}")).and_then(Value::as_f64).unwrap()
}

/// A server that answers one command at a time, and closes the connection for `None`.
fn mock(answer: impl FnMut(&[String]) -> Option<String> + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, answer) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(answer)));
    let serve = move |stream: TcpStream| -> Option<()> {
        stream.set_nodelay(true).ok()?;
        let mut input = BufReader::new(&stream);
        loop {
            let words = read_command(&mut input)?;
            let reply = match words[0].as_str() {
                "PING" => "+PONG\r\n".into(),
                "INFO" => "-NOPERM no\r\n".into(),
                _ => answer.lock().unwrap()(&words)?,
            };
            (&stream).write_all(reply.as_bytes()).ok()?;
        }
    };
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            std::thread::spawn(move || serve(stream));
        }
    });
    address.to_string()
}

fn read_command(input: &mut BufReader<&TcpStream>) -> Option<Vec<String>> {
    let count = |input: &mut BufReader<&TcpStream>| {
        input.by_ref().lines().next()?.ok()?[1..].parse::<usize>().ok()
    };
    let word = |input: &mut BufReader<&TcpStream>| {
        let mut bytes = vec![0; count(input)? + 2];
        input.read_exact(&mut bytes).ok()?;
        Some(String::from_utf8(bytes).ok()?.trim_end().to_owned())
    };
    (0..count(input)?).map(|_| word(input)).collect()
}

fn stalling_once(stall: Duration) -> String {
    let mut stall = Some(stall);
    mock(move |_| {
        stall.take().inspect(|stall| std::thread::sleep(*stall));
        Some("+OK\r\n".into())
    })
}

/// Of 1,000 operations in 2 s, those of the first second wait for its end: a tenth for over 0.8 s.
/// A closed loop sends one meanwhile.
#[test]
fn an_open_loop_counts_the_whole_stall() {
    let run = |more: &str| {
        let at = stalling_once(Duration::from_secs(1));
        measure(program(&format!("--at {at} -w set -c 1 -q --warm-up 0 {more}"))).2
    };
    std::thread::scope(|scope| {
        for io in ["", "--io epoll"] {
            scope.spawn(move || {
                let open = run(&format!("-d 2s --rate 500 {io}"));
                assert!(number(&open, "all/p90_us") > 790_000.0, "{open}");
                assert!(number(&open, "all/done") <= 1_000.0);
            });
        }
        // The stall outlasts the stage: all but the first are never sent, and count too.
        scope.spawn(|| {
            let open = run("-d 500ms --rate 1000");
            // A client that stalls from before the end until the reply sends a second operation.
            assert!((498.0..=499.0).contains(&number(&open, "unsent")), "{open}");
            assert!(number(&open, "all/p50_us") > 245_000.0, "{open}");
        });
        let closed = run("-d 4s");
        assert!(number(&closed, "all/p50_us") < 500_000.0 && number(&closed, "all/max_us") > 1e6);
    });
}

#[test]
fn redirects_and_passing_errors_are_followed() {
    let mut is_asking = false;
    let last = mock(move |words| {
        let was_asking = std::mem::replace(&mut is_asking, words[0] == "ASKING");
        Some(if is_asking || was_asking { "+OK\r\n" } else { "-ERR not asked\r\n" }.into())
    });
    let mut refusals = ["TRYAGAIN a", "CLUSTERDOWN b"].into_iter();
    let second = mock(move |_| match refusals.next() {
        Some(refusal) => Some(format!("-{refusal}\r\n")),
        None => Some(format!("-ASK 12182 {last}\r\n")),
    });
    let moved = Arc::new(Mutex::new(0));
    let counter = moved.clone();
    let first = mock(move |_| {
        *counter.lock().unwrap() += 1;
        Some(format!("-MOVED 12182 {second}\r\n"))
    });
    let mut command = program(&format!("--at {first} -c 1 --warm-up 0 -d 3s -q"));
    command.args(["--command", "SADD {foo}<number> <key>"]);
    let (code, said, run) = measure(command);
    assert_eq!(
        (code, number(&run, "all/errors"), number(&run, "retries")),
        (0, 0.0, 2.0),
        "{said}"
    );
    assert_eq!(*moved.lock().unwrap(), 1);
}

#[test]
fn a_server_that_stops_answering_for_good_fails_the_run() {
    let mut answers = 0..5;
    // An empty string sends no reply.
    let at = mock(move |_| Some(answers.next().map_or("", |_| "+OK\r\n").into()));
    let more = "-w set -c 1 --rate 100 --warm-up 0 -d 2s --timeout 3s -q";
    let (code, said, run) = measure(program(&format!("--at {at} {more}")));
    assert!(code == 1 && said.contains("never sent: the server did not answer"), "{said}");
    assert!(number(&run, "down_since_s") > 0.0, "{said}");
}

/// A store of strings. `fault` sees the number of each write, and says whether it is kept and
/// whether it is answered.
fn store(fault: fn(u64) -> (bool, bool)) -> String {
    let (mut values, mut writes) = (HashMap::new(), 0);
    mock(move |words| {
        let [_, key, value] = words else {
            let found =
                values.get(&words[1]).map(|it: &String| format!("${}\r\n{it}\r\n", it.len()));
            return Some(found.unwrap_or("$-1\r\n".into()));
        };
        writes += 1;
        let (is_kept, is_answered) = fault(writes);
        if is_kept {
            values.insert(key.clone(), value.clone());
        }
        is_answered.then(|| "+OK\r\n".into())
    })
}

#[test]
fn verify_finds_lost_writes_and_allows_those_in_doubt() {
    let run = |at: String| {
        let more = "-w set --keys 20 --verify -c 4 -P 2 --threads 2 --value-size 24-200";
        measure(program(&format!("--at {at} {more} --warm-up 0 -d 3s -q")))
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (code, said, _) = run(store(|write| (write <= 20, true)));
            assert!(code == 1 && said.contains("has write 1 after write"), "{said}");
        });
        let (code, said, run) = run(store(|n| (n <= 20 || n % 14 != 0, n <= 20 || n % 7 != 0)));
        assert!(code == 0 && said.contains("verify: ok; 20 reads checked"), "{said}");
        assert!(number(&run, "disconnects") > 0.0 && number(&run, "all/errors") > 0.0, "{said}");
    });
}

#[test]
fn each_workload_runs_without_errors() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--durability", "none"]).unwrap();
    let (_, presets) = finish(&mut program("workloads"));
    let names = presets.lines().filter_map(|line| line.strip_prefix('[')?.strip_suffix(']'));
    let names: Vec<&str> = names.filter(|name| !name.starts_with('[')).collect();
    assert_eq!(names.len(), 25);
    std::thread::scope(|scope| {
        for (db, name) in names.iter().enumerate() {
            let (at, db) = (server.address(), db % 16);
            scope.spawn(move || {
                let more = format!("--at {at} --db {db} -w {name} --keys 100 -c 1 --rate 100");
                let (_, said, run) = measure(program(&format!("{more} {SHORT}")));
                assert_eq!(number(&run, "all/errors"), 0.0, "{said}");
                assert!(*name == "cache" || number(&run, "all/misses") == 0.0, "{said}");
                assert!(number(&run, "all/max_us") > 0.0, "{said}");
            });
        }
    });
    let mut client = server.client().unwrap();
    client.run("SELECT 12").unwrap();
    assert_eq!(client.run("HLEN ycsb:000000000099").unwrap().flat(), "10");
}

#[test]
fn finished_jobs_leave_no_keys() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--durability", "none"]).unwrap();
    let (at, mut client) = (server.address(), server.client().unwrap());
    for (name, queue) in [("queues", "000000000000"), ("queues-tagged", "{000000000000}")] {
        let (_, said, run) =
            measure(program(&format!("--at {at} -w {name} --keys 1 -c 4 {SHORT}")));
        assert_eq!(number(&run, "all/errors") + number(&run, "all/misses"), 0.0, "{said}");
        let kept = ["id", "events", "marker"].map(|key| format!("bench:queue:{queue}:{key}"));
        assert_eq!(client.run(&format!("DEL {}", kept.join(" "))).unwrap().flat(), "3");
        assert_eq!(client.run("DBSIZE").unwrap().flat(), "0");
    }
}

#[test]
fn a_transaction_is_one_operation_and_fails_with_its_first_error() {
    for (queued, executed, error) in [
        ("+QUEUED", "*1\r\n:1", None),
        ("+QUEUED", "*2\r\n-ERR inner\r\n:1", Some("ERR inner")),
        ("-ERR early", "-EXECABORT", Some("ERR early")),
    ] {
        let transactions = Arc::new(Mutex::new(Vec::new()));
        let (seen, mut open) = (transactions.clone(), Vec::new());
        // Replies only at EXEC, so a client that waits earlier times out.
        let at = mock(move |words| {
            if words[0] != "EXEC" {
                open.push(words.to_vec());
                return Some(String::new());
            }
            let queued = format!("{queued}\r\n").repeat(open.len() - 1);
            seen.lock().unwrap().push(std::mem::take(&mut open));
            Some(format!("+OK\r\n{queued}{executed}\r\n"))
        });
        let more = "-w sessions --no-load -c 1 --rate 100";
        let (_, said, run) = measure(program(&format!("--at {at} {more} {SHORT}")));
        let errors = run["stages"][0]["errors"].as_object().unwrap();
        assert!(errors.keys().eq(error), "{said}");
        let transactions = transactions.lock().unwrap();
        assert!(number(&run, "all/done") + number(&run, "all/errors") <= transactions.len() as f64);
        for commands in transactions.iter() {
            assert!(commands[0] == ["MULTI"] && (3..=11).contains(&commands.len()));
            for pair in commands[1..].chunks(2) {
                assert!(pair[0][0] == "HSET" && pair[1] == ["EXPIRE", &pair[0][1], "1800"]);
            }
        }
    }
}

#[test]
#[ignore = "needs openssl"]
fn large_values_pass_tls_and_a_login_also_without_io_uring() {
    let (directory, port) = (tempfile::tempdir().unwrap(), Port::reserve().unwrap());
    let ca = Authority::create().unwrap();
    let flags = ca.server_flags(port.number, "--durability none --requirepass secret");
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let _server = Server::start(directory.path(), &flags).unwrap();
    let at = format!("--at 127.0.0.1:{} --cacert @ca.crt", port.number);
    let at = ca.words(&format!("{at} --cert @client.crt --key @client.key")).join(" ");
    let (code, said) = finish(&mut program(&at));
    assert!(code == 2 && said.contains("requires a password"), "{said}");
    for is_forbidden in [false, true] {
        let more = "--user default --password secret --verify --keys 4 --value-size 1mb-6mb -c 2";
        let mut command = program(&format!("{at} {more} {SHORT}"));
        if is_forbidden {
            forbid_io_uring(&mut command);
        }
        let (_, said, run) = measure(command);
        assert!(said.contains("verify: ok") && number(&run, "all/errors") == 0.0, "{said}");
        assert!(!is_forbidden || run["io"] == "epoll");
    }
}

#[test]
fn saved_runs_are_compared_and_drawn() {
    let (directory, at) = (tempfile::tempdir().unwrap(), mock(|_| Some("+OK\r\n".into())));
    let run = |arguments: &str| finish(program(arguments).current_dir(directory.path()));
    let mix =
        "\u{feff}keys = 5\r\n[[operation]]\r\nname = '<b>'\r\ncommand = 'SET <key> \"a b\"'\r\n";
    std::fs::write(directory.path().join("mix.toml"), mix).unwrap();
    let (_, said) = run(&format!("--at {at} -w mix.toml -c 2 --rate max,50% {SHORT} --json a"));
    assert!(said.contains("5 keys"), "{said}");
    let (code, said) = run("compare a a --html page --csv rows");
    assert!(code == 0 && said.contains(" 1.00\n"), "{said}");
    let read = |name: &str| std::fs::read_to_string(directory.path().join(name)).unwrap();
    let page = read("page");
    assert_eq!(page.matches("<svg class='plot wide'").count(), 3);
    assert!(page.contains("&lt;b&gt;") && !page.contains("NaN") && !page.contains("http"));
    assert_eq!(read("rows").lines().count(), 1 + 2 * 2 * 2);
    for (arguments, part) in [
        ("-w none", "is none of cache, get, "),
        ("--command <x>", "<x> is none of"),
        ("--rate 50%", "needs `max` before it"),
        ("-w incr --verify", "operation `INCR` sends `incr "),
        ("--html none/page", "cannot write none/page"),
    ] {
        let (code, said) = run(&format!("--at {at} {arguments}"));
        assert!(code == 2 && said.contains(part), "{said}");
    }
}
