//! Tests the import of append-only files.

use harness::client::encode;

use crate::Target;
use crate::redis::{Redis, WRITES, contents};

pub(crate) fn commands(script: &str) -> Vec<u8> {
    script.split("; ").flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>())).collect()
}

#[test]
#[ignore = "needs redis-server"]
fn directories_and_single_files_give_the_data_of_their_server() {
    let mut target = Target::start();
    for preamble in ["yes", "no"] {
        let flags = "--appendonly yes --aof-timestamp-enabled yes --aof-use-rdb-preamble";
        let mut redis = Redis::start(&format!("{flags} {preamble}"));
        redis.run(&format!("{WRITES}; BGREWRITEAOF"));
        redis.client.await_reply("INFO persistence", "aof_rewrite_in_progress:0").unwrap();
        redis.run(WRITES);
        let (expected, directory) = (contents(&mut redis.client), redis.stop());
        let [folder, single] = ["appendonlydir", "one.aof"].map(|name| directory.path().join(name));
        let base = if preamble == "yes" { "base.rdb" } else { "base.aof" };
        let paths = [base, "incr.aof"].map(|end| folder.join(format!("appendonly.aof.2.{end}")));
        let parts = paths.each_ref().map(|path| std::fs::read(path).unwrap());
        std::fs::write(&single, parts.concat()).unwrap();
        for path in [&folder, &single] {
            target.import_path(path, &[], 0, "imported");
            assert_eq!(contents(&mut target.client), expected);
            assert_eq!(target.run("FCALL one 0").flat(), "1");
            target.import_path(path, &[], 2, "has keys");
            target.run("FLUSHALL");
        }
        std::fs::write(&paths[0], &parts[0][..parts[0].len() - 3]).unwrap();
        target.import_path(&folder, &[], 1, "Nothing was imported");
    }
}

#[test]
fn a_cut_end_is_left_out_and_damage_loads_nothing() {
    let mut target = Target::start();
    let sound = commands("SET a 1; MULTI; INCR a; INCR a; EXEC");
    let text = String::from_utf8(sound.clone()).unwrap();
    target.import(text.replace("$5", "$4").as_bytes(), &[], 1, "refused at offset 27");
    target.import(text.replace("$5", "$500").as_bytes(), &[], 1, "reaches over");
    target.import(&commands("SET a 1; GRAPH.DELETE j; SHUTDOWN"), &[], 1, "2 unsupported");
    assert_eq!(target.run("DBSIZE").flat(), "0");
    for (len, says) in [(30, "is cut off"), (sound.len() - 1, "has no EXEC")] {
        target.import(&sound[..len], &[], 0, says);
        assert_eq!(target.run("GETDEL a").flat(), "1");
    }
    target.import(&commands("SET a 1; LPUSH a 1"), &[], 2, "refuses LPUSH a: WRONGTYPE");
}

#[test]
fn module_commands_are_replayed_and_only_a_full_filter_may_refuse_items() {
    let mut target = Target::start();
    let script = "JSON.SET j . [1]; BF.INSERT f CAPACITY 1 NONSCALING ITEMS a b; BF.ADD f c";
    target.import(&commands(script), &[], 0, "imported");
    assert_eq!(["JSON.GET j", "BF.CARD f"].map(|line| target.run(line).flat()), ["[1]", "1"]);
    target.run("FLUSHALL");
    let script = "BF.INSERT f CAPACITY 1 ERROR 1e-323 ITEMS a b";
    target.import(&commands(script), &[], 2, "problem inserting");
}

#[test]
fn past_deadlines_count_only_behind_the_last_command() {
    let mut target = Target::start();
    let script = "SET kept 1 PXAT 5; INCR kept; PERSIST kept; SET gone 1 PXAT 5; INCR gone; \
                  HSET h a 1 b 1; HPEXPIREAT h 5 FIELDS 2 a b; \
                  HPEXPIREAT h 4000000000000 GT FIELDS 1 a";
    target.import(&commands(script), &[], 0, "8 commands");
    assert_eq!(target.run("MGET kept gone").flat(), "2 nil");
    assert_eq!(target.run("HPEXPIRETIME h FIELDS 2 a b").flat(), "4000000000000 -2");
}

