//! Tests that a core leaves a processor that another process keeps busy.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use server::runtime::processors::{allowed, pin_thread};
use tests::harness::Server;
use tests::harness::server::binary;

/// The processors on which each core may run, as the kernel lists them.
fn affinities(server: &Server) -> Vec<String> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", server.id())).unwrap();
    let statuses =
        threads.flat_map(|it| std::fs::read_to_string(it.unwrap().path().join("status")));
    let list = |status: String| {
        let line = status.lines().find(|line| line.starts_with("Cpus_allowed_list:"))?;
        status.starts_with("Name:\tcore-").then(|| line.to_owned())
    };
    statuses.filter_map(list).collect()
}

#[test]
#[ignore = "needs two processors"]
fn core_gives_up_its_pinning_beside_a_busy_thread() {
    let [first, second, ..] = allowed().unwrap()[..] else { panic!("only one processor") };
    let mut command = Command::new("taskset");
    command.arg("-c").arg(format!("{first},{second}")).arg(binary().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--cores", "2", "--durability", "none"];
    let server = Server::start_by(command, directory.path(), &flags).unwrap();
    assert!(!server.said_at_start().contains("not pinned"));

    let (mut client, began) = (server.client().unwrap(), Instant::now());
    let (is_over, is_late) = (AtomicBool::new(false), || began.elapsed() > Duration::from_secs(60));
    std::thread::scope(|scope| {
        for processor in [first, second] {
            let (is_over, is_late) = (&is_over, &is_late);
            scope.spawn(move || {
                pin_thread(processor).unwrap();
                while !is_over.load(Ordering::Relaxed) && !is_late() {}
            });
        }
        while !affinities(&server).iter().any(|list| list.contains([',', '-'])) {
            assert!(!is_late(), "still pinned: {:?}", affinities(&server));
            // Enough work that the cores must take turns with the busy threads.
            for key in 0..20 {
                client.run(&format!("SETRANGE {key} 200000 x")).unwrap();
                client.run(&format!("DEL {key}")).unwrap();
            }
        }
        is_over.store(true, Ordering::Relaxed);
    });
}
