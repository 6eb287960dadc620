//! Replies of RedisJSON 2.8, with the error texts of Redis 8.

use crate::args::OwnedArgs;
use crate::command::call::{self, Call, Run, WorkBound};
use crate::command::table::find_command;
use crate::command::testing::Fixture;
use crate::keyspace::Space;
use crate::reply::{Protocol, Reply};
use crate::rng::Rng;

fn fixture() -> Fixture {
    let mut fixture = Fixture::new(2);
    fixture.run(r#"JSON.SET k $ {"n":2,"s":"é","a":[1,[2.50]],"o":{"n":true}}"#);
    fixture
}

#[test]
fn reads_answer_each_match_or_the_first() {
    fixture().check_flat(&[
        ("JSON.GET k $..n", "[2,true]"),
        ("JSON.GET k ..n", "2"),
        ("JSON.GET k n $.x", r#"{"n":[2],"$.x":[]}"#),
        ("JSON.GET k INDENT > NEWLINE / SPACE _ o", r#"{/>"n":_true/}"#),
        ("JSON.GET k n x", "-ERR Path does not exist"),
        ("JSON.MGET k none a", "[1,[2.5]] $-1"),
        ("JSON.TYPE k $.*", "integer string array object"),
        ("JSON.STRLEN k $.*", "$-1 :2 $-1 $-1"),
        ("JSON.ARRLEN k o", "-ERR Path does not exist or not an array"),
        ("JSON.OBJLEN k", ":4"),
        ("JSON.OBJKEYS k", "n s a o"),
        ("JSON.ARRINDEX k a [2.5]", ":1"),
        ("JSON.ARRINDEX k a 1.0", ":-1"),
        ("JSON.RESP k o", "+{ n +true"),
        ("SET k 1", "+OK"),
        ("JSON.GET k", "-Existing key has wrong Redis type"),
    ]);
}

#[test]
fn writes_change_each_match() {
    fixture().check_flat(&[
        ("JSON.SET k $.n 3 NX", "$-1"),
        ("JSON.SET k $.x 3 XX", "$-1"),
        ("JSON.SET k $.x.y 3", "$-1"),
        ("JSON.NUMINCRBY k $['n','s','n'] 1", "[3,null,4]"),
        ("JSON.NUMPOWBY k n 0.5", "2.0"),
        ("JSON.NUMINCRBY k a[0] 9223372036854775807", "9223372036854775808"),
        ("JSON.TOGGLE k o.n", "false"),
        (r#"JSON.STRAPPEND k s "x""#, ":3"),
        ("JSON.ARRINSERT k ..* 0 7 8", ":4"),
        ("JSON.ARRPOP k ..*", "[7,8]"),
        ("JSON.ARRTRIM k $.a 1 -2", ":1"),
        (r#"JSON.MERGE k $ {"n":null,"o":{"p":{"q":null}}}"#, "+OK"),
        ("JSON.GET k", r#"{"s":"éx","a":[8],"o":{"n":false,"p":{}}}"#),
        ("JSON.CLEAR k $.*", ":2"),
        ("JSON.DEL k $..*", ":3"),
        ("EXISTS k", ":0"),
    ]);
}

#[test]
fn resp3_has_its_own_shapes() {
    let mut fixture = fixture();
    fixture.protocol = Protocol::Resp3;
    fixture.check(&[
        ("JSON.TYPE k $.a", "*1\r\n*1\r\n$5\r\narray\r\n"),
        ("JSON.NUMMULTBY k ..n 1.25", "*2\r\n,2.5\r\n_\r\n"),
        ("JSON.GET k FORMAT EXPAND $.o", "*1\r\n*1\r\n%1\r\n$1\r\nn\r\n#t\r\n"),
    ]);
}

#[test]
fn failed_command_changes_nothing() {
    let mut fixture = fixture();
    let deep = format!("JSON.SET k $..n {}{}", "[".repeat(127), "]".repeat(127));
    for (line, error) in [
        ("JSON.SET k $ [1,]", "-trailing comma at line 1 column 4"),
        ("JSON.SET k $.a[2] 1", "-ERR array index out of range"),
        ("JSON.MSET new $ 1 k $.n 1 none $.a 1", "-ERR new objects must be created at the root"),
        ("JSON.NUMMULTBY k $['n','n'] 4000000000", "-ERR numeric overflow"),
        ("JSON.ARRINSERT k $..* 2 0", "-ERR index out of bounds"),
        (&deep, "-ERR recursion limit exceeded"),
    ] {
        assert_eq!(fixture.logged_bytes(line), 0, "{line}");
        assert!(fixture.run(line).starts_with(error), "{line}");
    }
}

#[test]
fn only_much_work_makes_a_command_large() {
    let (mut fixture, settings) = (fixture(), Default::default());
    let fill = format!("JSON.SET k $.a [{}1]", r#"{"n":1},"#.repeat(9000));
    fixture.run(&fill);
    assert!(fixture.logged_bytes("JSON.SET k $.a[5000].n 2") < 32);
    for (line, is_large) in [
        (&fill[..], true),
        ("JSON.GET k", true),
        ("JSON.MGET k k $..x", true),
        ("JSON.ARRPOP k $.a 77", false),
        ("JSON.NUMINCRBY k $.a[:200].n 1", true),
        ("JSON.MSET k $.n 5 k $..n 6", true),
        ("JSON.DEL k $.a", false),
    ] {
        let words = OwnedArgs::from_words(line.split(' ').map(str::as_bytes));
        let args = words.as_args();
        let rng = &mut Rng::new(1);
        let mut out = Vec::new();
        let Ok(Run::Engine(handler)) = find_command(args).map(|it| it.run) else { panic!() };
        let space = Space::new(fixture.shards_mut(), &settings, 0, 0);
        let reply = Reply::new(&mut out, Protocol::Resp2);
        let bound = WorkBound { elements_max: 1000, ..WorkBound::NONE };
        let mut call = Call { args, space, reply, rng, block: None, bound, shared: None };
        call::run(handler, false, &mut call);
        assert_eq!(call.bound.is_exceeded, is_large, "{line:.30}");
        assert_eq!(fixture.logged_bytes("EXISTS k") == 0, is_large, "{line:.30}");
    }
}

#[test]
fn all_rdb_encodings_are_read_and_the_third_is_written() {
    let payload = |version: u8, items: &[u8]| {
        [b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c", &[version][..], items, &[0]].concat()
    };
    let text = payload(3, b"\x05\x07{\"a\":1}");
    for mut dump in [
        payload(0, b"\x02\x20\x02\x01\x02\x40\x80\x05\x01a\x02\x08\x02\x01"),
        payload(2, b"\x05\x07{\"a\":1}\x02\x01\x05\x01x\x05\x01y"),
        text.clone(),
        payload(4, b"\x05\x04\xa1\x61a\x01"),
    ] {
        let mut fixture = Fixture::new(1);
        crate::rdb::seal(&mut dump, 9);
        assert_eq!(fixture.run_words(&[b"RESTORE", b"k", b"0", &dump]), b"+OK\r\n");
        assert!(fixture.run_words(&[b"DUMP", b"k"])["$30\r\n".len()..].starts_with(&text));
    }
}

#[test]
fn a_filter_computes_a_constant_number_once() {
    let numbers = Vec::from_iter((0..20_000).map(|number| (number * 7 % 20_000).to_string()));
    let mut fixture = Fixture::new(1);
    fixture.run(&format!("JSON.SET k $ [{}]", numbers.join(",")));
    fixture.check_flat(&[("JSON.GET k $[?@==$.max()||@<$.min()+1]", "[0,19999]")]);
}
