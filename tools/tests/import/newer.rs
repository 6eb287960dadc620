//! Tests the import of what Redis 8.10 and 8.12 and Valkey 9.2 write, and the listing of the rest.

use harness::cases::converse;
use tools::ctl::client::encode;

use crate::aof::commands;
use crate::migrate::Migration;
use crate::redis::Redis;
use crate::{FILES, Target};

/// A template, two hashes that use it, and a blessed bitmap of two bytes with the bits 1 and 7.
const SUPPORTED: &[u8] = b"\xf2\x05\x02\x01a\x01b\x20\x01h\x05\x01x\x01y\
    \x1e\x01g\x0d\x0d\0\0\0\x03\0\x05\x01\x08\x01\x09\x01\xff\
    \xf1\x21\x01b\x02\x20\x01\0\0\0\0\0\0\0\0\0\0\0\
    \x3a\x30\0\0\x01\0\0\0\0\0\x01\0\x10\0\0\0\x01\0\x07\0";

/// Two rate limiters.
const UNSUPPORTED: &[u8] = b"\x24\x01r\x01\x24\x01s\x09";

#[test]
fn templates_and_bitmaps_are_imported_and_other_types_are_listed() {
    let mut target = Target::start();
    let file = [b"REDIS0017", UNSUPPORTED, SUPPORTED, b"\xff", &[0; 8]].concat();
    target.import(
        &file,
        &[],
        1,
        "\"r\" of database 0 (a rate limiter)\nunsupported: the key \"s\"",
    );
    converse(&mut target.client, "DBSIZE => 0");
    target.import(&file, &["--skip-unsupported"], 0, "imported 3 keys");
    converse(&mut target.client, "HGETALL h => a x b y; HGETALL g => a 8 b 9; GET b => A\0");
}

#[test]
fn internal_commands_of_redis_are_translated() {
    let mut target = Target::start();
    let mut aof = commands("BITCONVERT b; SETBIT b 1 1; BITROAROP OR c b; BLESS SET c NO-EVICT");
    for (key, value) in [(b"h", &b"\x1f\x01\x01\x01a\x01x"[..]), (b"r", b"\x24\x01")] {
        let payload = [value, &[17], &[0; 9]].concat();
        encode(&mut aof, &[&b"RESTORE"[..], key, b"0", &payload, b"REPLACE"]);
    }
    target.import(&aof, &[], 1, "\"r\" of database 0 (a rate limiter)");
    target.import(&aof, &["--skip-unsupported"], 0, "imported");
    converse(&mut target.client, "GET c => @; HGETALL h => a x; DBSIZE => 3");
}

#[test]
fn compressed_files_give_the_data_of_the_plain_one() {
    let mut target = Target::start();
    let spool = target.directory.path().display().to_string();
    target.import(FILES[1], &[], 0, "imported 9 keys");
    let expected = target.take_digest();
    // Valkey's header, then the output of the `lz4` and `zstd` programs.
    for file in [&include_bytes!("../data/lz4.rdb")[..], include_bytes!("../data/zstd.rdb")] {
        target.import(&file[..file.len() - 1], &["--spool", &spool], 1, "compressed file");
        target.import(file, &["--spool", &spool], 0, "imported 9 keys");
        assert_eq!(target.take_digest(), expected);
    }
}

#[test]
#[ignore = "needs redis-server"]
fn a_migration_lists_unsupported_keys_before_it_flushes_the_target() {
    let mut redis = Redis::start("--notify-keyspace-events EA");
    let mut target = Target::start();
    redis.run("SET fine 1; SETRANGE a 2000000 x; SETRANGE b 2000000 x");
    target.run("CONFIG SET proto-max-bulk-len 1mb");
    target.run("SET old 1");
    for way in ["", "--scan"] {
        let flags = format!("--flush-target --yes-delete-live-data {way}");
        Migration::start(redis.address, target.server.address(), &flags).ends(2, "2 unsupported");
        converse(&mut target.client, "KEYS * => old");
    }
}

#[test]
fn eviction_hints_and_wrong_stream_lengths_do_not_refuse_a_file() {
    let mut target = Target::start();
    // Opcode 107 before a string, and a stream of Redis 7.0 without entries that claims two.
    let records = b"\x6b\x05\0\x01k\x01v\x13\x01s\0\x02\x07\0\0\0\0\0\x02\0";
    target.import(&crate::file_of(records), &[], 0, "imported 2 keys");
    assert_eq!(["GET k", "XLEN s"].map(|it| target.run(it).flat()), ["v", "0"]);
}
