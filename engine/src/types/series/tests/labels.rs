//! Tests queries by labels, and their index.

use super::*;
use crate::command::series::query::{Progress, Query};

#[test]
fn a_label_query_has_one_limit_for_all_shards() {
    let (mut fixture, args) = (Fixture::new(4), "TS.MRANGE - + AGGREGATION avg 1 EMPTY FILTER e=2");
    for shard in 0..4 {
        let key = (0..)
            .find(|it| fixture.shards().shard_of(format!("k{it}").as_bytes()) == shard)
            .unwrap();
        run_all(&mut fixture, &format!("TS.ADD k{key} 0 1 LABELS e 2;TS.ADD k{key} 6000000 1"));
    }
    let args = crate::args::OwnedArgs::from_words(args.split(' ').map(str::as_bytes));
    let query = Query::parse(0, args.as_args()).unwrap();
    let slices = fixture
        .shards_mut()
        .held_mut()
        .map(|shard| Progress::default().run(&query, (shard, 4), 0, &mut Budget(100_000)).is_ok());
    assert_eq!(Vec::from_iter(slices), [true, true, false, false]);

    run_all(&mut fixture, "COPY k0 {k0}a;COPY k0 {k0}b");
    let (query, mut progress) = (Query::parse(0, args.as_args()).unwrap(), Progress::default());
    let shard = fixture.shards_mut().of_key(b"k0").0;
    assert!(progress.run(&query, (shard, 4), 0, &mut Budget(100_000)).is_err());
    assert_eq!(progress.bytes(), 0);
    let small = "TS.MRANGE 0 1 AGGREGATION count 1 EMPTY FILTER e=2 GROUPBY e REDUCE sum";
    assert_eq!(fixture.run_flat(small), "e=2 :0 +6 :1 +0");
}

#[test]
fn a_filter_accepts_a_doubled_equals_sign() {
    let mut fixture = Fixture::new(2);
    run_all(&mut fixture, "TS.CREATE a LABELS e 1 f x;TS.CREATE b LABELS e =2 f x");
    for (filter, keys) in [("e==1", "a"), ("e==2", "b"), ("f==x e!==1", "b")] {
        assert_eq!(fixture.run_flat(&format!("TS.QUERYINDEX {filter}")), keys);
    }
}

#[test]
fn a_large_label_query_is_counted_before_it_is_kept() {
    let mut fixture = Fixture::new(1);
    let samples = String::from_iter((0..100_000).map(|time| format!(" 0 {time} 1")));
    run_all(&mut fixture, &format!("TS.CREATE 0 LABELS e 2;TS.MADD{samples}"));
    // `run` compares all data with its replay, so only the last copy uses it.
    for key in 1..169 {
        assert_eq!(fixture.call(&[b"COPY", b"0", key.to_string().as_bytes()]).unwrap(), b":1\r\n");
    }
    run_all(&mut fixture, "COPY 0 169");
    for (range, expected) in
        [("- +", None), ("- + FILTER_BY_VALUE 0 2", None), ("1 20000", Some(20_000))]
    {
        let line = format!("TS.MRANGE {range} FILTER e=2");
        let args = crate::args::OwnedArgs::from_words(line.split(' ').map(str::as_bytes));
        let (query, mut progress) = (Query::parse(0, args.as_args()).unwrap(), Progress::default());
        let shard = fixture.shards_mut().get_mut(0).unwrap();
        let result = (0..).find_map(|_| {
            let budget = &mut Budget(100_000);
            let result = progress.run(&query, (&mut *shard, 1), 0, budget).transpose();
            assert!(
                result.is_some() || budget.is_spent(),
                "the server would report a lack of memory"
            );
            result
        });
        let counts = result
            .unwrap()
            .map(|it| Vec::from_iter(it.items().map(|item| item.len() / Sample::BYTES)));
        assert_eq!(counts.ok(), expected.map(|count| vec![count; 170]), "{range}");
        assert!(progress.bytes() < 40 << 20, "{range}");
    }
}

#[test]
fn label_index_follows_every_change_of_a_key() {
    let (mut fixture, mut rng) = (Fixture::new(1), Rng::new(1));
    let lines = "TS.ADD # 1 1 LABELS a x;TS.CREATE # LABELS b y a x;TS.ALTER # LABELS a z;DEL #;\
        TS.ALTER # LABELS a x;SET # v;RENAME # @;COPY # @ REPLACE;MOVE # 1;SWAPDB 0 1;PEXPIRE # 3;\
        SUNIONSTORE # none;TS.ALTER # LABELS";
    let lines = Vec::from_iter(lines.split(';'));
    for step in 1..1500 {
        let [key, other] = [0; 2].map(|_| rng.below(5).to_string());
        let line =
            lines[rng.below(lines.len() as u64) as usize].replace('#', &key).replace('@', &other);
        let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
        match step % 400 {
            0 => fixture.split(2 * fixture.shards().count()),
            200 => drop(fixture.run("FLUSHDB")),
            _ if step % 5 == 0 => fixture.try_undone(&[words], 0).unwrap(),
            _ => drop(fixture.run_words(&words)),
        }
        fixture.advance_ms(1);
        let found = fixture.run_flat("TS.QUERYINDEX a=x");
        let infos = [0, 1, 2, 3, 4].map(|key| fixture.run_flat(&format!("TS.INFO {key}")));
        let keys = (0..5).filter(|key| infos[*key].contains(" a x ")).map(|key| key.to_string());
        assert_eq!(found, Vec::from_iter(keys).join(" "), "{line}");
        let indexes = fixture.shards().held().flat_map(|shard| &shard.database(0).labels);
        let indexed = indexes.flat_map(|index| index.keys(None, None)).count();
        assert_eq!(
            indexed,
            infos.iter().filter(|info| !info.contains("labels +") && info.starts_with('+')).count(),
            "{line}"
        );
    }
}

#[test]
fn label_queries_filter_select_and_group() {
    let mut fixture = Fixture::new(4);
    run_all(&mut fixture, "TS.ADD a 1 1.5 LABELS m t room x;TS.ADD b 1 2 LABELS m t room y");
    run_all(&mut fixture, "TS.ADD b 2 5;TS.CREATE c LABELS m t");
    let group = "TS.MREVRANGE - + WITHLABELS FILTER m=t GROUPBY m REDUCE sum";
    fixture.check_flat(&[
        ("TS.QUERYINDEX m=t room!=x", "b c"),
        ("TS.QUERYINDEX m=t room=", "c"),
        ("TS.QUERYINDEX m=(u,t) room!= room!=(y,z)", "a"),
        ("TS.QUERYLABELS VALUES room", "x y"),
        ("TS.MGET SELECTED_LABELS room FILTER m=t room!=x", "b room y :2 +5 c room $-1"),
        ("TS.MRANGE 2 + EXCLUDEEMPTY AGGREGATION min,count 9 FILTER m=t", "b :0 +5 +1"),
        (group, "m=t m t __reducer__ sum __source__ a,b,c :2 +5 :1 +3.5"),
        ("TS.NRANGE 2 a b - +", ":1 +1.5 +2 :2 +NaN +5"),
    ]);
    fixture.protocol = Protocol::Resp3;
    fixture.check_flat(&[(group, "%1 m=t %1 m t %1 reducers sum %1 sources a b c :2 ,5 :1 ,3.5")]);
}
