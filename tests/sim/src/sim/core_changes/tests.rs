use base::limits::{CORE_CALM_NS, CORE_TRIAL_NS, GATHERED_SUBSCRIPTIONS_MAX, RELOCATION_COMMANDS};

use crate::sim::manual_node::{ManualDriver, client, config, key};
use crate::sim::node::QueuedInput;

const ADMIN: u32 = 0;

fn start(cores: usize, clients: u32) -> ManualDriver {
    let mut config = config(cores);
    (config.cores_min, config.enable_debug) = (Some(1), base::config::DebugAccess::Yes);
    ManualDriver::start(config, clients)
}

fn ask(driver: &mut ManualDriver, number: u32, commands: &str) -> String {
    driver.send(number, (commands.replace("; ", "\r\n") + "\r\n").into());
    driver.settle();
    driver.text(number)
}

fn figure(driver: &mut ManualDriver, name: &str) -> u64 {
    let info = ask(driver, ADMIN, "INFO everything");
    info.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(':')).unwrap().parse().unwrap()
}

/// Returns the number of active cores after these samples.
fn load(driver: &mut ManualDriver, core: u16, samples: &[u8]) -> u64 {
    for percent in samples {
        driver.now_ns += 30_000_000;
        driver.node.add(core, QueuedInput::Load(*percent));
        driver.settle();
    }
    figure(driver, "active_cores")
}

fn pass_period(driver: &mut ManualDriver) -> u64 {
    driver.now_ns += CORE_CALM_NS;
    load(driver, 0, &[0])
}

fn activate(driver: &mut ManualDriver, count: u64) {
    ask(driver, ADMIN, &format!("DEBUG ACTIVE-CORES {count}"));
    assert_eq!(figure(driver, "active_cores"), count);
}

#[test]
fn cores_join_under_load_and_leave_after_a_calm_period() {
    let driver = &mut start(8, 1);
    assert_eq!(load(driver, 0, &[100, 84, 100, 0]), 1, "single peaks");
    assert_eq!(load(driver, 3, &[100; 3]), 1, "a core without shards");
    for _ in 0..3 {
        (0..1000).for_each(|_| _ = driver.turn(0));
        driver.node.add(0, QueuedInput::Load(100));
    }
    assert_eq!(load(driver, 0, &[0]), 1, "turns of 10 microseconds");
    assert_eq!(load(driver, 0, &[85, 85]), 4);
    assert_eq!(load(driver, 2, &[90, 90]), 8);
    driver.now_ns += CORE_TRIAL_NS;
    driver.settle();
    for (core, percent) in [(1, 80), (5, 80)] {
        load(driver, core, &[percent]);
    }
    assert_eq!(pass_period(driver), 2);
    assert_eq!(pass_period(driver), 1);
    assert_eq!(figure(driver, "quoring_core_changes"), 4);
}

#[test]
fn a_search_index_keeps_all_cores_active() {
    let driver = &mut start(4, 1);
    assert_eq!(ask(driver, ADMIN, "FT.CREATE i SCHEMA f TAG"), "+OK\r\n");
    assert_eq!(load(driver, 0, &[0]), 4);
    assert_eq!(pass_period(driver), 4);
    assert_eq!(ask(driver, ADMIN, "FT.DROPINDEX i"), "+OK\r\n");
    assert_eq!(pass_period(driver), 1);
}

#[test]
fn clients_gather_on_the_active_cores_and_spread_out_again() {
    let driver = &mut start(2, 1);
    let talk = |driver: &mut ManualDriver| {
        for (number, _) in (1..=4).flat_map(|it| std::iter::repeat(it).zip(0..=RELOCATION_COMMANDS))
        {
            driver.node.add(1, QueuedInput::Received(client(number), b"PING\r\n".into()));
            driver.settle();
            assert_eq!(driver.text(number), "+PONG\r\n");
        }
    };
    (1..=4).for_each(|number| driver.node.add(1, QueuedInput::Accepted(client(number))));
    talk(driver);
    assert_eq!(figure(driver, "quoring_moved_clients"), 4);
    driver.messages.clear();
    talk(driver);
    assert_eq!(driver.messages.get(&1), None);
    activate(driver, 2);
    talk(driver);
    assert_eq!(figure(driver, "quoring_moved_clients"), 6);
}

#[test]
fn trackers_and_many_subscribers_leave_the_active_core_before_they_listen() {
    let subscribers = GATHERED_SUBSCRIPTIONS_MAX as u32;
    let driver = &mut start(4, 0);
    let mut begin = |numbers: std::ops::Range<u32>, words: &[&str]| {
        let bulks = String::from_iter(words.iter().map(|it| format!("${}\r\n{it}\r\n", it.len())));
        for number in numbers {
            driver.node.add(0, QueuedInput::Accepted(client(number)));
            driver.send(number, format!("*{}\r\n{bulks}", words.len()).into());
            driver.settle();
            assert!(driver.text(number).starts_with(['+', '*']));
        }
        figure(driver, "quoring_moved_clients")
    };
    assert_eq!(begin(ADMIN..10, &["PING"]), 0);
    assert_eq!(begin(10..14, &["CLIENT", "TRACKING", "ON"]), 3);
    assert_eq!(begin(20..20 + subscribers, &["SUBSCRIBE", "news"]), 3);
    assert_eq!(begin(50..54, &["SUBSCRIBE", "news"]), 6);
    assert_eq!(ask(driver, ADMIN, "PUBLISH news x"), format!(":{}\r\n", subscribers + 4));
}

#[test]
fn waiting_clients_do_not_notice_a_change() {
    let (driver, far) = (&mut start(2, 6), key(1, "k"));
    ask(driver, 1, &format!("BLPOP {far} 0"));
    ask(driver, 2, &format!("BLPOP {far} 0"));
    ask(driver, 3, &format!("WATCH {far}"));
    ask(driver, 4, &format!("HELLO 3; CLIENT TRACKING ON; LLEN {far}"));
    ask(driver, 5, "SET a 1; WAITAOF 1 1 1000");
    for count in [2, 1, 2] {
        activate(driver, count);
    }
    driver.node.add(0, QueuedInput::Ended(client(1)));
    driver.settle();
    assert_eq!((1..=5).map(|number| driver.text(number)).collect::<String>(), "");
    ask(driver, ADMIN, &format!("RPUSH {far} x"));
    assert!(driver.text(2).ends_with("\r\nx\r\n"));
    assert!(ask(driver, 3, "MULTI; PING; EXEC").ends_with("*-1\r\n"));
    assert!(driver.text(4).contains(&far));
    driver.now_ns += 1_000_000_000;
    driver.settle();
    assert_eq!(driver.text(5), "*2\r\n:1\r\n:0\r\n");
}

#[test]
fn the_peak_of_memory_counts_a_moved_shard_once() {
    let driver = &mut start(2, 1);
    ask(driver, ADMIN, &format!("SETRANGE {} 10000000 x", key(1, "k")));
    let peak = figure(driver, "used_memory_peak");
    activate(driver, 2);
    assert!(figure(driver, "used_memory_peak").abs_diff(peak) < peak / 10);
}
