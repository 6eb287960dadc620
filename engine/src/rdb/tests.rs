//! DUMP and RESTORE in process. The payloads of real servers are in the transcripts.

use super::*;
use crate::command::testing::Fixture;
use crate::settings::Policy;

const OK: &str = "+OK\r\n";
const BAD: &str = "-ERR Bad data format\r\n";

/// The type byte and the value of a key.
fn dumped(fixture: &mut Fixture, key: &str) -> Vec<u8> {
    let reply = fixture.run_words(&[b"DUMP", key.as_bytes()]);
    reply[reply.iter().position(|byte| *byte == b'\n').unwrap() + 1..reply.len() - 12].to_vec()
}

fn restore(fixture: &mut Fixture, bytes: &[u8], options: &str) -> String {
    let mut payload = bytes.to_vec();
    seal(&mut payload, REDIS_7_4);
    let mut words: Vec<&[u8]> = vec![b"RESTORE", b"copy", b"0", &payload, b"REPLACE"];
    words.extend(options.split_whitespace().map(str::as_bytes));
    String::from_utf8(fixture.run_words(&words)).unwrap()
}

#[test]
fn every_type_comes_back_and_no_part_of_it_does() {
    let integers = (0..64).flat_map(|bits| [i64::MAX >> bits, i64::MIN >> bits]);
    let texts = [63, 64, 125, 126, 4095, 4096, 16_378, 16_384].map(|len| "x".repeat(len));
    let words =
        integers.map(|integer| integer.to_string()).chain(texts).collect::<Vec<_>>().join(" ");
    for script in [
        "SET k -32769",
        "RPUSH k WORDS",
        "SADD k WORDS",
        "ZADD k -inf a 1e-300 b 5 7",
        "HSET k WORDS",
        "HSET k a 1 b 2 c 3; HEXPIRE k 100 FIELDS 1 a; HEXPIRE k 50 FIELDS 1 c",
        "XGROUP CREATE k g 0 MKSTREAM",
        "XADD k 1-9 a 1; XADD k 2-0 a 2; XADD k 3-0 b 3; XADD k * WORDS; XGROUP CREATE k g 0; \
         XREADGROUP GROUP g c COUNT 3 STREAMS k >; XGROUP CREATECONSUMER k g d; XDEL k 3-0",
    ] {
        let mut fixture = Fixture::new(2);
        for line in script.replace("WORDS", &words).split(';') {
            assert!(!fixture.run(line).starts_with('-'), "{script}");
        }
        let (bytes, digest) = (dumped(&mut fixture, "k"), fixture.run("DEBUG DIGEST-VALUE k"));
        fixture.run("DEL k");
        for len in (1..bytes.len()).step_by(1 + bytes.len() / 100) {
            assert_eq!(restore(&mut fixture, &bytes[..len], ""), BAD, "{script}");
        }
        assert_eq!(restore(&mut fixture, &bytes, ""), OK, "{script}");
        assert_eq!(fixture.run("DEBUG DIGEST-VALUE copy"), digest, "{script}");
    }
}

#[test]
fn false_counts_and_duplicates_are_refused_and_replace_nothing() {
    let mut fixture = Fixture::new(1);
    fixture.run("SET copy old");
    for kind in 0..=u8::MAX {
        let huge = [kind, 0x81, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0];
        assert_eq!(restore(&mut fixture, &huge, ""), BAD, "{kind}");
    }
    for bytes in [
        &b"\x01\x00"[..],
        b"\x02\x02\x01a\x01a",
        b"\x04\x02\x01a\x01b\x01a\x01c",
        b"\x03\x02\x01a\xfe\x01a\xff",
        b"\x05\x01\x01a\0\0\0\0\0\0\xf8\x7f",
        b"\x00\xc3\x02\x80\x3f\xff\xff\xff\x00a",
        b"\x00\xc3\x02\x03\x20\x00",
    ] {
        assert_eq!(restore(&mut fixture, bytes, ""), BAD, "{}", bytes.escape_ascii());
    }
    fixture.check(&[("GET copy", "$3\r\nold\r\n")]);
}

#[test]
fn a_compressed_string_keeps_to_the_limits() {
    let (mut fixture, bytes) = (Fixture::new(1), b"\x00\xc3\x05\x41\x09\x00a\xe0\xff\x00");
    assert_eq!(restore(&mut fixture, bytes, ""), OK);
    fixture.check(&[("STRLEN copy", ":265\r\n")]);
    fixture.settings.string_bytes_max = 264;
    assert!(restore(&mut fixture, bytes, "").starts_with("-ERR string exceeds"));
    fixture.settings.entry.copied_bytes_max = 264;
    assert!(restore(&mut fixture, bytes, "").starts_with("-ERR too much to change"));
}

