//! Tests the metrics port of a standalone server.

use std::collections::BTreeSet;
use std::io::Read;
use std::net::TcpStream;
use std::time::Duration;

use harness::client::Value;
use harness::metrics::{await_page, exchange, get};
use harness::ports::Port;
use harness::server::Server;
use tempfile::TempDir;

fn start(more: &[&str]) -> (Server, Port, TempDir) {
    let (directory, port) = (tempfile::tempdir().unwrap(), Port::reserve().unwrap());
    let number = port.number.to_string();
    let arguments = [&["--cores", "2", "--metrics-port", &number], more].concat();
    (Server::start(directory.path(), &arguments).unwrap(), port, directory)
}

#[test]
fn metrics_count_all_cores_and_show_no_secret() {
    for io in [&[][..], &["--io", "epoll"]] {
        let (server, port, _directory) =
            start(&[&["--requirepass", "hidden", "--latency-tracking", "yes"], io].concat());
        let mut client = server.client().unwrap();
        client.run("AUTH hidden").unwrap();
        (0..20).for_each(|key| drop(client.run(&format!("SET hidden{key} hidden")).unwrap()));
        client.run("INCR hidden0").unwrap();
        client.send(&["EVAL", "return redis.error_reply('hidden x')", "0"]).unwrap();
        assert!(matches!(client.read().unwrap(), Value::Error(_)));
        let parts = [
            "\nquoring_ready 1\n",
            "\nquoring_tiering_enabled 0\n",
            "\n# TYPE quoring_tiered_reads_total counter\n",
            "\nquoring_keys{db=\"0\"} 20\n",
            "\nquoring_connected_clients 1\n",
            "\nquoring_command_calls_total{command=\"set\"} 20\n",
            "\nquoring_command_duration_seconds_count{command=\"set\"} 20\n",
            "\nquoring_stage_duration_seconds_count{stage=\"log\"} 20\n",
            "\nquoring_stage_wait_seconds{stage=\"quorum\"} 0\n",
            "\nquoring_command_failed_total{command=\"incr\"} 1\n",
            "\nquoring_errors_total{code=\"other\"} 1\n",
            "\nquoring_writes_refused{state=\"no\"} 1\n",
        ];
        let page = await_page(&port, "/metrics", &parts).unwrap();
        assert!(!page.contains("hidden"), "{page}");
        assert!(!page.contains("field=\"tiered_"), "a field lacks its row in names.rs: {page}");
        let mut series = BTreeSet::new();
        for line in page.lines().filter(|line| !line.starts_with('#')) {
            let (name, value) = line.rsplit_once(' ').unwrap();
            assert!(value.parse::<f64>().is_ok() && series.insert(name), "{line}");
        }
        await_page(&port, "/readyz?verbose", &["ok"]).unwrap();
        server.stop().unwrap();
    }
}

#[test]
fn metrics_show_the_archive_and_its_rehearsal() {
    let archive = tempfile::tempdir().unwrap();
    let (server, port, _directory) =
        start(&["--archive", archive.path().to_str().unwrap(), "--archive-every", "1s"]);
    server.client().unwrap().run("SET key value").unwrap();
    let parts = [
        "\nquoring_archive_status{state=\"ok\"} 1\n",
        "\nquoring_archive_restorable_to_timestamp_seconds 1",
        "\nquoring_archive_lag_seconds ",
        "\nquoring_archive_gaps 0\n",
        "\nquoring_archive_rehearsal_status{state=\"none\"} 1\n",
    ];
    let page = await_page(&port, "/metrics", &parts).unwrap();
    server.stop().unwrap();
    // Dashboard and alert metrics must exist: in this output, or in the table for clusters.
    let rows = include_str!("../../../server/core/src/metrics/prometheus/names.rs");
    let users = concat!(
        include_str!("../../../tools/monitoring/dashboard.json"),
        include_str!("../../../tools/monitoring/alerts.yml")
    );
    for rest in users.split("quoring_").skip(1) {
        let name = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
        let family = name.trim_end_matches("_bucket");
        let is_here = page.contains(&format!("# TYPE quoring_{family} "));
        assert!(is_here || rows.contains(&format!(" \"{name}\",")), "{name}");
    }
}

#[test]
fn a_node_that_loads_is_healthy_and_not_ready() {
    let (server, port, directory) = start(&[]);
    server.kill().unwrap();
    // Startup blocks on this file.
    let segment = directory.path().join("core-0").join("0000000000000001.log");
    let written = std::fs::File::options().write(true).open(segment).unwrap();
    written.lock().unwrap();
    let arguments = ["--cores", "2", "--metrics-port", &port.number.to_string()];
    let mut server = Server::start_loading(directory.path(), &arguments).unwrap();
    assert_eq!(get(&port, "/healthz").unwrap(), (200, "ok\n".into()));
    let (status, why) = get(&port, "/readyz").unwrap();
    assert!(status == 503 && why.contains("loads its data"), "{status} {why}");
    let (_, page) = get(&port, "/metrics").unwrap();
    assert!(page.contains("\nquoring_loading 1\n") && page.contains("\nquoring_ready 0\n"));
    drop(written);
    server.await_ready().unwrap();
    assert!(server.said_at_start().contains(&format!("127.0.0.1:{}: scrapers", port.number)));
    await_page(&port, "/readyz", &["ok"]).unwrap();
}

#[test]
fn a_stuck_core_fails_the_probes() {
    let (server, port, _directory) = start(&["--enable-debug-command", "yes"]);
    let mut client = server.client().unwrap();
    client.send(&["DEBUG", "SLEEP", "60"]).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| await_page(&port, "/metrics", &["\nquoring_stuck_cores 1\n"]).unwrap());
        await_page(&port, "/healthz", &["has not answered for"]).unwrap();
    });
    assert_eq!((get(&port, "/healthz").unwrap().0, get(&port, "/readyz").unwrap().0), (503, 503));
}

#[test]
fn odd_requests_and_silent_connections_keep_no_probe_out() {
    let (_server, port, _directory) = start(&[]);
    let connect = |_| TcpStream::connect(("127.0.0.1", port.number)).unwrap();
    let mut silent: Vec<TcpStream> = (0..100).map(connect).collect();
    let long = format!("GET /metrics HTTP/1.1\r\nCookie: {}\r\n\r\n", "x".repeat(20_000));
    for (request, status) in [
        ("GET /healthz HTTP/1.0\n\n", 200),
        ("GET / HTTP/1.1\r\n\r\n", 404),
        ("POST /metrics HTTP/1.1\r\nContent-Length: 2\r\n\r\nab", 405),
        ("*1\r\n$4\r\nPING\r\n", 400),
        ("PING\r\n", 400),
        (&long, 431),
    ] {
        assert_eq!(exchange(&port, request.as_bytes()).unwrap().0, status, "{request:.40}");
    }
    assert_eq!(exchange(&port, b"HEAD /metrics HTTP/1.1\r\n\r\n").unwrap(), (200, String::new()));
    // The connection was closed to make room, not by a timeout.
    silent[0].set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    assert_eq!(silent[0].read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_port_that_is_taken_is_named() {
    let (_server, port, _directory) = start(&[]);
    let (other, number) = (tempfile::tempdir().unwrap(), port.number.to_string());
    let said = Server::refuses(other.path(), &["--metrics-port", &number]).unwrap();
    assert!(said.contains("--metrics-port") && said.contains(&number), "{said}");
}
