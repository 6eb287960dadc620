//! Tests that spelling dictionaries and suggestions are checked before any key is sent.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use harness::cases::converse;
use harness::site::Site;

use crate::migrate::Migration;
use crate::redis::Redis;
use crate::{Target, file_of};

const TOO_LARGE: &str = "the dictionary \"large\" (Synonyms and dictionaries are limited to";

/// A key, and then dictionaries as Redis saves them: `small`, and `large` with 10 MB of records.
fn file(has_large: bool) -> Vec<u8> {
    let count = |count: usize| [&[2, 0x80][..], &(count as u32).to_be_bytes()].concat();
    let text = |it: &str| [&[5], &count(it.len() + 1)[1..], it.as_bytes(), &[0]].concat();
    let dictionary = |name: &str, words: Vec<String>| {
        let scored = |word: &String| [text(word), vec![4], 1_f64.to_le_bytes().into()].concat();
        [text(name), count(words.len()), words.iter().flat_map(scored).collect()].concat()
    };
    let mut bytes = b"\0\x01k\x01v\xf7\x81\xb1\xc7m\xca\x97\xb4\xd0\x01\x02\x02".to_vec();
    bytes.extend(count(1 + usize::from(has_large)));
    if has_large {
        bytes.extend(dictionary("large", (0..20_000).map(|n| format!("{n:0250}")).collect()));
    }
    bytes.extend(dictionary("small", vec!["Rod".into(), "hut".into()]));
    file_of(&[bytes, vec![0]].concat())
}

/// The same snapshot as an AOF, with an edit of each dictionary.
fn aof(has_large: bool) -> Vec<u8> {
    let edit = |name| format!("*3\r\n$10\r\nFT.DICTDEL\r\n$5\r\n{name}\r\n$1\r\nx\r\n");
    [file(has_large), edit("small").into(), edit("large").into()].concat()
}

/// Relays to a server, but answers PSYNC with this snapshot.
fn source_with(snapshot: Vec<u8>, to: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let serve = move |mut client: TcpStream| -> std::io::Result<()> {
        let (mut server, mut buffer) = (TcpStream::connect(to)?, [0; 4096]);
        let (mut replies, mut back) = (server.try_clone()?, client.try_clone()?);
        std::thread::spawn(move || std::io::copy(&mut replies, &mut back));
        while let len @ 1.. = client.read(&mut buffer)? {
            if buffer[..len].windows(5).any(|word| word == b"PSYNC") {
                write!(client, "+FULLRESYNC {:040} 0\r\n${}\r\n", 1, snapshot.len())?;
                client.write_all(&snapshot)?;
            } else {
                server.write_all(&buffer[..len])?;
            }
        }
        Ok(())
    };
    std::thread::spawn(move || {
        for (client, serve) in listener.incoming().flatten().zip(std::iter::repeat(serve)) {
            std::thread::spawn(move || serve(client));
        }
    });
    address
}

#[test]
fn a_dictionary_that_is_too_large_refuses_the_file_or_is_skipped() {
    let mut target = Target::start();
    for (name, bytes) in [("dump.rdb", file(true)), ("all.aof", aof(true))] {
        let path = target.directory.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        target.import_path(&path, &["--check"], 1, TOO_LARGE);
        target.import_path(&path, &[], 1, TOO_LARGE);
        converse(&mut target.client, "DBSIZE => 0; FT.DICTDUMP small => ");
        target.import_path(&path, &["--skip-unsupported"], 0, "imported 1 keys");
        converse(&mut target.client, "FT.DICTDUMP small => Rod hut; FT.DICTDUMP large => ");
        converse(&mut target.client, "GET k => v; FLUSHALL");
    }
}

#[test]
fn a_new_directory_has_the_dictionaries() {
    let site = Site::new().unwrap();
    std::fs::write(site.path("dump.rdb"), file(true)).unwrap();
    assert!(site.ctl("import @dump.rdb --dir @new", false).contains(TOO_LARGE));
    site.ctl("import @dump.rdb --dir @new --skip-unsupported", true);
    let server = site.start("new", "").unwrap();
    converse(&mut server.client().unwrap(), "GET k => v; FT.DICTDUMP small => Rod hut");
}

#[test]
#[ignore = "needs redis-server"]
fn a_migration_checks_the_dictionaries_of_its_snapshot_first() {
    let (redis, target) = (Redis::start(""), Target::start());
    let (from, to) = (source_with(file(true), redis.address), target.server.address());
    let client = &mut crate::as_loader(target.server.client().unwrap());
    Migration::start(from, to, "").ends(2, TOO_LARGE);
    converse(client, "EXISTS k => 0");
    let migration = Migration::following(from, to, "--flush-target --skip-unsupported");
    assert!(migration.log().contains("NOT COPIED: the dictionary"));
    converse(client, "GET k => v; FT.DICTDUMP small => Rod hut");
}