#[test]
fn restore_sets_the_usage_that_the_policy_keeps() {
    let mut fixture = Fixture::new(1);
    restore(&mut fixture, b"\x00\x01a", "IDLETIME 1000");
    fixture.check(&[("OBJECT IDLETIME copy", ":1000\r\n")]);
    fixture.settings.eviction.policy = Policy::AllkeysLfu;
    restore(&mut fixture, b"\x00\x01a", "FREQ 100");
    fixture.check(&[("OBJECT FREQ copy", ":100\r\n")]);
}

#[test]
fn skipping_counts_expanded_bytes_and_leaves_empty_or_cut_values() {
    for (kind, bytes, expected) in [
        (kind::STRING, &b"\xc3\x05\x41\x09\x00a\xe0\xff\x00"[..], (true, 9, 265)),
        (kind::STRING, b"\xc3\x05\x41\x09\x00a", (false, 0, 0)),
        (kind::SET_INTSET, b"\x0a\x02\0\0\0\x01\0\0\0\x07\0", (true, 11, 0)),
        (kind::SET_INTSET, b"\x08\x02\0\0\0\0\0\0\0", (false, 0, 0)),
    ] {
        let mut input = input::Input::new(bytes, u64::MAX);
        let is_skipped = walk::skip_packed(&mut input, Encoding { kind, version: REDIS_7_4 });
        assert_eq!((is_skipped, input.offset(), input.expanded_bytes()), expected);
    }
}

#[test]
fn newer_versions_are_read_as_far_as_their_types_are_known() {
    let mut fixture = Fixture::new(1);
    fixture.run("HSET k a 1");
    fixture.run("HEXPIRE k 100 FIELDS 1 a");
    let of_redis = &dumped(&mut fixture, "k")[..];
    let of_valkey = b"\x16\x01\x01a\x011\xff\xff\xff\xff\xff\xff\xff\xff";
    for (version, bytes, expected) in
        [(15, of_redis, OK), (81, of_valkey, OK), (81, of_redis, BAD), (15, b"\x1d\x01a", BAD)]
    {
        let mut payload = bytes.to_vec();
        seal(&mut payload, version);
        let reply = fixture.run_words(&[b"RESTORE", b"copy", b"0", &payload, b"REPLACE"]);
        assert_eq!(reply, expected.as_bytes(), "{version}");
        fixture.check(&[("HGET copy a", "$1\r\n1\r\n")]);
    }
}

/// The two forms are those of `lpEncodeBacklen` in Redis 7.0 and 8.8.
#[test]
fn back_lengths_at_the_boundaries_have_the_form_of_the_target() {
    use crate::value::stream::Word;

    for groups in [2, 3, 4] {
        let text = vec![b'x'; (1 << (7 * groups)) - 1 - 5];
        for (format, first) in [(Format::Redis70, &[0, 0xff][..]), (Format::Redis88, &[0x7f])] {
            let bytes = packed::listpack(format, &[Word::Bytes(&text)]);
            let back_length = &bytes[6 + 5 + text.len()..bytes.len() - 1];
            assert_eq!(back_length, [first, &vec![0xff; groups - 1]].concat());
            let mut read = packed::Packed::open(packed::Container::Listpack, &bytes).unwrap();
            assert!(*read.text().unwrap() == *text && !read.has_more().unwrap());
        }
        let lengths = [text.len() - 1, text.len(), text.len() + 1];
        assert_eq!(lengths.map(packed::is_disputed_length), [false, true, false]);
    }
}

#[test]
fn disputed_lengths_reach_an_unknown_server_only_in_the_encoding_of_redis_8_8() {
    for (len, is_disputed) in [(16_377, false), (16_378, true), (16_379, false)] {
        let (mut fixture, text) = (Fixture::new(1), "x".repeat(len));
        fixture.run(&format!("XADD value 1 f {text}"));
        fixture.run(&format!("XADD field 1 f v {text} v"));
        for (_, entry) in fixture.shards().get(0).unwrap().entries() {
            let value = entry.resident().unwrap();
            assert_eq!(Format::oldest_for(value) == Format::Redis88, is_disputed);
            for payload in [dump(value), dump_portable(value)] {
                assert_eq!(payload == dump_as(Format::Redis88, value), is_disputed);
            }
        }
    }
}
