//! Tests a node whose data is several times its `maxmemory`, with tiering and LRU (ADR 100).
//!
//! Invariant: no key is evicted while the keys themselves fit. Invariant: every command is answered
//! without other traffic, even if another client never reads.

use engine::rng::Rng;
use engine::tier::Mode;
use faults::Fault;

use super::cold_values::{figure, pass_seconds};
use super::manual_node::{ManualDriver, config};
use super::routes::{run, send};

const LIMIT_BYTES: u64 = 2 << 20;

/// Writes the strings `k0`, `k1` and so on.
fn start(cores: usize, keys: u64, value_bytes: u64) -> ManualDriver {
    let mut config = config(cores);
    config.tiering.mode = Mode::Yes;
    let mut driver = ManualDriver::start(config, 6);
    run(
        &mut driver,
        0,
        &format!("CONFIG SET maxmemory {LIMIT_BYTES} maxmemory-policy allkeys-lru"),
    );
    run(&mut driver, 0, &list(0..keys, &format!("SETRANGE k# {} x", value_bytes - 1), "; "));
    pass_seconds(&mut driver, 1);
    driver
}

fn list(numbers: impl Iterator<Item = u64>, template: &str, separator: &str) -> String {
    Vec::from_iter(numbers.map(|it| template.replace('#', &it.to_string()))).join(separator)
}

/// Leaves the replies in the server's memory.
fn send_unread(driver: &mut ManualDriver, client: u32, commands: &str) {
    driver.unread = true;
    run(driver, client, commands);
    driver.unread = false;
}

fn run_seed(seed: u64) -> Result<(), String> {
    let rng = &mut Rng::new(seed);
    let value_bytes = 4_000 << rng.below(6);
    let keys = 4 * LIMIT_BYTES / value_bytes;
    let driver = &mut start(1 + seed as usize % 4, keys, value_bytes);
    let operation = |rng: &mut Rng| {
        let numbers = rng.below(keys / 2)..keys - rng.below(keys / 2);
        match rng.below(6) {
            0 => format!("MGET {}", list(numbers, "k#", " ")),
            1 => list(numbers, "GET k#", "; "),
            2 => list(numbers, "SETRANGE k# 0 y", "; "),
            3 => format!("MULTI; {}; EXEC", list(numbers, "SETRANGE k# 0 z", "; ")),
            4 => format!("BITOP OR k0 {}", list(numbers, "k#", " ")),
            _ => list(numbers, &format!("SET k# {}", "v".repeat(value_bytes as usize)), "; "),
        }
    };
    if !seed.is_multiple_of(3) {
        send_unread(driver, 5, &format!("MGET {}", list(0..keys / 2, "k#", " ")));
    }
    for _ in 0..3 {
        let clients = 2..3 + rng.below(3) as u32;
        clients.clone().for_each(|it| send(driver, it, &format!("{}; PING", operation(rng))));
        // Cores take turns unevenly, so that their reports are stale.
        (0..200).for_each(|_| _ = driver.turn(rng.below(driver.node.cores().into()) as u16));
        pass_seconds(driver, 1);
        for replies in clients.map(|client| driver.text(client)) {
            if let Some(at) = replies.find('-') {
                return Err(format!("seed {seed}: {:.99}", &replies[at..]));
            } else if !replies.ends_with("+PONG\r\n") {
                return Err(format!("seed {seed}: a client waits for ever"));
            }
        }
    }
    match figure(driver, "evicted_keys") {
        0 => Ok(()),
        count => Err(format!("seed {seed}: {count} keys were evicted")),
    }
}

#[test]
fn transient_memory_evicts_nothing_and_every_wait_ends() {
    (0..4).try_for_each(run_seed).unwrap();
    for (fault, violation) in
        [(Fault::BuffersEvict, "OOM|evicted"), (Fault::ExhaustionUnreported, "for ever")]
    {
        let error = fault.plant_in(|| run_seed(1)).unwrap_err();
        assert!(crate::planted::is_expected(&error, violation), "{fault:?}: {error}");
    }
}

#[test]
#[ignore = "a long search"]
fn transient_memory_evicts_nothing_in_many_seeds() {
    (4..200).try_for_each(run_seed).unwrap();
}

#[test]
fn fixed_memory_evicts_only_its_excess() {
    let driver = &mut start(2, 200, 20_000);
    let long_key = format!("SET {}# 1", "k".repeat(1000));
    (0..80).for_each(|it| _ = run(driver, 0, &list(50 * it..50 * (it + 1), &long_key, "; ")));
    pass_seconds(driver, 8);
    let (evicted, used) = (figure(driver, "evicted_keys"), figure(driver, "used_memory"));
    let data_bytes = used - figure(driver, "mem_aof_buffer");
    assert!((LIMIT_BYTES * 9 / 10..LIMIT_BYTES * 12 / 10).contains(&data_bytes), "{data_bytes}");
    // At the limit, each new value costs the memory of its key, and not its own.
    (0..100).for_each(|it| {
        _ = run(driver, 0, &format!("SETRANGE new{it} 9999 x; STRLEN new{}", it / 2))
    });
    assert!(figure(driver, "evicted_keys") - evicted < 50);
    run(driver, 0, "CONFIG SET maxmemory-policy noeviction");
    assert!(
        (9000..9200).any(|it| run(driver, 0, &list(it..=it, &long_key, "")).starts_with("-OOM"))
    );
}

