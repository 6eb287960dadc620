//! Tests the extension types with the features that concern every type.

use harness::cases::{converse, hear, with_cores};
use harness::{Cluster, Server};

use crate::exports::{FLAGS, run, transfer};

#[test]
fn values_survive_followers_failover_checkpoints_export_and_import() {
    let mut cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    let follower = (leader + 1) % 3;
    let connect = |cluster: &Cluster, place: usize| {
        cluster.servers[place].as_ref().unwrap().client().unwrap()
    };
    cluster.await_pins().unwrap();
    let items: String = (0..15_000).map(|number| format!(" \"{number:040}\"")).collect();
    let client = &mut connect(&cluster, follower);
    run(client, &format!("BF.INSERT wide CAPACITY 900000 ITEMS{items}; BF.MADD grown{items}"));
    run(client, &format!("JSON.SET long $ []; JSON.ARRAPPEND long ${items}; EXPIRE wide 9000"));
    (0..500).for_each(|number| drop(run(client, &format!("FT.SUGADD words w{number} 0.{number}"))));
    run(client, &format!("CF.INSERT cf ITEMS{items}; TOPK.RESERVE top 9; TOPK.ADD top{items}"));
    run(client, &format!("ARINSERT array{items}; ARSET array 9000000000 far"));
    let point = |at| format!("VALUES 300{} {at} p{at} NOQUANT EF 16", " 99".repeat(299));
    (0..500).for_each(|at| drop(run(client, &format!("VADD points {}", point(at)))));
    run(client, "CMS.INITBYDIM {k}c 9000 3; CMS.INITBYDIM {x}c 9000 3; TDIGEST.CREATE {k}t");
    let samples: String = (1..2000).map(|time| format!(" {{k}}s {time} {time}.1")).collect();
    run(client, "TS.CREATE {k}s LABELS a b; TS.CREATE {x}s; CLIENT ROLLBACK ON");
    run(client, &format!("TS.CREATERULE {{k}}s {{x}}s AGGREGATION count 1000; TS.MADD{samples}"));
    converse(client, "MULTI; DEL {k}s; LPOP top");
    assert!(client.run("EXEC").unwrap().flat().contains("rolled back"));
    run(&mut connect(&cluster, leader), "SAVE");
    run(client, "CMS.INCRBY {k}c a 2; CMS.MERGE {x}c 1 {k}c WEIGHTS 3; TOPK.INCRBY top a 900");
    run(client, "TDIGEST.ADD {k}t 1 2 3; TDIGEST.MERGE {x}t 1 {k}t");
    run(client, "FT.SUGDEL words w7; ARDELRANGE array 5 1004; ARINSERT array 1.5");
    run(client, "VREM points p7; VSETATTR points p9 {\"n\":1}");
    run(client, "MULTI; BF.ADD wide a; JSON.SET long $[7] 1; JSON.SET short $ [2.5]; EXEC");
    cluster.replace_leader(leader).unwrap();
    assert_eq!(cluster.ask("BF.MADD wide a b").unwrap().flat(), "0 1");
    assert_eq!(cluster.ask("TS.ADD {k}s 2000 1").unwrap().flat(), "2000");
    cluster.start_node(leader).unwrap();
    cluster.await_equal().unwrap();
    let reads = "BF.MEXISTS wide b c => 1 0; JSON.GET long $[7] => [1]; JSON.GET short => [2.5]; \
                 TS.QUERYINDEX a=b => {k}s; TS.RANGE {x}s 1 + LATEST => 1000 1000 2000 1; \
                 ARCOUNT array => 14002; ARNEXT array => 15001; ARGET array 15000 => 1.5; \
                 VCARD points => 499; VSIM points ELE p8 FILTER .n => p9; \
                 CMS.QUERY {x}c a => 6; TOPK.QUERY top a => 1; TDIGEST.QUANTILE {x}t 0.5 => 2";
    let reader = &mut cluster.reader(leader).unwrap();
    converse(reader, reads);
    let reads = format!("{reads}; VLINKS points p8 => {}", run(reader, "VLINKS points p8"));
    let expected = format!("{reads}; DEBUG DIGEST => {}", run(reader, "DEBUG DIGEST"));

    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(&directory.path().join("data"), &FLAGS).unwrap();
    let (other, file) = (&mut server.client().unwrap(), &directory.path().join("dump.rdb"));
    assert!(transfer("export", file, cluster.addresses()[leader]).contains("14 keys need"));
    transfer("import", file, server.address());
    converse(other, &format!("{expected}; DEL grown long => 2"));
    for key in ["grown", "long"] {
        let migrate = format!("MIGRATE 127.0.0.1 {} {key} 0 60000", server.address().port());
        run(&mut connect(&cluster, follower), &migrate);
    }
    converse(other, &expected);
}

#[test]
fn clients_find_and_use_the_types_like_built_in_ones() {
    with_cores(&["--notify-keyspace-events", "Kd"], |server| {
        for (name, module, category, write, read, event) in [
            ("ReJSON-RL", "ReJSON", "json", "JSON.SET k $ #", "JSON.GET k", "json.set"),
            ("MBbloom--", "bf", "bloom", "BF.ADD k #", "BF.CARD k", "bloom.add"),
            ("MBbloomCF", "bf", "cuckoo", "CF.ADD k a", "CF.COUNT k a", "cf.add"),
        ] {
            let [client, listener, user] = &mut [(); 3].map(|()| server.client().unwrap());
            let [first, second] = ["1", "2"].map(|number| write.replace('#', number));
            let command = write.split(' ').next().unwrap().to_lowercase();
            for list in ["MODULE LIST", "HELLO", "INFO", &format!("COMMAND DOCS {command}")] {
                let words = run(client, list);
                assert!(words.split([' ', '=', ',']).any(|word| word == module), "{list}");
            }
            let filter = format!("COMMAND LIST FILTERBY MODULE {module}");
            let (of_module, prefix) = (run(client, &filter), &command[..3]);
            let listed: Vec<_> = of_module.split(' ').filter(|it| it.starts_with(prefix)).collect();
            let listed = listed.join(" ");
            assert!(listed.contains(&command));
            converse(client, &format!("ACL CAT {category} => {listed}"));

            run(client, &format!("ACL SETUSER u reset on nopass ~* +@{category} +eval -@write"));
            converse(listener, &format!("HELLO 3; CLIENT TRACKING ON; {read}"));
            run(client, &first);
            hear(listener, "invalidate k");
            let script = "EVAL return(redis.call(unpack(ARGV))) 0";
            converse(user, &format!("AUTH u any; {script} {read} => 1"));
            assert!(user.run(&second).unwrap().flat().starts_with("NOPERM"));

            converse(listener, "SUBSCRIBE __keyspace@0__:k");
            converse(client, &format!("WATCH k; {script} {second}; MULTI; DEL k; EXEC => nil"));
            hear(listener, &format!("message __keyspace@0__:k {event}"));
            converse(client, &format!("{read} => 2; TYPE k => {name}"));
            run(client, "CONFIG SET maxmemory-policy allkeys-lru maxmemory 1");
            client.await_reply("EXISTS k", "0").unwrap();
            run(client, "CONFIG SET maxmemory 0");
        }
    });
}
