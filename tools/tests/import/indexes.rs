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

fn reply_of(words: &str) -> Option<Vec<u8>> {
    to_resp(&mut words.split(' ')).map(String::into_bytes)
}

/// Answers the FT commands as MemoryDB does.
fn memorydb(info: Arc<Mutex<String>>, to: SocketAddr) -> SocketAddr {
    relay(to, move |args| match args[0] {
        b"FT._LIST" => reply_of("[ i ]"),
        b"FT._ALIASLIST" => reply_of("[ a i ]"),
        b"FT.INFO" => reply_of(&info.lock().unwrap()),
        _ => None,
    })
}

/// Relays to a server the requests for which `answer` has no reply.
fn relay(
    to: SocketAddr,
    answer: impl Fn(&[&[u8]]) -> Option<Vec<u8>> + Clone + Send + 'static,
) -> SocketAddr {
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
            if let Some(reply) = answer(&Vec::from_iter(args.iter().map(Vec::as_slice))) {
                (&client).write_all(&reply)?;
            } else {
                let mut request = Vec::new();
                encode(&mut request, &args);
                server.write_all(&request)?;
            }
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

/// The id of `ft_index0`, and the number before the count of indexes.
const REDIS_INDEXES: &[u8] = b"\x7e\xdf\xe2\x9d\xd7\xb1\xd0\x17\x02\x01";

#[test]
#[ignore = "needs redis-server"]
fn migration_finds_the_aliases_of_redis_in_its_snapshot_and_stream() {
    let (mut redis, mut target) = (Redis::start(""), Target::start());
    converse(&mut redis.client, "SET k v");
    let info = redis.client.run("INFO replication").unwrap().flat();
    let state = b"\x02\x01\x05\x02i\0\x05\x02t\0\x05\x06saved\0\x05\x08deleted\0\0";
    let snapshot = file_of(&[b"\xf7\x81", REDIS_INDEXES, state].concat());
    let id = &info.split_once("master_replid:").unwrap().1[..40];
    let mut psync = format!("+FULLRESYNC {id} 0\r\n${}\r\n", snapshot.len()).into_bytes();
    psync.extend(snapshot);
    encode(&mut psync, &["FT._ALIASADDIFNX", "streamed", "i"]);
    encode(&mut psync, &["SET", "k", "v"]);
    let from = relay(redis.address, move |args| match args {
        [b"PSYNC", ..] => Some(psync.clone()),
        [b"FT._LIST"] => reply_of("[ i ]"),
        [b"FT.INFO", b"i" | b"saved" | b"streamed"] => reply_of(MEMORYDB_INFO),
        [b"FT.INFO", _] => Some(b"-Unknown index name\r\n".into()),
        _ => None,
    });
    let migration = Migration::following(from, target.server.address(), "");
    target.client.await_reply("GET k", "v").unwrap();
    migration.ask_for_cut_over();
    migration.ends(0, "move the clients");
    converse(&mut target.client, "FT._ALIASLIST => saved i streamed i");
}

#[test]
fn scan_refuses_what_dump_does_not_carry() {
    let (mut source, target) = (Target::start(), Target::start());
    let (from, to) = (source.server.address(), target.server.address());
    Migration::start(from, to, "").ends(2, "use --scan");
    converse(&mut source.client, "FT.DICTADD d word => 1");
    Migration::start(from, to, "--scan").ends(2, "cannot copy spelling dictionaries");
    converse(&mut source.client, "TS.CREATE a; TS.CREATE b; TS.CREATERULE a b AGGREGATION sum 9");
    converse(&mut source.client, "CONFIG RESETSTAT");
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
    // The second is the id of `Vk-Search`, and its numbers before the count.
    for start in [REDIS_INDEXES, b"\x56\x4f\x92\x79\xaa\xdc\x84\x01\x02\x02\x02\x01"] {
        let file = |count| file_of(&[b"\xf7\x81", start, &[2, count, 0]].concat());
        target.import(&file(0), &[], 0, "imported 0 keys");
        target.import(&file(1), &[], 1, "search indexes of Redis or Valkey");
        target.import(&file(1), &["--skip-unsupported"], 0, "imported 0 keys");
    }
}

#[test]
fn split_needs_memory_for_a_second_copy_of_the_indexes() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--cores 1 --shards 1").unwrap();
    let client = &mut server.client().unwrap();
    let info = format!("{}\r\ntotal_system_memory:1\r\n", client.run("INFO").unwrap().flat());
    let full = relay(server.address(), move |args| {
        (args == [b"INFO"]).then(|| format!("${}\r\n{info}\r\n", info.len()).into_bytes())
    });
    site.ctl(&format!("split --shards 2 --at {full}"), true);
    converse(client, "FT.CREATE i SCHEMA t TEXT; HSET k t hut; FT.SEARCH i hut NOCONTENT => 1 k");
    let said = site.ctl(&format!("split --shards 4 --at {full}"), false);
    assert!(said.contains("of memory for search indexes"), "{said}");
    site.ctl(&format!("split --shards 4 --at {full} --yes"), true);

    // A split that is under way has that memory already.
    let first_state = Arc::new(Mutex::new(Some(b"+shards=4 split=asked to=8\r\n".to_vec())));
    let splitting = relay(full, move |args| match args {
        [b"NODES", b"SPLIT"] => first_state.lock().unwrap().take(),
        _ => None,
    });
    site.ctl(&format!("split --shards 8 --at {splitting}"), true);
}

