//! Moves of several elements. The fixture also replays each command's effects.

use crate::command::testing::Fixture;

const SYNTAX: &str = "-ERR syntax error";
const COUNT: &str = "-ERR count should be greater than 0";

#[test]
fn lmovem_orders_elements_by_ends_and_mode() {
    for (how, moved, source, target) in [
        ("LEFT LEFT COUNT 2 OBO", "b a", "c", "b a z"),
        ("LEFT LEFT COUNT 2 BULK", "a b", "c", "a b z"),
        ("LEFT RIGHT COUNT 2 OBO", "a b", "c", "z a b"),
        ("LEFT RIGHT COUNT 9 BULK", "a b c", "", "z a b c"),
        ("RIGHT LEFT EXACTLY 2 OBO", "b c", "a", "b c z"),
        ("RIGHT LEFT EXACTLY 2 BULK", "b c", "a", "b c z"),
        ("RIGHT RIGHT COUNT 2 OBO", "c b", "a", "z c b"),
        ("RIGHT RIGHT COUNT 2 BULK", "b c", "a", "z b c"),
        ("RIGHT RIGHT", "c", "a b", "z c"),
        ("LEFT LEFT EXACTLY 4 OBO", "*-1", "a b c", "z"),
        ("LEFT LEFT EXACTLY 0 OBO", COUNT, "a b c", "z"),
        ("LEFT LEFT COUNT 1", SYNTAX, "a b c", "z"),
        ("LEFT LEFT COUNT 1 ALL", SYNTAX, "a b c", "z"),
    ] {
        Fixture::new(2).check_flat(&[
            ("RPUSH k a b c", ":3"),
            ("RPUSH x z", ":1"),
            (&format!("LMOVEM k x {how}"), moved),
            ("LRANGE k 0 -1", source),
            ("LRANGE x 0 -1", target),
        ]);
    }
}

#[test]
fn move_of_a_whole_list_onto_itself_keeps_its_expiry() {
    Fixture::new(1).check_flat(&[
        ("RPUSH k a b c", ":3"),
        ("EXPIRE k 50", ":1"),
        ("LMOVEM k k LEFT LEFT COUNT 9 OBO", "c b a"),
        ("BLMOVEM k k RIGHT LEFT 0 EXACTLY 2 BULK", "b a"),
        ("BLMOVEM k k RIGHT LEFT 0 EXACTLY 4 BULK", ""),
        ("LRANGE k 0 -1", "b a c"),
        ("LMOVEM k k RIGHT RIGHT COUNT 3 OBO", "c a b"),
        ("LPOP k 2", "c a"),
        ("LMOVE k k LEFT RIGHT", "b"),
        ("RPOPLPUSH k k", "b"),
        ("TTL k", ":50"),
    ]);
}

#[test]
fn zmove_selects_by_end_score_or_name() {
    for (command, moved, source, target) in [
        ("ZMOVE k x MIN", "a 1", "b c", "a 1 b 9"),
        ("ZMOVE k x MAX COUNT 2", "c 3 b 2", "a", "b 2 c 3"),
        ("ZMOVE k x BYSCORE -inf 3", "a 1 b 2 c 3", "", "a 1 b 2 c 3"),
        ("ZMOVE k x BYSCORE (1 5 COUNT 1", "b 2", "a c", "b 2"),
        ("ZMOVE k x BYSCORE 3 1", "*-1", "a b c", "b 9"),
        ("ZMOVE k k MIN", "*-1", "a b c", "b 9"),
        ("ZMOVE k x MIN COUNT 0", COUNT, "a b c", "b 9"),
        (
            "ZMOVE k x BYSCORE 1",
            "-ERR wrong number of arguments for 'zmove' command",
            "a b c",
            "b 9",
        ),
        ("ZMOVEMEMBER k x MEMBERS 4 c nx b c", "c 3 b 2", "a", "b 2 c 3"),
        ("ZMOVEMEMBER k x NX MEMBERS 2 a b", "a 1", "b c", "a 1 b 9"),
        ("ZMOVEMEMBER k x MEMBERS 2 a b XX", "b 2", "a c", "b 2"),
        ("ZMOVEMEMBER k x MEMBERS 9223372036854775807 a", SYNTAX, "a b c", "b 9"),
    ] {
        Fixture::new(2).check_flat(&[
            ("ZADD k 1 a 2 b 3 c", ":3"),
            ("ZADD x 9 b", ":1"),
            (command, moved),
            ("ZRANGE k 0 -1", source),
            ("ZRANGE x 0 -1 WITHSCORES", target),
        ]);
    }
}

#[test]
fn refused_or_undone_moves_change_nothing() {
    for line in ["LMOVEM l # LEFT LEFT COUNT 2 OBO", "ZMOVE z # MAX", "ZMOVEMEMBER z # MEMBERS 1 a"]
    {
        let mut fixture = Fixture::new(2);
        fixture.check_flat(&[("RPUSH l a b", ":2"), ("ZADD z 1 a", ":1"), ("SET s v", "+OK")]);
        for line in ["new", "l"].map(|target| line.replace('#', target)) {
            fixture.try_undone(&[line.split(' ').map(str::as_bytes).collect()], 0).unwrap();
        }
        fixture.settings.entry.copied_bytes_max = 10;
        for (target, error) in [("s", "-WRONGTYPE"), ("new", "-ERR too much")] {
            assert!(fixture.run(&line.replace('#', target)).starts_with(error), "{line}");
            fixture.check_flat(&[("LLEN l", ":2"), ("ZCARD z", ":1"), ("DBSIZE", ":3")]);
        }
    }
}
