//! Tests search through followers, failovers, restarts and spread leaders.

use tests::harness::Cluster;

const QUERY: &str = "FT.SEARCH i run SORTBY n DESC LIMIT 0 2 NOCONTENT";

#[test]
fn every_node_answers_for_all_shards_and_only_to_users_of_the_prefix() {
    let mut cluster =
        Cluster::start_with(3, &["--election-timeout-ms", "2000", "--cluster-enabled", "yes"])
            .unwrap();
    let leader = cluster.leader().unwrap();
    let follower = (leader + 1) % 3;
    let schema = "t TEXT n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2";
    cluster
        .await_reply(follower, &format!("FT.CREATE i PREFIX 1 k SCHEMA {schema}"), "OK")
        .unwrap();
    for n in 0..20 {
        cluster.ask(&format!("HSET k{n} t running n {n} v {n:02}")).unwrap();
    }
    assert_eq!(cluster.ask(QUERY).unwrap().flat(), "20 k19 k18");
    cluster.reader(follower).unwrap().await_reply(QUERY, "20 k19 k18").unwrap();

    cluster.ask("ACL SETUSER narrow on nopass +@search ~k1* ~k").unwrap();
    cluster.ask("ACL SETUSER reader on nopass +@search %R~k*").unwrap();
    let mut client = cluster.reader(follower).unwrap();
    for (command, reply) in [
        ("AUTH narrow x", "OK"),
        (QUERY, "NOPERM"),
        ("AUTH reader x", "OK"),
        (QUERY, "20 k19"),
        ("FT.DROPINDEX i DD", "NOPERM"),
    ] {
        client.await_reply(command, reply).unwrap();
    }

    cluster.kill(leader).unwrap();
    assert_eq!(cluster.ask(QUERY).unwrap().flat(), "20 k19 k18");
    cluster.start_node(leader).unwrap();
    cluster.await_reply(leader, "NODES SPREAD", "OK").unwrap();
    cluster
        .await_info(leader, |info| {
            info.contains("leaders:spread") && !info.contains("shards_led:0")
        })
        .unwrap();
    for place in 0..3 {
        cluster.await_reply(place, QUERY, "20 k19 k18").unwrap();
        cluster.await_reply(place, "FT.SEARCH i run LIMIT 0 1 NOCONTENT", "20 k0").unwrap();
        let hybrid = "FT.HYBRID i SEARCH run VSIM @v $q KNN 2 K 1 PARAMS 2 q 17";
        cluster.await_reply(place, hybrid, "total_results 20 results __key k17").unwrap();
        let first = cluster
            .ask_at(place, "FT.AGGREGATE i @n<2 LOAD 1 n WITHCURSOR COUNT 1")
            .unwrap()
            .flat();
        let cursor = first.strip_prefix("2 n 0 ").expect(&first);
        assert_eq!(
            cluster.ask_at(place, &format!("FT.CURSOR READ i {cursor}")).unwrap().flat(),
            "2 n 1 0"
        );
    }
}
