//! Error bounds, limits and edge cases. `tests/transcripts/sketches.txt` has Redis's replies.

use std::fmt::Display;

use crate::command::modules::Module;
use crate::command::testing::Fixture;
use crate::rdb;
use crate::rng::Rng;

/// Runs a command with further arguments, and returns the numbers in its reply.
fn run(fixture: &mut Fixture, head: &str, rest: impl IntoIterator<Item: Display>) -> Vec<f64> {
    let line = rest.into_iter().fold(head.to_owned(), |line, word| line + &format!(" {word}"));
    let reply = fixture.run_flat(&line);
    reply.split([' ', ':']).filter_map(|word| word.parse().ok()).collect()
}

fn uniform(rng: &mut Rng) -> f64 {
    (1 + rng.below(1 << 40)) as f64 / (2 + (1_u64 << 40)) as f64
}

/// 20,000 items below 5,000 that follow Zipf's law, and the count of each.
fn zipf(seed: u64) -> (Vec<usize>, Vec<f64>) {
    let (mut rng, mut counts) = (Rng::new(seed), vec![0.0; 5000]);
    let items = (0..20_000).map(|_| 5000_f64.powf(uniform(&mut rng)) as usize);
    (items.inspect(|item| counts[*item] += 1.0).collect(), counts)
}

#[test]
fn cuckoo_filter_keeps_its_error_rate() {
    let fixture = &mut Fixture::new(1);
    fixture.run("CF.RESERVE k 16384 EXPANSION 0 MAXITERATIONS 500");
    assert!(run(fixture, "CF.INSERT k ITEMS", 0..11_000) == [1.0; 11_000]);
    let rate = run(fixture, "CF.MEXISTS k", 50_000..100_000).iter().sum::<f64>() / 50_000.0;
    println!("cuckoo: {rate} false positives");
    assert!(rate < 4.0 / 255.0);
}

#[test]
fn cuckoo_filter_loses_no_item_while_it_grows_and_shrinks() {
    for seed in 0..12 {
        let (fixture, mut rng) = (&mut Fixture::new(1), Rng::new(seed));
        fixture.run(&format!(
            "CF.RESERVE k 16 BUCKETSIZE {} EXPANSION {}",
            1 + seed % 4,
            1 + seed % 3
        ));
        let mut items: Vec<_> = (0..80).map(|_| rng.below(500)).collect();
        run(fixture, "CF.INSERT k ITEMS", &items);
        while !items.is_empty() {
            assert!(run(fixture, "CF.MEXISTS k", &items) == vec![1.0; items.len()], "seed {seed}");
            run(fixture, "CF.DEL k", [items.swap_remove(rng.below(items.len() as u64) as usize)]);
        }
        assert!(fixture.run("CF.DEBUG k").contains("filters:1 "), "seed {seed}");
    }
}

#[test]
fn count_min_merged_across_shards_keeps_its_bound() {
    let (fixture, (items, counts)) = (&mut Fixture::new(2), zipf(1));
    for (key, half) in ["k", "x"].into_iter().zip(items.chunks(10_000)) {
        fixture.run(&format!("CMS.INITBYPROB {key} 0.002 0.01"));
        run(fixture, &format!("CMS.INCRBY {key}"), half.iter().flat_map(|item| [*item, 1]));
    }
    fixture.run("CMS.MERGE k 2 k x");
    let estimates = run(fixture, "CMS.QUERY k", 0..5000);
    let mut errors: Vec<_> = estimates.iter().zip(counts).map(|(it, n)| (it - n) / 2e4).collect();
    errors.sort_by(f64::total_cmp);
    println!("count-min: at most {} of the total", errors[4999]);
    assert!(errors[0] >= 0.0 && errors[4950] <= 0.002);
}

#[test]
fn top_k_finds_frequent_items_and_never_overcounts() {
    for seed in 0..3 {
        let (fixture, (items, counts)) = (&mut Fixture::new(1), zipf(seed));
        fixture.run("TOPK.RESERVE k 20 200 4 0.9");
        run(fixture, "TOPK.ADD k", items);
        let (list, mut sorted) = (run(fixture, "TOPK.LIST k", ["WITHCOUNT"]), counts.clone());
        sorted.sort_by(|one, other| other.total_cmp(one));
        let found = list.chunks(2).filter(|it| counts[it[0] as usize] >= sorted[19]).count();
        let mut errors = list.chunks(2).map(|it| (counts[it[0] as usize] - it[1]) / 2e4);
        println!("top-k: {found} of 20, too low by {}", errors.clone().fold(0.0, f64::max));
        assert!(found >= 19 && errors.all(|it| (0.0..1.0 / 200.0).contains(&it)), "seed {seed}");
    }
}

#[test]
fn top_k_keeps_names_and_reclaims_their_space() {
    let (mut fixture, mut names) = (Fixture::new(1), vec!["$-1".to_owned(); 3]);
    fixture.run("TOPK.RESERVE k 3 300 6 0.9");
    for round in 0..90 {
        names.push(format!("{round}\0{}", "x".repeat(round * 77 % 200)));
        let line = format!("TOPK.INCRBY k {} {}", names[round + 3], 10 + round);
        assert_eq!(fixture.run_flat(&line), names[round]);
    }
    let bytes = |it: &Fixture| it.shards().get(0).unwrap().data_bytes();
    let mut empty = Fixture::new(1);
    empty.run("TOPK.RESERVE k 3 300 6 0.9");
    assert!(bytes(&fixture) < bytes(&empty) + 3000);
}

