//! Tests the metrics port of cluster nodes, and the metrics of write stages.

use std::process::Command;
use std::time::{Duration, Instant};

use harness::cluster::Cluster;
use harness::metrics::{await_page, get};
use harness::ports::Port;
use harness::server::binary;

#[test]
fn followers_are_ready_until_the_majority_is_lost() {
    let mut cluster = Cluster::prepare(3, &[]).unwrap();
    let ports = [(); 3].map(|()| Port::reserve().unwrap());
    for (place, port) in ports.iter().enumerate() {
        cluster.more = vec!["--metrics-port".into(), port.number.to_string()];
        cluster.launch_node(place, Command::new(binary().unwrap())).unwrap();
    }
    cluster.await_ready().unwrap();
    for port in &ports {
        await_page(port, "/readyz", &["ok"]).unwrap();
        let parts = ["\nquoring_shard_term{shard=\"3\"} ", "\nquoring_entries_applied "];
        await_page(port, "/metrics", &parts).unwrap();
    }
    (1..3).for_each(|place| cluster.kill(place).unwrap());
    let parts = [
        "\nquoring_ready 0\n",
        "\nquoring_leader 0\n",
        "\nquoring_peer_link{node=\"2\",state=\"down\"} 1\n",
    ];
    await_page(&ports[0], "/metrics", &parts).unwrap();
    assert_eq!(get(&ports[0], "/readyz").unwrap().0, 503);
    await_page(&ports[0], "/healthz", &["ok"]).unwrap();
}

#[test]
fn stopped_followers_show_as_the_quorum_stage_and_then_as_a_lost_lead() {
    // The lease must outlast a slow flush while the followers are paused: without it INFO waits.
    let cluster = Cluster::start_with(3, &["--election-timeout-ms", "10000"]).unwrap();
    let leader = cluster.leader().unwrap();
    let server = |place: usize| cluster.servers[place].as_ref().unwrap();
    let signal =
        |signal| (0..3).filter(|it| *it != leader).for_each(|it| server(it).signal(signal));
    let [mut writer, mut operator] = [(); 2].map(|()| server(leader).client().unwrap());
    operator.run("CONFIG SET latency-monitor-threshold 200").unwrap();
    writer.run("SET first v").unwrap();
    signal(libc::SIGSTOP);
    let (began, mut sent) = (Instant::now(), 0);
    loop {
        let info = operator.run("INFO stages").unwrap().flat();
        let (_, rest) = info.split_once("stage_quorum_wait_ms:").unwrap();
        match rest.trim().parse::<u64>().unwrap() {
            200.. => break,
            // A follower may confirm a write before the signal has stopped it.
            0 => sent += usize::from(writer.send(&["SET", "held", "v"]).is_ok()),
            _ => {}
        }
        assert!(began.elapsed() < Duration::from_secs(60), "{info}");
        std::thread::sleep(Duration::from_millis(20));
    }
    signal(libc::SIGCONT);
    (0..sent).for_each(|_| assert_eq!(writer.read().unwrap().flat(), "OK"));
    operator.await_reply("SLOWLOG STAGES -1", "command set key held outcome released").unwrap();
    operator.await_reply("LATENCY DOCTOR", "- stage-quorum: ").unwrap();
    let entries = operator.run("SLOWLOG STAGES -1").unwrap().flat();
    let times = entries.split("quorum_usec ").skip(1).filter_map(|rest| rest.split(' ').next());
    assert!(times.map(|us| us.parse::<u64>().unwrap()).max() >= Some(200_000), "{entries}");

    signal(libc::SIGSTOP);
    // The node disconnects all clients when it steps down.
    while writer.run("SET lost v").is_ok() {
        assert!(began.elapsed() < Duration::from_secs(120), "writes go on without a majority");
    }
    let lost = "command set key lost outcome lead-lost";
    let ask = |_| server(leader).client().and_then(|mut it| it.await_reply("SLOWLOG STAGES", lost));
    let is_shown = (0..3).map(ask).any(|shown| shown.is_ok());
    signal(libc::SIGCONT);
    assert!(is_shown);
}

#[test]
fn follower_without_a_leader_tells_since_when() {
    let mut cluster = harness::Cluster::start(3).unwrap();
    let survivor = (cluster.leader().unwrap() + 1) % 3;
    cluster.await_info(survivor, |info| !info.contains("master_link_down_since_seconds")).unwrap();
    (0..3).filter(|node| *node != survivor).for_each(|node| cluster.kill(node).unwrap());
    let seconds = |info: &str| {
        let rest = info.split_once("master_link_status:down\r\nmaster_link_down_since_seconds:")?.1;
        rest.lines().next()?.parse::<u64>().ok()
    };
    cluster.await_info(survivor, |info| seconds(info) >= Some(1)).unwrap();
}
