use std::time::Duration;

use super::*;

fn run(flags: &str) -> Result<Row> {
    let options =
        Options::try_parse_from(format!("model --duration 0 --keys 100 {flags}").split(' '))?;
    let workload = Workload::named(&options.loads[0], &options.settings)?;
    let rate = if let Rate::PerSecond(rate) = options.rate { Some(rate) } else { None };
    cell::run(&options, &workload, options.cores[0].into(), rate)
}

fn is_near(found: f64, expected: f64) -> bool {
    (found / expected - 1.0).abs() < 0.1
}

#[test]
fn each_load_runs_in_each_mode() {
    for load in Options::parse_from(["model"]).loads {
        for mode in ["none", "durable", "cluster"] {
            let row = run(&format!("--cores 3 --clients 2 --loads {load} --mode {mode}")).unwrap();
            assert!(row.per_second > 0.0 && row.mesh_messages > 0.0, "{load}, {mode}");
            assert!(mode != "none" || row.log_writes == 0.0, "{load}");
        }
    }
}

#[test]
fn shared_connection_and_lone_client_run_at_each_node() {
    for load in ["set", "multi", "script"] {
        for mode in ["durable", "cluster", "follower"] {
            for clients in ["--shared --rate 10k --shards 4", "--total-clients 1 --shards 1"] {
                let flags = format!("--cores 2 --loads {load} --mode {mode} {clients}");
                assert!(run(&flags).unwrap().log_writes > 0.0, "{flags}");
            }
        }
    }
}

// In the following tests one constant is so large that measured times do not matter.

#[test]
fn cores_work_in_parallel() {
    let row = run("--cores 4 --loads get --send-ns 100000000 --round-trips 60").unwrap();
    assert!(is_near(row.per_second, 4.0 * 10.0 * row.busy_mean), "{}", row.per_second);
    assert!(row.busy_mean > 0.5 && row.busy_max < 1.1, "{}", row.busy_mean);
}

#[test]
fn cores_share_one_disk() {
    let flags = "--cores 4 --loads set --mode durable --round-trips 60";
    let row = run(&format!("{flags} --disk-writes-per-second 50")).unwrap();
    assert!(is_near(row.log_writes * row.per_second, 50.0), "{}", row.log_writes);
}

#[test]
fn open_loop_keeps_its_rate_and_pays_the_network_twice() {
    let row = run("--cores 2 --loads get --rate 100 --network-us 100000 --round-trips 30").unwrap();
    assert!(is_near(row.per_second, 100.0) && is_near(row.p50_us, 200_000.0), "{}", row.per_second);
}

#[test]
fn shared_connection_does_not_wait_for_replies() {
    let flags = "--cores 1 --loads get --shared --rate 100 --network-us 100000";
    let row = run(&format!("{flags} --round-trips 1500")).unwrap();
    assert!(is_near(row.per_second, 100.0) && is_near(row.p50_us, 200_000.0), "{}", row.per_second);
}

#[test]
fn follower_adds_a_round_trip_to_a_write() {
    let flags = "--cores 1 --loads set --total-clients 1 --no-archive --network-us 10000";
    let p50_us = |mode| run(&format!("{flags} --mode {mode}")).unwrap().p50_us;
    assert!(is_near(p50_us("cluster"), 40_000.0) && is_near(p50_us("follower"), 60_000.0));
}

/// Without polling, a lone SET wakes its core twice: for the request, and for the finished write.
#[test]
fn polling_saves_wake_ups() {
    let flags = "--cores 1 --loads set --mode durable --total-clients 1 --no-archive";
    let wake_ups = |more| run(&format!("{flags} --round-trips 300{more}")).unwrap().wake_ups;
    assert!(is_near(wake_ups(" --no-polling"), 2.0) && wake_ups("") < 1.2);
}

/// Each of three nodes writes once a millisecond, which is once for four SETs.
#[test]
fn distant_nodes_space_their_writes() {
    let flags = "--cores 4 --loads set --mode cluster --no-archive --total-clients 200";
    let row = run(&format!("{flags} --network-us 5000 --rate 4k")).unwrap();
    assert!(row.log_writes < 1.0, "{}", row.log_writes);
}

#[test]
fn error_reply_fails_the_run() {
    let options = Options::parse_from(["model"]);
    let bench = quoring_bench::options::Options::parse_from(["bench", "--command", "GET"]);
    let error = cell::run(&options, &Workload::new(&bench).unwrap(), 1, None).err().unwrap();
    assert!(error.to_string().contains("wrong number of arguments"), "{error}");
}

#[test]
fn time_off_the_processor_is_not_charged() {
    let used_ns = clock::time_turn(7, || {
        std::thread::sleep(Duration::from_millis(200));
        assert!((7..100_000_000).contains(&clock::virtual_ns()));
    });
    assert!(used_ns < 100_000_000, "{used_ns}");
}