#[test]
fn t_digest_merged_across_shards_keeps_its_bound() {
    let shapes: [fn(f64) -> f64; 4] =
        [|u| u, |u| -u.ln(), |u| 1.0 / u, |u| (2.0 * u - 1.0) * f64::MAX];
    for (seed, shape) in shapes.into_iter().enumerate() {
        let (fixture, mut rng) = (&mut Fixture::new(2), Rng::new(seed as u64));
        let mut values: Vec<_> = (0..20_000).map(|_| shape(uniform(&mut rng))).collect();
        for (key, half) in ["k", "x"].into_iter().zip(values.chunks(10_000)) {
            fixture.run(&format!("TDIGEST.CREATE {key}"));
            run(fixture, &format!("TDIGEST.ADD {key}"), half.iter().map(|it| format!("{it:e}")));
        }
        fixture.run("TDIGEST.MERGE k 1 x");
        values.sort_by(f64::total_cmp);
        let quantiles = (1..1000).map(|it| f64::from(it) / 1000.0);
        let estimates = run(fixture, "TDIGEST.QUANTILE k", quantiles.clone());
        let shares = run(fixture, "TDIGEST.CDF k", estimates.iter().map(|it| format!("{it:e}")));
        let mut errors = Vec::new();
        for (at, q) in quantiles.enumerate() {
            errors.push((values.partition_point(|it| *it < estimates[at]) as f64 / 2e4 - q).abs());
            let bound = std::f64::consts::TAU * 2e4_f64.ln() * q * (1.0 - q) / 100.0;
            assert!(errors[at] <= bound && (shares[at] - q).abs() < 1e-4, "seed {seed}, {q}");
        }
        let worst = errors.iter().copied().fold(0.0, f64::max);
        println!("t-digest: rank error {} at 0.99, at most {worst}", errors[989]);
        assert!(estimates.is_sorted() && worst < 0.02, "seed {seed}");
    }
}

#[test]
fn refused_commands_change_nothing() {
    let mut fixture = Fixture::new(1);
    let setup =
        "CF.RESERVE f 4 EXPANSION 32768;CMS.INITBYDIM c 9 2;TOPK.RESERVE t 1;TDIGEST.CREATE d";
    setup.split(';').for_each(|line| drop(fixture.run(line)));
    fixture.settings.can_spare = |_| false;
    for (maxmemory_bytes, line, error) in [
        (0, "CF.RESERVE k 1073741824 BUCKETSIZE 3", "limit is 1073741824"),
        (0, "CF.INSERT f ITEMS a a a a a a a a a", "limit is 1073741824"),
        (9999, "CF.INSERT f ITEMS a a a a a", "-OOM the value needs"),
        (0, "CMS.INITBYDIM k 9223372036854775807 1", "limit is 1073741824"),
        (0, "CMS.INITBYDIM k 1 65537", "limit is 65536"),
        (0, "CMS.INITBYDIM k 1 1 CELL_SIZE 8", "not supported"),
        (0, "CMS.INITBYPROB k 1e-7 0.1", "-OOM not enough memory"),
        (0, "CMS.INCRBY c a 1 b x", "Cannot parse"),
        (0, "CMS.INCRBY c a -1", "underflow"),
        (0, "TOPK.RESERVE k 4294967295", "limit is 1000000"),
        (0, "TOPK.RESERVE k 1 4294967295 65536 1", "limit is 1073741824"),
        (0, "TOPK.INCRBY t a 1 b 100001", "-TopK: increment"),
        (0, "TDIGEST.MERGE k 1 d COMPRESSION 100001", "limit is 100000"),
        (0, "TDIGEST.ADD d 1 inf", "finite"),
    ] {
        fixture.settings.maxmemory_bytes = maxmemory_bytes;
        let reply = fixture.run_flat(line);
        assert!(reply.contains(error) && fixture.logged_bytes(line) == 0, "{line}: {reply}");
    }
    fixture.check_flat(&[("EXISTS k", ":0"), ("CF.COUNT f a", ":0"), ("TDIGEST.MAX d", "nan")]);
}

#[test]
fn write_to_a_large_sketch_logs_little() {
    for (create, write) in [
        ("CF.RESERVE k 50000", "CF.ADD k a"),
        ("CMS.INITBYDIM k 2000 5", "CMS.INCRBY k a 1"),
        ("TOPK.RESERVE k 100 1000 5 0.9", "TOPK.ADD k a"),
        ("TDIGEST.CREATE k COMPRESSION 9000", "TDIGEST.ADD k 0.1"),
    ] {
        let mut fixture = Fixture::new(1);
        let [created, _, written] = [create, write, write].map(|line| fixture.logged_bytes(line));
        assert!(created < 64 && (1..64).contains(&written), "{write}: {created}, {written}");
    }
}

#[test]
fn count_min_of_redis_8_12_loads_if_its_counters_fit() {
    for (size, count) in [(1, 200_u64), (2, 300), (4, 70_000), (8, 9), (8, 1 << 32)] {
        let head = b"\x07\x81\x08\xc4\xa4\xf9\x36\x0f\x10\x01\x02\x01\x02\x01\x02\x09\x02";
        let counter = &count.to_le_bytes()[..size as usize];
        let mut payload = [head, &[size, 5, size][..], counter, &[0]].concat();
        let mut fixture = Fixture::new(1);
        rdb::seal(&mut payload, 11);
        fixture.run_words(&[b"RESTORE", b"k", b"0", &payload]);
        let expected = Vec::from_iter((count < 1 << 32).then_some(count as f64 - 2.0));
        assert_eq!(run(&mut fixture, "CMS.INCRBY k a", [-2]), expected);
    }
}

#[test]
fn module_is_listed_once_with_a_category_for_each_type() {
    assert_eq!(Module::all().filter(|module| module.name == "bf").count(), 1);
    for name in ["bloom", "cuckoo", "cms", "topk", "tdigest", "search"] {
        assert_eq!(Module::categories().filter(|it| *it == name).count(), 1);
    }
}