#[test]
fn mirror_lets_redis_index_its_documents_with_their_synonyms() {
    let (site, target) = (Site::new().unwrap(), Target::start());
    let source = site.start("data", "--archive @archive --archive-every 1s").unwrap();
    converse(&mut source.client().unwrap(), "FT.CREATE i SCHEMA t TEXT; FT.SYNUPDATE i g hut");
    site.run(&source, "archive mark @archive mirror-cut-over", true);
    let states = Arc::new(Mutex::new(vec!["[ indexing 0 ]", "[ indexing 1 ]", "[ indexing 1 ]"]));
    let unread = states.clone();
    let redis = relay(target.server.address(), move |args| match args {
        [b"FT.INFO", b"i"] => reply_of(states.lock().unwrap().pop()?),
        [b"FT.SYNUPDATE", _, _, b"SKIPINITIALSCAN", ..] => Some(b"-ERR documents exist\r\n".into()),
        _ => None,
    });
    site.ctl(&format!("mirror @archive --at {redis}"), true);
    assert!(unread.lock().unwrap().is_empty());
    converse(&mut target.server.client().unwrap(), "FT.SYNDUMP i => hut g");
}

#[test]
fn mirror_notices_a_write_while_the_target_builds_its_indexes() {
    let (site, target) = (Arc::new(Site::new().unwrap()), Target::start());
    let source = site.start("data", "--archive @archive --archive-every 1s").unwrap();
    converse(&mut source.client().unwrap(), "FT.CREATE i SCHEMA t TEXT");
    let temporary = "FT.CREATE brief PREFIX 1 kept TEMPORARY 900 SCHEMA t TEXT; HSET kept t x";
    converse(&mut source.client().unwrap(), temporary);
    site.run(&source, "archive mark @archive mirror-cut-over", true);
    // The relay outlives the test, and must not keep the site's files.
    let operator = Arc::downgrade(&site);
    let address = source.address();
    let redis = relay(target.server.address(), move |args| {
        if let [b"FT.INFO", b"i"] = args {
            converse(&mut harness::Client::connect(address).unwrap(), "SET late 1");
            operator.upgrade()?.ctl(&format!("archive mark @archive late --at {address}"), true);
        }
        None
    });
    let said = site.ctl(&format!("mirror @archive --at {redis}"), false);
    assert!(said.contains("\"late\" was written after it"), "{said}");
    converse(&mut target.server.client().unwrap(), "FT._LIST => brief; HGET kept t => x");

    let (client, to) = (&mut source.client().unwrap(), target.server.address());
    converse(client, "FT.ALTER i SCHEMA ADD n NUMERIC");
    site.run(&source, "archive mark @archive altered", true);
    let said = site.ctl(&format!("mirror @archive --at {to} --cut-over-mark late"), false);
    assert!(said.contains("a search index"), "{said}");
    site.ctl(&format!("mirror @archive --at {to} --cut-over-mark altered"), true);
    let sorted = "DEL kept; HSET k n 1; FT.SEARCH i * NOCONTENT SORTBY n => 1 k";
    converse(&mut target.server.client().unwrap(), sorted);
}

