use crate::command::testing::Fixture;
use crate::reply::Protocol;

fn sample() -> Fixture {
    let mut fixture = Fixture::new(3);
    for line in [
        "HSET ka n 1",
        "FT.CREATE i PREFIX 1 k SCHEMA n NUMERIC",
        "HSET kb n 2",
        "HSET x n 3",
        "FT.INFO i",
    ] {
        fixture.run(line);
    }
    fixture
}

const CHANGES: [(&str, &str); 10] = [
    ("HINCRBY ka n 9", ":1 kb"),
    ("HDEL ka n", ":1 kb"),
    ("SET ka 1", ":1 kb"),
    ("RENAME ka y", ":1 kb"),
    ("RENAME x kc", ":3 ka kb kc"),
    ("COPY x kc", ":3 ka kb kc"),
    ("MOVE kb 1", ":1 ka"),
    ("PEXPIRE kb 1", ":1 ka"),
    ("SWAPDB 1 0", ":0"),
    ("FLUSHDB", "-i: no such index"),
];
const QUERY: &str = "FT.SEARCH i @n<5 NOCONTENT";

#[test]
fn indexes_follow_each_kind_of_change_and_its_undo() {
    for (change, wanted) in CHANGES {
        let mut fixture = sample();
        for whole_bytes_max in [0, 1000] {
            let commands = [change, QUERY].map(|line| line.split(' ').map(str::as_bytes).collect());
            fixture.try_undone(&commands, whole_bytes_max).unwrap();
            assert_eq!(fixture.run_flat(QUERY), ":2 ka kb", "{change}");
        }
        fixture.run(change);
        fixture.advance_ms(5);
        assert_eq!(fixture.run_flat(QUERY), wanted, "{change}");
    }
}

#[test]
fn definitions_can_be_altered_aliased_and_dropped() {
    let mut fixture = sample();
    for (line, wanted) in [
        ("FT.CREATE i SCHEMA n TAG", "-Index already exists"),
        ("FT.ALIASADD a i", "+OK"),
        ("FT.ALIASADD a i", "-Alias already exists"),
        ("FT.ALTER a SCHEMA ADD n AS g TAG", "+OK"),
        ("FT.TAGVALS a g", "1 2"),
        ("FT._LIST", "i"),
        ("FT.DROP a", "+OK"),
        ("KEYS *", "x"),
        ("FT.ALIASDEL a", "-Alias does not exist"),
        ("FT.INFO i", "-Unknown index name"),
    ] {
        assert_eq!(fixture.run_flat(line), wanted, "{line}");
    }
}

#[test]
fn json_fields_are_indexed_by_path_and_count_as_memory() {
    let mut fixture = Fixture::new(1);
    let bytes = |fixture: &Fixture| fixture.shards().get(0).unwrap().data_bytes();
    fixture.run(r#"JSON.SET a $ {"g":["x",true],"v":[[9,9],[1,2]]}"#);
    fixture.run(r#"JSON.SET b $ {"g":"x","v":[[1]]}"#);
    fixture.run("FT.CREATE i ON JSON SCHEMA $.g AS g TAG $.v[*] AS v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2");
    let before = bytes(&fixture);
    assert!(
        fixture.run_flat("FT.INFO i").contains("is not a vector of 2 finite UINT8 values")
            && bytes(&fixture) > before
    );
    fixture.protocol = Protocol::Resp3;
    let query = "FT.SEARCH;i;@g:{true}=>[KNN 1 @v $q AS d];PARAMS;2;q;\0\0;RETURN;1;d";
    let reply = fixture.run_words(&query.split(';').map(str::as_bytes).collect::<Vec<_>>());
    assert!(
        String::from_utf8(reply)
            .unwrap()
            .contains("a\r\n+extra_attributes\r\n%1\r\n$1\r\nd\r\n$1\r\n5\r\n")
    );
}
