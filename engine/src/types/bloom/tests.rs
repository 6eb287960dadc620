use crate::command::testing::Fixture;
use crate::rng::Rng;
use crate::types::bitmap::Bitmap;

#[test]
fn bitmap_agrees_with_a_vector_and_leaves_its_snapshots_alone() {
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let mut below = |bound: usize| rng.below(bound as u64) as usize;
        let len = 1 + below(1 << (seed % 17));
        let mut versions = vec![(Bitmap::new(len), vec![0_u8; len])];
        for _ in 0..20 {
            let (mut bitmap, mut model) = versions[below(versions.len())].clone();
            let len = if below(3) == 0 { 1 + below(2 * len) } else { model.len() };
            bitmap.resize(len);
            model.resize(len, 0);
            let (bit, offset) = (below(8 * len), below(len));
            assert_eq!(bitmap.get(bit), model[bit / 8] >> (bit % 8) & 1 == 1, "seed {seed}");
            bitmap.set(bit);
            model[bit / 8] |= 1 << (bit % 8);
            let bytes = vec![below(3) as u8; below(len - offset + 1)];
            bitmap.write(offset, &bytes);
            model[offset..][..bytes.len()].copy_from_slice(&bytes);
            versions.push((bitmap, model));
        }
        for (mut bitmap, model) in versions {
            let len = model.len();
            let (mut bytes, split) = (Vec::new(), below(len));
            bitmap.read(0, split, &mut bytes);
            bitmap.read(split, len - split, &mut bytes);
            assert!(bytes == model, "seed {seed}");
            while !bitmap.drain(&mut 3) {}
        }
    }
}

#[test]
fn scaling_filter_misses_nothing_and_keeps_its_error_rate() {
    let mut fixture = Fixture::new(1);
    let items = |prefix| (0..50_000).map(|n| format!(" {prefix}{n}")).collect::<String>();
    fixture.run(&format!("BF.INSERT k ERROR 0.01 CAPACITY 10000 ITEMS{}", items("in")));
    let [found, wrongly] = ["in", "out"]
        .map(|prefix| fixture.run(&format!("BF.MEXISTS k{}", items(prefix))).matches(":1").count());
    assert!(found == 50_000 && (250..500).contains(&wrongly), "{found}, {wrongly}");
    fixture.check_flat(&[("BF.INFO k FILTERS", ":3")]);
}

#[test]
fn oversized_filters_are_refused_without_a_change() {
    let mut fixture = Fixture::new(1);
    fixture.run("BF.INSERT full CAPACITY 1 EXPANSION 32768 ERROR 1e-99 ITEMS a");
    fixture.run("BF.INSERT exact CAPACITY 1 ERROR 1e-323 ITEMS a");
    fixture.settings.can_spare = |_| false;
    for (maxmemory_bytes, line, error) in [
        (0, "BF.RESERVE k 0.01 1000000000", "-ERR could not create filter: it would have"),
        (0, "BF.RESERVE k 0.01 10000000", "-OOM not enough memory"),
        (0, "BF.ADD exact b", "-ERR problem inserting into filter"),
        (1 << 20, "BF.INSERT k CAPACITY 1000000 ITEMS a", "-OOM the value needs"),
        (1 << 20, "BF.MADD full a b c", ":0 -OOM the value needs"),
    ] {
        fixture.settings.maxmemory_bytes = maxmemory_bytes;
        let reply = fixture.run_flat(line);
        assert!(reply.starts_with(error) && fixture.logged_bytes(line) == 0, "{line}: {reply}");
    }
}