#[test]
fn mirror_applies_or_refuses_deletions_while_the_target_builds_its_indexes() {
    let check = |deletion: &'static str, is_applied| {
        let (site, mut target) = (Arc::new(Site::new().unwrap()), Target::start());
        let source = site.start("data", "--archive @archive --archive-every 1s").unwrap();
        converse(
            &mut source.client().unwrap(),
            "HSET k t x; FT.CREATE i SCHEMA t TEXT; FT.ALIASADD a i; FT.DICTADD d word; \
             FT.CREATE brief TEMPORARY 900 SCHEMA t TEXT; FT.ALIASADD b brief",
        );
        site.run(&source, "archive mark @archive mirror-cut-over", true);
        let operator = Arc::new(Mutex::new(Some(Arc::downgrade(&site))));
        let address = source.address();
        let redis = relay(target.server.address(), move |args| {
            if let [b"FT.INFO", b"i"] = args {
                let site = operator.lock().unwrap().take()?.upgrade()?;
                converse(&mut harness::Client::connect(address).unwrap(), deletion);
                site.ctl(&format!("archive mark @archive late --at {address}"), true);
            }
            None
        });
        let said = site.ctl(&format!("mirror @archive --at {redis}"), is_applied);
        if is_applied {
            converse(&mut target.client, "EXISTS k => 0");
        } else {
            assert!(said.contains("was removed after it"), "{deletion}: {said}");
            converse(&mut target.client, "EXISTS k => 1; FT._LIST => brief");
        }
    };
    // Each mirror waits for a silent archive, so they run together.
    std::thread::scope(|scope| {
        scope.spawn(|| check("DEL k", true));
        scope.spawn(|| check("FT.DROPINDEX brief", true));
        scope.spawn(|| check("FT.ALIASDEL a", false));
        scope.spawn(|| check("FT.DICTDEL d word", false));
        scope.spawn(|| check("FT.DROPINDEX i", false));
    });
}

#[test]
fn mirror_notices_an_index_that_expires_while_another_is_built() {
    let (site, mut target) = (Site::new().unwrap(), Target::start());
    let source = site.start("data", "--archive @archive --archive-every 1s").unwrap();
    let indexes = "FT.CREATE a TEMPORARY 900 SCHEMA t TEXT; FT.CREATE b SCHEMA t TEXT";
    converse(&mut source.client().unwrap(), indexes);
    converse(&mut target.client, "FT.CREATE b SCHEMA t TAG");
    site.run(&source, "archive mark @archive mirror-cut-over", true);
    let address = target.server.address();
    let redis = relay(address, move |args| {
        let expire = || harness::Client::connect(address).unwrap().run("FT.DROPINDEX a").unwrap();
        match args {
            [b"FT.INFO", b"b"] if expire().flat() == "OK" => reply_of("[ indexing 1 ]"),
            _ => None,
        }
    });
    let said = site.ctl(&format!("mirror @archive --at {redis}"), false);
    assert!(said.contains("FT.INFO failed at the target"), "{said}");
    assert!(said.contains("keeps its own definition of the index b"), "{said}");
}
