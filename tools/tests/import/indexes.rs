//! Tests that copies carry search indexes, and fail where they would leave something out.

use std::io::{BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use harness::cases::converse;
use harness::site::Site;
use tools::ctl::client::{encode, read_value};

use crate::migrate::Migration;
use crate::redis::Redis;
use crate::{Target, file_of};

const MEMORYDB_INFO: &str = "[ index_name i key_type HASH key_prefixes [ d: ] fields [ \
    [ identifier v field_name vec type VECTOR option  vector_params [ algorithm HNSW \
    data_type FLOAT32 dimension 1 distance_metric Cosine maximum_edges 12 ef_runtime 10 ] ] \
    [ identifier t field_name t type Tag option  ] ] ]";

/// Encodes words, with brackets for arrays.
fn to_resp<'a>(words: &mut impl Iterator<Item = &'a str>) -> Option<String> {
    match words.next()? {
        "]" => None,
        "[" => {
            let items = Vec::from_iter(std::iter::from_fn(|| to_resp(words)));
            Some(format!("*{}\r\n{}", items.len(), items.concat()))
        }
        word => Some(format!("${}\r\n{word}\r\n", word.len())),
    }
}

/// Relays to a server, and answers the FT commands as MemoryDB does.
fn memorydb(info: Arc<Mutex<String>>, to: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let serve = move |client: TcpStream| -> anyhow::Result<()> {
        let mut server = TcpStream::connect(to)?;
        let (mut replies, mut back) = (server.try_clone()?, client.try_clone()?);
        std::thread::spawn(move || std::io::copy(&mut replies, &mut back));
        let mut requests = BufReader::new(&client);
        loop {
            let args = read_value(&mut requests)?.items()?.into_iter();
            let args = Vec::from_iter(args.map(|it| it.bytes().unwrap()));
            let reply = match &args[0][..] {
                b"FT._LIST" => "[ i ]".into(),
                b"FT._ALIASLIST" => "[ a i ]".into(),
                b"FT.INFO" => info.lock().unwrap().clone(),
                _ => {
                    let mut request = Vec::new();
                    encode(&mut request, &args);
                    server.write_all(&request)?;
                    continue;
                }
            };
            (&client).write_all(to_resp(&mut reply.split(' ')).unwrap().as_bytes())?;
        }
    };
    std::thread::spawn(move || {
        for (client, serve) in listener.incoming().flatten().zip(std::iter::repeat(serve)) {
            std::thread::spawn(move || serve(client));
        }
    });
    address
}

#[test]
#[ignore = "needs redis-server"]
fn migration_copies_the_indexes_of_memorydb_or_stops_before_the_pause() {
    let mut redis = Redis::start("--notify-keyspace-events EA");
    let mut target = Target::start();
    converse(&mut redis.client, "HSET d:1 v AAAA t x; HSET other v AAAA t x");
    let info = Arc::new(Mutex::new(String::from(MEMORYDB_INFO)));
    let (from, to) = (memorydb(info.clone(), redis.address), target.server.address());
    let mut migration = Migration::following(from, to, "--scan");
    assert!(migration.log().contains("DIM 1 DISTANCE_METRIC Cosine M 12"));
    let query = "FT.SEARCH a (@t:{x})=>[KNN\t5\t@vec\t$q] NOCONTENT PARAMS 2 q AAAA";
    assert_eq!(target.run(query).flat(), "1 d:1");

    *info.lock().unwrap() = MEMORYDB_INFO.replace("Tag", "Graph");
    migration.ask_for_cut_over();
    migration.await_line("cannot copy FT.CREATE \"i\"");
    assert!(!migration.log().contains("pausing"));
    migration.ends(2, "no cut-over");
    let flags = "--scan --cut-over --flush-target";
    Migration::start(from, to, flags).ends(2, "--skip-unsupported");
    converse(&mut target.client, "EXISTS other => 1");
    Migration::start(from, to, &format!("{flags} --skip-unsupported")).ends(0, "NOT COPIED");
}

#[test]
fn scan_refuses_what_dump_does_not_carry() {
    let (mut source, target) = (Target::start(), Target::start());
    let (from, to) = (source.server.address(), target.server.address());
    Migration::start(from, to, "").ends(2, "use --scan");
    converse(&mut source.client, "FT.DICTADD d word => 1");
    Migration::start(from, to, "--scan").ends(2, "cannot copy spelling dictionaries");
    converse(&mut source.client, "TS.CREATE a; TS.CREATE b; TS.CREATERULE a b AGGREGATION sum 9");
    Migration::start(from, to, "--scan").ends(2, "the compaction rule from \"a\"");
}

#[test]
fn files_of_export_and_sync_carry_the_indexes() {
    let site = Site::new().unwrap();
    let server = site.start("data", "").unwrap();
    let client = &mut server.client().unwrap();
    converse(client, "FT.CREATE i SCHEMA t TEXT; FT.ALIASADD a i; FT.SYNUPDATE i g hut cabin");
    converse(client, "HSET k t hut; FT.DICTADD d word");
    site.run(&server, "export @export.rdb", true);
    // `redis-cli --cluster backup` sends no REPLCONF.
    let mut socket = TcpStream::connect(server.address()).unwrap();
    let mut reply = Vec::new();
    socket.write_all(b"SYNC\r\n").and_then(|()| socket.read_to_end(&mut reply)).unwrap();
    let file = &reply.trim_ascii_start()["$EOF:\r\n".len() + 40..];
    std::fs::write(site.path("sync.rdb"), file).unwrap();

    let is_whole = "FT.SEARCH a cabin NOCONTENT => 1 k; FT.DICTDUMP d => word";
    for files in ["@export.rdb", "@sync.rdb", "@export.rdb @sync.rdb"] {
        converse(client, "FLUSHALL; FT._LIST => ");
        (0..2).for_each(|_| _ = site.run(&server, &format!("import {files} --replace"), true));
        converse(client, is_whole);
    }
    site.ctl("import @sync.rdb --dir @new", true);
    converse(&mut site.start("new", "").unwrap().client().unwrap(), is_whole);

    converse(client, "HEXPIRE k 900 FIELDS 1 t => 1");
    assert!(site.run(&server, "export @export.rdb", false).contains("accepts the loss"));
    site.run(&server, "export @export.rdb --format redis-7.2", true);
}

#[test]
fn file_with_the_indexes_of_a_module_needs_a_waiver() {
    let target = Target::start();
    // The ids of `ft_index0` and `Vk-Search`, and the numbers before the count of indexes.
    for start in [
        &b"\x7e\xdf\xe2\x9d\xd7\xb1\xd0\x17\x02\x01"[..],
        b"\x56\x4f\x92\x79\xaa\xdc\x84\x01\x02\x02\x02\x01",
    ] {
        let file = |count| file_of(&[b"\xf7\x81", start, &[2, count, 0]].concat());
        target.import(&file(0), &[], 0, "imported 0 keys");
        target.import(&file(1), &[], 1, "search indexes of Redis or Valkey");
        target.import(&file(1), &["--skip-unsupported"], 0, "imported 0 keys");
    }
}