#[test]
fn suppressed_idempotent_xadd_adds_no_entry() {
    let mut target = Target::start();
    let script = "XADD x IDMP p 1 5-0 f v; XADD x IDMP p 1 * f v; XADD x IDMPAUTO p 6-0 * *; \
                  XADD x IDMPAUTO p MAXLEN ~ 9 * * *; XADD x 7-0 IDMP *";
    target.import(&commands(script), &[], 0, "imported");
    assert_eq!(target.run("XRANGE x - +").flat(), "5-0 f v 6-0 * * 7-0 IDMP *");
}

#[test]
fn idempotent_ids_survive_unless_their_entry_is_gone() {
    let mut target = Target::start();
    let script = "XADD x IDMP p 1 9000000000000-0 f v; XADD x 9000000000000-1 f v; \
                  XIDMPRECORD x p 2 9000000000000-1; XADD y IDMP p 1 MAXLEN 0 5-0 f v";
    target.import(&commands(script), &[], 0, "imported");
    for (name, id) in [(1, "9000000000000-0"), (2, "9000000000000-1")] {
        assert_eq!(target.run(&format!("XADD x IDMP p {name} * f v")).flat(), id);
    }
}

#[test]
fn idempotent_id_that_cannot_be_recorded_fails_the_import() {
    let mut target = Target::start();
    let script = commands("XADD x IDMP p 1 5-0 f v; XADD x IDMP p 1 6-0 f v");
    target.import(&script, &[], 0, "imported");
    target.take_digest();
    target.run("ACL SETUSER default -xidmprecord");
    target.import(&script, &[], 2, "xidmprecord");
}

#[test]
fn export_fails_if_the_server_of_its_format_would_refuse_the_file() {
    let mut target = Target::start();
    let (file, at) = (target.directory.path().join("out.rdb"), target.server.address().to_string());
    for (write, accepted) in [("VADD v VALUES 1 1 a", [true, false]), ("ARSET a 0 a", [false; 2])] {
        target.run(write);
        let export = |format: &str| {
            let words = ["export", file.to_str().unwrap(), "--at", &at, "--format", format];
            harness::server::ctl(&words.map(std::ffi::OsStr::new)).unwrap().0
        };
        assert_eq!(["redis-7.4", "valkey-9.1"].map(export), accepted);
        assert!(export("redis-8.8"));
    }
}

#[test]
fn deadlines_of_members_and_options_behind_the_fields_are_replayed() {
    let mut target = Target::start();
    let script = "HSETEX h FIELDS 1 f v PXAT 4000000000000; SADDEX s MEMBERS 3 a b c PXAT 5; \
                  SPEXPIREAT s 4000000000001 MEMBERS 2 a b GT; SMOVE s t b";
    target.import(&commands(script), &[], 0, "4 commands");
    assert_eq!(target.run("HPEXPIRETIME h FIELDS 1 f").flat(), "4000000000000");
    assert_eq!(target.run("SPEXPIRETIME s MEMBERS 2 a c").flat(), "4000000000001 -2");
    assert_eq!(target.run("SPEXPIRETIME t MEMBERS 1 b").flat(), "4000000000001");
}

#[test]
fn stored_members_get_their_true_deadlines() {
    let mut target = Target::start();
    let script = "SADDEX s PXAT 4000000000000 MEMBERS 1 a; SADD t a; \
                  SUNIONSTORE u t s; SINTERSTORE i t u; SDIFFSTORE d i none";
    target.import(&commands(script), &[], 0, "5 commands");
    for key in ["u", "i", "d"] {
        assert_eq!(target.run(&format!("SPEXPIRETIME {key} MEMBERS 1 a")).flat(), "4000000000000");
    }
}