#[test]
fn each_cold_value_is_read_once() {
    let reads_once = |commands: &String| {
        let driver = &mut start(2, 200, 50_000);
        let cold = figure(driver, "tiered_entries");
        assert!(!run(driver, 0, commands).contains('-'));
        figure(driver, "tiered_reads") == cold
    };
    let keys = list(0..200, "k#", " ");
    for commands in [
        format!("MGET {keys} {keys}"),
        format!("MULTI; {}; EXEC", list(0..200, "STRLEN k#", "; ")),
        format!("EVAL return(#redis.call('MGET',unpack(KEYS))) 200 {keys}"),
    ] {
        assert!(reads_once(&commands), "{commands:.20}");
        assert!(!Fault::LoadsUnpinned.plant_in(|| reads_once(&commands)));
    }
}

#[test]
fn sort_reads_each_cold_value_once_for_a_long_reply() {
    let driver = &mut start(2, 60, 1_000_000);
    run(driver, 0, &format!("SADD ids {}", list(0..60, "k#", " ")));
    let misses = figure(driver, "tiered_ram_misses");
    send(driver, 0, "SORT ids BY nosort GET *");
    pass_seconds(driver, 2);
    assert_eq!(driver.text(0).matches("$1000000").count(), 60);
    assert!((50..=61).contains(&(figure(driver, "tiered_ram_misses") - misses)));
}

#[test]
fn an_oversized_load_is_refused_before_any_read_or_is_streamed() {
    let (driver, keys) = (&mut start(2, 100, 1_000_000), list(0..100, "k#", " "));
    for commands in [format!("MGET {keys}"), format!("MULTI; SET a 1; BITOP OR b {keys}; EXEC")] {
        assert!(run(driver, 0, &commands).contains("of values from disk at once"));
    }
    assert_eq!((figure(driver, "tiered_reads"), &*run(driver, 0, "EXISTS a b")), (0, ":0 "));
    run(driver, 0, &format!("SADD ids {keys}"));
    for (commands, reply) in [
        ("SORT ids BY nosort GET *->f".into(), "$-1"),
        (format!("MULTI; {}; EXEC", list(0..100, "STRLEN k#", "; ")), ":1000000"),
    ] {
        send(driver, 0, &commands);
        for turn in 0..4000 {
            driver.disk.drain(..).for_each(|(core, it)| driver.node.finish_disk(core, it));
            driver.now_ns += 1_000_000;
            driver.turn(turn % 2);
            assert!(driver.node.core(0).see().config().tiering.usage().cold_count > 50);
        }
        assert_eq!(driver.text(0).matches(reply).count(), 100);
    }
}

#[test]
fn a_large_load_waits_for_unread_replies_and_is_refused_if_they_stay() {
    let (driver, mget) = (&mut start(2, 25, 1_000_000), format!("MGET {}", list(0..25, "k#", " ")));
    send_unread(driver, 5, &mget);
    assert_eq!(run(driver, 0, &mget), "");
    assert_eq!(run(driver, 2, "SET small 1"), "+OK ");
    pass_seconds(driver, 6);
    assert!(driver.text(0).starts_with("-OOM"));
    driver.read(5);
    pass_seconds(driver, 1);
    assert!(run(driver, 0, &mget).starts_with("*25 "));
}

#[test]
fn an_index_that_cannot_fit_evicts_nothing() {
    let driver = &mut start(2, 1, 9);
    // FT.CREATE samples only the first shard, and so misses the second prefix.
    for (count, prefix) in [(1000, "doc"), (1000, "{FAR}"), (20, "few")] {
        run(
            driver,
            0,
            &list(0..count, &format!("HSET {prefix}# n # t {}", "x".repeat(4000)), "; "),
        );
    }
    assert!(run(driver, 0, "FT.CREATE i PREFIX 1 doc SCHEMA n NUMERIC").starts_with("-OOM"));
    for (prefix, reply) in [("{FAR}", "-OOM"), ("few", "*1\r\n:20")] {
        assert_eq!(
            run(driver, 0, &format!("FT.CREATE i PREFIX 1 {prefix} SCHEMA n NUMERIC")),
            "+OK "
        );
        send(driver, 0, "FT.SEARCH i * LIMIT 0 0");
        pass_seconds(driver, 8);
        let text = driver.text(0);
        assert!(text.starts_with(reply), "{prefix}: {text}");
        run(driver, 0, "FT.DROPINDEX i");
    }
    assert_eq!(figure(driver, "evicted_keys"), 0);
}
