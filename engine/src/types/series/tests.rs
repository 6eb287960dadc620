//! Compares series with a sorted map, and checks the replies that Redis documents.

mod labels;
mod log;

use std::collections::BTreeMap;

use search::Budget;

use super::chunk::Chunk;
use super::data::{Options, Policy, Series};
use super::gorilla::Encoder;
use super::scan::{Range, Scan};
use super::stats::{Aggregation, Buckets, Sample};
use crate::command::testing::Fixture;
use crate::reply::Protocol;
use crate::rng::Rng;

type Model = BTreeMap<i64, f64>;

fn run_all(fixture: &mut Fixture, lines: &str) {
    for line in lines.split(';') {
        let reply = fixture.run(line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
}

fn dump_and_restore(fixture: &mut Fixture, key: &[u8]) {
    let dump = crate::rdb::dump(fixture.shards().entry(0, key).unwrap().resident().unwrap());
    assert_eq!(fixture.run_words(&[b"RESTORE", key, b"0", &dump, b"REPLACE"]), b"+OK\r\n");
}

fn is_close(a: f64, b: f64) -> bool {
    a.is_nan() && b.is_nan() || (a - b).abs() <= 1e-5 * (1.0 + a.abs())
}

#[test]
fn chunks_keep_every_bit_and_are_never_larger_than_gorilla() {
    let rng = &mut Rng::new(1);
    for _ in 0..3000 {
        let (step_max, scale) = (1 << rng.below(56), 10f64.powi(rng.below(12) as i32));
        let mut time = 0;
        let spread = 1 << rng.below(54);
        let odd = rng.below(9);
        let samples = Vec::from_iter((0..=rng.below(100)).map(|_| {
            time += 1 + rng.below(step_max) as i64;
            let rare = [f64::NAN, -0.0, f64::MAX, f64::from_bits(rng.next_u64())];
            let usual = (rng.below(spread) as f64 - 9.0) / scale;
            Sample {
                time,
                value: if rng.below(16) < odd { rare[time as usize % 4] } else { usual },
            }
        }));
        let gorilla = Encoder::of(&samples);
        for encoder in [Some(&gorilla), None] {
            let (mut bytes, mut decoded) = (Chunk::new(&samples, encoder).bytes.to_vec(), vec![]);
            Chunk::parse(&bytes).unwrap().decode(&mut decoded);
            assert!(
                decoded.iter().map(|it| it.to_bytes()).eq(samples.iter().map(|it| it.to_bytes()))
            );
            assert!(encoder.is_none() || bytes.len() <= 3 + gorilla.bytes.len());
            assert!(Chunk::parse(&bytes[..bytes.len() - 1]).is_none());
            let at = rng.below(bytes.len() as u64) as usize;
            bytes[at] ^= 1 << rng.below(8);
            if let Some(chunk) = Chunk::parse(&bytes) {
                chunk.decode(&mut decoded);
            }
        }
    }
}

/// The rows of a range with one aggregation, from their definitions.
fn expected_rows(model: &Model, range: &Range) -> Vec<(i64, f64)> {
    use Aggregation::*;
    let passes = |value: &f64| range.values.is_none_or(|(min, max)| (min..=max).contains(value));
    let all = Vec::from_iter(model.clone().into_iter().filter(|it| passes(&it.1)));
    let between = |from, to| all.iter().copied().filter(move |it| it.0 >= from && it.0 <= to);
    let numbers = |from, to| between(from, to).filter(|it| !it.1.is_nan());
    let [function] = range.aggregations[..] else { return between(range.from, range.to).collect() };
    let mut buckets = Vec::from_iter((range.from..=range.to).map(|it| range.buckets.around(it)));
    buckets.dedup();
    let row = |(start, end): (i64, i64)| {
        let (from, to) = (start.max(range.from), end.min(range.to));
        let (before, after) = (numbers(0, from - 1).next_back(), numbers(to + 1, i64::MAX).next());
        let values = Vec::from_iter(numbers(from, to).map(|it| it.1));
        let (count, total) = (values.len() as f64, between(from, to).count() as f64);
        let sum: f64 = values.iter().sum();
        let squares: f64 = values.iter().map(|it| (it - sum / count).powi(2)).sum();
        let [min, max] =
            [f64::min, f64::max].map(|pick| values.iter().copied().fold(f64::NAN, pick));
        let input_count = match function {
            CountNan => total - count,
            CountAll => total,
            _ => count,
        };
        let points = Vec::from_iter(before.into_iter().chain(numbers(from, to)).chain(after));
        let value = match function {
            Count | CountNan | CountAll => input_count,
            Sum => sum,
            Last => values.last().copied().or(before.map(|it| it.1)).unwrap_or(f64::NAN),
            Twa => mean_height(&points, from, range.to.min(end + 1)),
            _ if values.is_empty() => f64::NAN,
            Min => min,
            Max => max,
            Range => max - min,
            Avg => sum / count,
            First => values[0],
            VarP => squares / count,
            StdP => (squares / count).sqrt(),
            VarS => squares / (count - 1.0).max(1.0),
            StdS => (squares / (count - 1.0).max(1.0)).sqrt(),
        };
        let is_inside = (before.is_some() || between(range.from, to).count() > 0)
            && (after.is_some() || between(from, range.to).count() > 0);
        let has_line = count > 0.0 || before.and(after).is_some() || function != Twa;
        (input_count > 0.0 || range.has_empty_buckets && is_inside)
            .then_some((start, if has_line { value } else { f64::NAN }))
    };
    buckets.into_iter().filter_map(row).collect()
}

/// The mean height of the lines through `points`, measured in the middle of each millisecond.
fn mean_height(points: &[(i64, f64)], from: i64, to: i64) -> f64 {
    let height = |x: f64| {
        let pair = points.windows(2).find(|it| it[0].0 as f64 <= x && x <= it[1].0 as f64)?;
        let (a, b) = (pair[0], pair[1]);
        Some(a.1 + (b.1 - a.1) * (x - a.0 as f64) / (b.0 - a.0) as f64)
    };
    let heights = Vec::from_iter((from..to).filter_map(|x| height(x as f64 + 0.5)));
    match heights.len() {
        0 => height(from as f64).or(points.first().map(|it| it.1)).unwrap_or(f64::NAN),
        count => heights.iter().sum::<f64>() / count as f64,
    }
}

#[test]
fn sliced_scans_equal_the_definitions_after_any_edits() {
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let mut below = |max: u64| rng.below(max) as i64;
        let options = Options { is_compressed: seed % 4 > 0, ..Options::default() };
        let (mut series, mut model) = (Series::new(options), Model::new());
        for step in 0..200 {
            let time = if below(3) == 0 { below(2 * step + 1) } else { 2 * step as i64 };
            let value = if below(12) == 0 { f64::NAN } else { below(2000) as f64 / 100.0 };
            series.put(Sample { time, value });
            model.insert(time, value);
            if let (0, span) = (below(25), below(30)) {
                series.delete(time - span, time + span);
                model.retain(|at, _| (at - time).abs() > span);
            }
            let (from, duration_max) = (below(2 * step + 9), 1 << below(8));
            let range = Range {
                is_reversed: below(2) == 0,
                values: (below(4) == 0).then_some((3.0, 9.0)),
                aggregations: Aggregation::by_number(below(18) as u64).into_iter().collect(),
                buckets: Buckets { duration: 1 + below(duration_max), alignment: below(50) },
                has_empty_buckets: below(2) == 0,
                ..Range::new(from, from + below(200))
            };
            let has_empty_buckets = range.has_empty_buckets && !range.aggregations.is_empty();
            let range = Range { has_empty_buckets, ..range };
            let (mut scan, mut rows) = (Scan::new(&series, &range), Vec::new());
            while !scan.run(&series, &range, &mut Budget(1), &mut |t, v| rows.push((t, v[0]))) {}
            if range.is_reversed {
                rows.reverse();
            }
            let expected = expected_rows(&model, &range);
            let agree = rows.iter().zip(&expected).all(|(a, b)| a.0 == b.0 && is_close(a.1, b.1));
            let context = (seed, step, &range.aggregations);
            assert!(agree && rows.len() == expected.len(), "{context:?}\n{rows:?}\n{expected:?}");
            assert_eq!(series.stored_count(), model.len());
        }
    }
}

#[test]
fn summaries_by_bucket_equal_integer_arithmetic() {
    let rng = &mut Rng::new(1);
    for _ in 0..300 {
        let (jitter, spread) = (1 + 9 * rng.below(2), 1 << rng.below(40));
        let cents = Vec::from_iter(
            (0..=rng.below(300))
                .map(|at| ((10 * at + rng.below(jitter)) as i64, rng.below(spread) as i64 - 7)),
        );
        let samples = Vec::from_iter(
            cents.iter().map(|it| Sample { time: it.0, value: it.1 as f64 / 100.0 }),
        );
        let buckets = Buckets { duration: 1 + rng.below(1000) as i64, alignment: 7 };
        let bytes = super::decimal::encode(&samples).unwrap();
        let found = super::decimal::summarize(&bytes, samples.len(), buckets, false).unwrap();
        let found =
            found.iter().map(|it| (it.first.time, it.count as usize, [it.sum, it.min, it.max]));
        let wanted = cents.chunk_by(|a, b| b.0 <= buckets.around(a.0).1).map(|run| {
            let values = || run.iter().map(|it| it.1);
            let results = [values().sum(), values().min().unwrap(), values().max().unwrap()];
            (run[0].0, run.len(), results.map(|it| it as f64 / 100.0))
        });
        assert_eq!(Vec::from_iter(found), Vec::from_iter(wanted));
    }
}

#[test]
fn compactions_equal_queries_through_late_samples_deletions_and_dumps() {
    for (name, function) in Aggregation::ALL {
        let (mut fixture, mut rng) = (Fixture::new(4), Rng::new(function as u64));
        run_all(&mut fixture, "TS.CREATE a DUPLICATE_POLICY sum;TS.CREATE b");
        run_all(&mut fixture, &format!("TS.CREATERULE a b AGGREGATION {name} 10 3"));
        for time in (40..400).step_by(2) {
            let (late, value) = (time - rng.below(30), rng.below(100));
            match rng.below(9) {
                0 => dump_and_restore(&mut fixture, b"a"),
                1..=3 => run_all(&mut fixture, &format!("TS.ADD a {time} {value}")),
                4 => run_all(&mut fixture, &format!("TS.MADD a {time} {value} a {time} 1")),
                5 => run_all(&mut fixture, &format!("TS.ADD a {time} nan")),
                6 => run_all(&mut fixture, &format!("TS.DEL a {late} {}", late + value / 4)),
                _ => drop(fixture.run(&format!("TS.ADD a {late} {value}"))),
            }
            let query = format!("TS.RANGE a - + ALIGN 3 AGGREGATION {name} 10");
            let [expected, found] = [&query, "TS.RANGE b - + LATEST"].map(|line| {
                let reply = fixture.run_flat(line);
                Vec::from_iter(reply.split_whitespace().map(|it| it[1..].parse().unwrap()))
            });
            let agree = found.iter().zip(&expected).all(|(a, b)| is_close(*a, *b));
            assert!(agree && found.len() == expected.len(), "{name}\n{found:?}\n{expected:?}");
        }
    }
}

/// A bucket's result from all samples that were ever accepted. Variances use integers.
fn exact_results(model: &Model, function: Aggregation, buckets: Buckets) -> Vec<(i64, f64)> {
    let Some((&last, _)) = model.last_key_value() else { return Vec::new() };
    let range = Range { aggregations: vec![function], buckets, ..Range::new(0, last) };
    let mut rows = expected_rows(model, &range);
    for (start, value) in rows.iter_mut().filter(|_| function.is_variance()) {
        let values = model.range(*start..=buckets.around(*start).1).filter(|it| !it.1.is_nan());
        let values = Vec::from_iter(values.map(|it| *it.1 as i128));
        let (count, sum) = (values.len() as i128, values.iter().sum::<i128>());
        let scaled = count * values.iter().map(|it| it * it).sum::<i128>() - sum * sum;
        let is_of_sample = matches!(function, Aggregation::StdS | Aggregation::VarS);
        *value = scaled as f64 / (count * (count - i128::from(is_of_sample)).max(1)) as f64;
        if matches!(function, Aggregation::StdP | Aggregation::StdS) {
            *value = value.sqrt();
        }
    }
    rows
}

fn rows_of(fixture: &mut Fixture, line: &str) -> Vec<(i64, f64)> {
    let reply = fixture.run_flat(line);
    let words = Vec::from_iter(reply.split_whitespace().map(|it| &it[1..]));
    words.chunks(2).map(|it| (it[0].parse().unwrap(), it[1].parse().unwrap())).collect()
}

/// A sample is either refused or counted, however little of its bucket the source has kept. The
/// later seeds also raise and lower the retention, and the last ones pass through dumps.
#[test]
fn compactions_equal_exact_arithmetic_under_short_retention() {
    let mut late_counts = [0, 0];
    for seed in 0..600 {
        let (name, function) = Aggregation::ALL[seed as usize % 15];
        let (mut fixture, mut rng) = (Fixture::new(2), Rng::new(seed));
        let retention = [0, 12, 25, 70][rng.below(4) as usize];
        let base = [0, 4_000_000_000][rng.below(2) as usize] * u64::from(name != "twa");
        let (buckets, mut model) = (Buckets { duration: 40, alignment: 3 }, Model::new());
        run_all(&mut fixture, &format!("TS.CREATE a DUPLICATE_POLICY last RETENTION {retention}"));
        run_all(&mut fixture, &format!("TS.CREATE b;TS.CREATERULE a b AGGREGATION {name} 40 3"));
        for now in (100..300).step_by(3) {
            if seed >= 240 && rng.below(8) == 0 {
                run_all(
                    &mut fixture,
                    &format!("TS.ALTER a RETENTION {}", retention << (4 * rng.below(2))),
                );
            }
            // A dump has only the sums of a variance, which large values make imprecise.
            if seed >= 420 && rng.below(8) == 0 && !(function.is_variance() && base > 0) {
                dump_and_restore(&mut fixture, b"a");
            }
            let count = 1 + rng.below(4);
            let samples = Vec::from_iter((0..count).map(|_| {
                let is_nan = rng.below(9) == 0 && (name != "twa" || retention == 0);
                let value = if is_nan { f64::NAN } else { (base + rng.below(9)) as f64 };
                ((now - rng.below(2) * rng.below(15)) as i64, value)
            }));
            let words = String::from_iter(samples.iter().map(|it| format!(" a {} {}", it.0, it.1)));
            let reply = fixture.run(&format!("TS.MADD{words}"));
            for ((time, value), line) in samples.into_iter().zip(reply.lines().skip(1)) {
                let is_accepted = line.starts_with(':');
                assert!(is_accepted || retention > 0 && line.contains("retention"), "{line}");
                let is_counter = name.starts_with("count") || name == "sum" || name == "last";
                let was_kept = model.last_key_value().is_some_and(|it| time >= it.0 - retention);
                let may_refuse = !is_counter || seed >= 240 && !was_kept;
                assert!(may_refuse || !line.contains("partly"), "{seed}: {line}");
                late_counts[usize::from(is_accepted)] += usize::from(time < now as i64);
                if is_accepted && !(value.is_nan() && model.contains_key(&time)) {
                    model.insert(time, value);
                }
            }
            let (from, to) = (now as i64 - 9, now as i64 - 4);
            let is_inner = model.last_key_value().is_some_and(|last| *last.0 > to);
            if is_inner
                && rng.below(9) == 0
                && !fixture.run(&format!("TS.DEL a {from} {to}")).starts_with('-')
            {
                model.retain(|time, _| !(from..=to).contains(time));
            }
            let found = rows_of(&mut fixture, "TS.RANGE b - + LATEST");
            let expected = exact_results(&model, function, buckets);
            let is_equal = |(a, b): (&(i64, f64), &(i64, f64))| {
                a.0 == b.0 && (a.1 - b.1).abs() <= 1e-9 * (1.0 + b.1.abs())
            };
            assert!(
                found.len() == expected.len() && found.iter().zip(&expected).all(is_equal),
                "seed {seed}, {name}, retention {retention}, after{words}\n{found:?}\n{expected:?}"
            );
        }
    }
    assert!(late_counts[1] > 5 * late_counts[0] && late_counts[0] > 0, "{late_counts:?}");
}

#[test]
fn a_batch_equals_its_samples_one_by_one() {
    for seed in 0..60 {
        let (mut rng, mut fixtures) = (Rng::new(seed), [Fixture::new(2), Fixture::new(2)]);
        let policy = Policy::ALL[seed as usize % 6].0;
        let name = Aggregation::ALL[rng.below(15) as usize].0;
        let options = format!("DUPLICATE_POLICY {policy} RETENTION {}", rng.below(2) * 150);
        for fixture in &mut fixtures {
            run_all(fixture, &format!("TS.CREATE a {options};TS.CREATE c {options};TS.CREATE b"));
            run_all(fixture, &format!("TS.CREATERULE a b AGGREGATION {name} 20"));
        }
        for round in 1..6 {
            let samples = Vec::from_iter((0..100).map(|_| {
                let key = ["a", "a", "c", "none"][rng.below(4) as usize];
                format!("{key} {} {}", rng.below(80 * round), rng.below(5))
            }));
            let [batched, single] = &mut fixtures;
            let replies = samples.iter().map(|it| single.run_flat(&format!("TS.MADD {it}")));
            let expected = Vec::from_iter(replies).join(" ");
            assert_eq!(batched.run_flat(&format!("TS.MADD {}", samples.join(" "))), expected);
            for line in ["TS.RANGE a - +", "TS.RANGE c - +", "TS.RANGE b - + LATEST"] {
                let [found, expected] = [rows_of(batched, line), rows_of(single, line)];
                let agree =
                    found.iter().zip(&expected).all(|(a, b)| a.0 == b.0 && is_close(a.1, b.1));
                assert!(agree && found.len() == expected.len(), "seed {seed}: {line}");
            }
        }
    }
}

#[test]
fn late_samples_are_logged_as_one_edit() {
    let words = String::from_iter((0..500).map(|time| format!(" a {time} 1")));
    let mut fixture = Fixture::new(1);
    run_all(&mut fixture, "TS.ADD a 1000 1");
    assert!(fixture.logged_bytes(&format!("TS.MADD{words}")) < 500 * Sample::BYTES + 50);
}

#[test]
fn reported_cases_have_their_arithmetic_results() {
    let mut fixture = Fixture::new(1);
    run_all(&mut fixture, "TS.CREATE a;TS.CREATE b;TS.CREATERULE a b AGGREGATION std.s 10");
    run_all(&mut fixture, "TS.MADD a 1 4000000001 a 2 4000000002 a 3 4000000003");
    dump_and_restore(&mut fixture, b"a");
    fixture.check_flat(&[
        ("TS.RANGE a - + AGGREGATION std.s 10", ":0 +1"),
        ("TS.GET b LATEST", ":0 +1"),
    ]);

    (0..300).for_each(|time| drop(fixture.run(&format!("TS.ADD many {time} 1"))));
    let times = String::from_iter((0..200).map(|time| format!(" {time}")));
    assert_eq!(rows_of(&mut fixture, &format!("TS.RANGE many - + FILTER_BY_TS{times}")).len(), 200);

    run_all(&mut fixture, "TS.ADD s 100 5 RETENTION 10;TS.CREATE d");
    run_all(&mut fixture, "TS.CREATERULE s d AGGREGATION sum 10;DEL d");
    run_all(&mut fixture, "TS.CREATE p LABELS room 1 floor DUPLICATE_POLICY last;TS.ADD p 1 1");
    fixture.check_flat(&[("TS.DEL s - +", ":1"), ("TS.ADD p 1 2", ":1")]);
}

#[test]
fn sums_of_whole_blocks_are_exact_at_every_width() {
    for width in 0..20 {
        let mut rng = Rng::new(width);
        let samples =
            Vec::from_iter((0..1000).map(|time| Sample {
                time,
                value: (rng.below(1 << width) as i64 - 7 * time) as f64,
            }));
        let bytes = super::decimal::encode(&samples).unwrap();
        for duration in [32, 97, 360] {
            let parts =
                super::decimal::summarize(&bytes, 1000, Buckets { duration, alignment: 0 }, true);
            let sums = samples
                .chunks(duration as usize)
                .map(|run| run.iter().map(|it| it.value).sum::<f64>());
            assert!(parts.unwrap().iter().map(|it| it.sum).eq(sums), "{width} {duration}");
        }
    }
}

#[test]
fn the_search_for_a_filtered_neighbor_keeps_to_the_budget() {
    let mut series = Series::new(Options::default());
    (0..20_000).for_each(|time| series.put(Sample { time, value: (time % 7 * 10) as f64 }));
    let (values, aggregations) = (Some((11.0, 19.0)), vec![Aggregation::Count]);
    let range =
        Range { values, aggregations, has_empty_buckets: true, ..Range::new(9_990, 10_000) };
    let mut scan = Scan::new(&series, &range);
    let slices =
        (0..).take_while(|_| !scan.run(&series, &range, &mut Budget(1000), &mut |_, _| {}));
    assert!(slices.count() > 50);
}

#[test]
fn rules_follow_renames_and_end_with_either_key() {
    let mut fixture = Fixture::new(4);
    run_all(
        &mut fixture,
        "TS.CREATE a RETENTION 1;TS.CREATE b;TS.CREATERULE a b AGGREGATION sum 10",
    );
    run_all(&mut fixture, "TS.ADD a 1 1;RENAME a c;TS.ADD c 8 2;RENAME b d;COPY c copy");
    run_all(&mut fixture, "TS.ADD c 10 4;TS.ADD copy 9 50;TS.ADD copy 10 50");
    fixture.check_flat(&[
        ("TS.RANGE d - +", ":0 +3"),
        ("TS.GET d LATEST", ":10 +4"),
        ("TS.DELETERULE copy d", "-ERR TSDB: compaction rule does not exist"),
    ]);
    run_all(&mut fixture, "DEL d;TS.CREATE d;TS.ADD c 20 1");
    fixture.check_flat(&[("TS.GET d", ""), ("TS.CREATERULE c d AGGREGATION max 5", "+OK")]);
}

#[test]
fn retention_costs_a_compaction_no_stored_bucket() {
    let mut fixture = Fixture::new(1);
    run_all(&mut fixture, "TS.CREATE a RETENTION 35;TS.CREATE b RETENTION 20");
    run_all(&mut fixture, "TS.CREATERULE a b AGGREGATION sum 10;TS.MADD a 11 7 a 18 2 a 50 1");
    run_all(&mut fixture, "TS.DEL a 50 50;TS.ADD a 51 0.5");
    assert_eq!(fixture.run_flat("TS.RANGE b - + LATEST"), ":10 +9 :50 +5E-1");
}

#[test]
fn a_rule_between_spread_shards_refuses_samples_until_it_is_deleted() {
    let mut fixture = Fixture::new(2);
    run_all(
        &mut fixture,
        "TS.CREATE a;TS.CREATE b;TS.CREATERULE a b AGGREGATION sum 9;TS.ADD a 1 1",
    );
    fixture.shards_mut().hidden = vec![false; 2];
    assert!(fixture.run("TS.ADD a 50 1").starts_with("-CROSSSLOT"));
    run_all(&mut fixture, "TS.DELETERULE a b;TS.ADD a 50 1;TS.DELETERULE b a;TS.GET b LATEST");
}

#[test]
fn retention_hides_samples_for_good_and_frees_their_chunks() {
    let mut fixture = Fixture::new(1);
    (0..500).for_each(|time| drop(fixture.run(&format!("TS.ADD k {time} {time}.1 RETENTION 1"))));
    assert!(fixture.shards().entry(0, b"k").unwrap().memory_bytes() < 1200);
    fixture.check_flat(&[
        ("TS.ADD k 497 1", "-ERR TSDB: Timestamp is older than retention"),
        ("TS.DEL k 499 +", ":1"),
        ("TS.ALTER k RETENTION 0", "+OK"),
        ("TS.RANGE k - +", ":498 +498.1"),
    ]);
}

#[test]
fn bad_input_gets_its_error_and_changes_nothing() {
    let mut fixture = Fixture::new(2);
    run_all(&mut fixture, "TS.ADD k 5 1;TS.ADD k 9223372036854775807 1;SET s v");
    fixture.settings.can_spare = |_| false;
    for (line, error) in [
        ("TS.ADD new 1 inf", "invalid value"),
        ("TS.ADD new -1 1", "must be a nonnegative integer"),
        ("TS.ADD new 1 1 LABELS a (b)", "Couldn't parse LABELS"),
        ("TS.INCRBY new 1 CHUNK_SIZE 50", "multiple of 8"),
        (&format!("TS.ALTER k LABELS a {}", "b".repeat(70_000)), "limited to 65536 bytes"),
        ("TS.ADD k 5 2", "BLOCK mode"),
        ("TS.ADD k 5 nan ON_DUPLICATE max", "value is NaN"),
        ("TS.ADD s 1 1", "not a TSDB key"),
        ("TS.GET s", "ERR WRONGTYPE"),
        ("TS.CREATERULE k new AGGREGATION avg 1", "the key does not exist"),
        ("TS.RANGE k - + AGGREGATION avg 0", "greater than zero"),
        ("TS.RANGE k - 999999 AGGREGATION avg 1 EMPTY", "OOM"),
        ("TS.RANGE k - + AGGREGATION avg 1 EMPTY", "a reply has at most"),
        ("TS.NRANGE 9223372036854775807 k - +", "wrong number"),
        ("TS.MGET FILTER a!=b", "at least one matcher"),
    ] {
        let reply = fixture.run(line);
        assert!(reply.starts_with('-') && reply.contains(error), "{line}: {reply}");
        assert_eq!(fixture.logged_bytes(line), 0, "{line}");
    }
    assert_eq!(fixture.run_flat("DBSIZE"), ":2");
}
