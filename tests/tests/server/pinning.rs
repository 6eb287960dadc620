//! Tests on which processors the server's threads run.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use base::config::cpu_list::format_cpu_list;
use harness::Server;
use harness::server::binary;
use runtime::processors::{allowed, pin_thread};

/// The processors on which the threads of a name may run, as the kernel lists them.
fn affinities(server: &Server, name: &str) -> Vec<String> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", server.id())).unwrap();
    let statuses =
        threads.flat_map(|it| std::fs::read_to_string(it.unwrap().path().join("status")));
    let list = |status: String| {
        let line = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:\t"))?;
        status.starts_with(&format!("Name:\t{name}")).then(|| line.to_owned())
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
        while !affinities(&server, "core-").iter().any(|list| list.contains([',', '-'])) {
            assert!(!is_late(), "still pinned: {:?}", affinities(&server, "core-"));
            // Enough work that the cores must take turns with the busy threads.
            for key in 0..20 {
                client.run(&format!("SETRANGE {key} 200000 x")).unwrap();
                client.run(&format!("DEL {key}")).unwrap();
            }
        }
        is_over.store(true, Ordering::Relaxed);
    });
}

#[test]
#[ignore = "needs two processors"]
fn listed_cpus_run_the_cores_and_the_others_the_background_work() {
    let [ref spare @ .., last] = allowed().unwrap()[..] else { panic!("no processor") };
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--cores", "1", "--cpus", &last.to_string()];
    let server = Server::start(directory.path(), &flags).unwrap();
    assert_eq!(affinities(&server, "core-"), [last.to_string()]);
    let (began, spare) = (Instant::now(), [format_cpu_list(spare)]);
    while affinities(&server, "purger") != spare {
        assert!(began.elapsed() < Duration::from_secs(60), "{:?}", affinities(&server, "purger"));
        std::thread::sleep(Duration::from_millis(10));
    }
}
