//! Fuzzes RESTORE and RDB files with real payloads, mutated and given a valid checksum.
//!
//! Nothing may panic. A rejected payload leaves no key. An accepted one uses bounded memory,
//! replays from its logged effects, round-trips through DUMP, and supports its type's commands.

use std::sync::LazyLock;

use engine::command::testing::Fixture;
use engine::rdb;
use engine::rdb::input::Input;
use engine::rdb::template::Templates;
use engine::rdb::walk::walk;
use engine::rdb_file::reader::{self, Record};

use super::memory::within;
use crate::differential::random::Random;
use crate::transcript::words;

/// Bytes that mean something in lengths and containers.
const MARKERS: &[u8] = &[0, 1, 2, 0x3f, 0x40, 0x7f, 0x80, 0x81, 0xc0, 0xc3, 0xf0, 0xf4, 0xfe, 0xff];

/// LZF expands 88 times at most, and an element has some overhead.
const MEMORY_PER_BYTE_MAX: usize = 256;

const FOLLOW_UP_COMMANDS: &str = "APPEND k x; LPOP k 2; SPOP k 2; ZPOPMAX k 2; HGETALL k; HDEL k \
                    a; XINFO STREAM k FULL; XINFO CONSUMERS k g; XPENDING k g - + 9; XADD k * f v; \
                    XREADGROUP GROUP g c STREAMS k >; XREADGROUP GROUP g c STREAMS k 0; XAUTOCLAIM \
                    k g d 0 0; XTRIM k MAXLEN 1; XINFO GROUPS k; DUMP k; DEL k";

/// Lets a damaged length of a bitmap pass, and bounds it.
const BUDGET_BYTES: usize = 1 << 20;

/// The Zstandard decoder allows a window of 128 MiB, in a buffer that it rounds up.
const FRAME_MEMORY_BYTES_MAX: usize = 260 << 20;

/// Records of Redis 8.12 and Valkey 9.2: templates, bitmaps, attributes and foreign types.
const NEWER_RECORDS: &[(&[u8], u16)] = &[
    (b"\xf2\x05\x02\x01a\x01b\x20\x01h\x05\x01x\x01y", 17),
    (b"\xf2\x05\x01\x01a\x1e\x01h\x0b\x0b\0\0\0\x02\0\x05\x01\x08\x01\xff", 17),
    (b"\x1f\x01h\0\x0b\x0b\0\0\0\x02\0\x05\x01\x08\x01\xff\x01x\x01y", 17),
    (
        b"\x21\x01b\x60\x09\x23\x01\0\0\0\0\0\0\0\0\0\0\0\x3b\x30\x01\0\x01\
          \0\0\x14\0\x01\0\x01\0\x01\0\x03\0\x14\0\x01\0\x07\0",
        17,
    ),
    (b"\x1c\x01k\x02\x01\x05\x00\x03\x01a\x05\x0112345678", 17),
    (b"\x22\x01k12345\0\0\0\x0c\x0c\0\0\0\x02\0\x81a\x02\0\x01\xff", 17),
    (b"\x23\x01k12345\0\0\0\x01\x01\x01m", 17),
    (b"\xf1\xf3\x01name\x02\x07\x05\x01s\x00\x24\x01k\x09", 17),
    (b"\x17\x01k\x01\x01p\x01\x01a\x01b", 81),
];

const COMPRESSED_FILES: [&[u8]; 2] = [
    include_bytes!("../../../tools/tests/data/lz4.rdb"),
    include_bytes!("../../../tools/tests/data/zstd.rdb"),
];

static PAYLOADS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let lines = include_str!("../../transcripts/payloads.txt").lines();
    let commands = lines.filter_map(|line| words(line.strip_prefix("> RESTORE ")?).ok());
    commands
        .map(|mut words| words.remove(2))
        .filter(|payload| rdb::unseal(payload).is_some())
        .collect()
});

pub(crate) fn restore_case(seed: u64) {
    let mut random = Random::new(seed);
    let (mut payload, version) = sample(&mut random, b"");
    damage(&mut payload, &mut random);
    rdb::seal(&mut payload, version);
    let mut fixture = Fixture::new(1);
    if fixture.run_words(&[b"RESTORE", b"k", b"0", &payload]) != b"+OK\r\n" {
        return fixture.check(&[("DBSIZE", ":0\r\n")]);
    }
    let usage = fixture.run("MEMORY USAGE k")[1..].trim().parse().unwrap_or(0);
    assert!(usage <= MEMORY_PER_BYTE_MAX * payload.len(), "{usage} bytes");
    let reply = fixture.run_words(&[b"DUMP", b"k"]);
    let dumped = reply.splitn(2, |byte| *byte == b'\n').nth(1);
    // The key is gone if all its fields have expired.
    if let Some(dumped) = dumped.and_then(|rest| rest.strip_suffix(b"\r\n")) {
        assert_eq!(fixture.run_words(&[b"RESTORE", b"copy", b"0", dumped]), b"+OK\r\n");
    }
    FOLLOW_UP_COMMANDS.split(';').for_each(|line| drop(fixture.run(line)));
}

/// A file's prefix parses like the whole file, or asks for more. The import relies on that.
pub(crate) fn file_case(seed: u64) {
    const RECORDS: &[&[u8]] = &[
        b"\xfa\x01a\xc0\x40",
        b"\xfe\x01\xfb\x02\x00",
        b"\xfc12345678\xf8\x05",
        b"\xfd1234\xf9\x05",
        b"\xf5\x01f",
        b"\x07\x01m\x09\x02\x01\x05\x01s\x031234\x00",
    ];
    let mut random = Random::new(seed);
    let (key, version) = match random.below(10) {
        0 => return compressed_case(&mut random),
        1..5 => {
            let (records, version) = *random.pick(NEWER_RECORDS);
            (records.to_vec(), version)
        }
        _ => sample(&mut random, b"\x01k"),
    };
    // A template must not repeat.
    let again = if key[0] == 0xf2 { &[] } else { &key[..] };
    let header = format!("REDIS{version:04}");
    let end = b"\xff\0\0\0\0\0\0\0\0";
    let (first, second) = (*random.pick(RECORDS), *random.pick(RECORDS));
    let mut bytes = [header.as_bytes(), first, &key, second, again, end].concat();
    assert_eq!(read_file(&bytes), Ok(()));
    damage(&mut bytes, &mut random);
    let full = within(4 * BUDGET_BYTES + MEMORY_PER_BYTE_MAX * bytes.len(), || read_file(&bytes));
    let prefix = read_file(&bytes[..random.below(bytes.len())]);
    assert!(
        prefix == full || matches!(prefix, Err(rdb::RdbError::Truncated { missing_bytes: 1.. }))
    );
}

/// Damage is detected, or changes nothing.
fn compressed_case(random: &mut Random) {
    let expand = |mut bytes: &[u8]| {
        let mut plain = Vec::new();
        let outcome = rdb::compressed::expand(&mut bytes, &mut plain).expect("a vector takes all");
        outcome.map(|()| plain)
    };
    let mut bytes = random.pick(&COMPRESSED_FILES).to_vec();
    let (expected, header) = (expand(&bytes), bytes[..12].to_vec());
    damage(&mut bytes, random);
    let found = within(FRAME_MEMORY_BYTES_MAX, || expand(&bytes));
    // A flag in the header turns the checksum off.
    assert!(
        expected.is_ok() && (found.is_err() || found == expected || !bytes.starts_with(&header))
    );
}

fn read_file(bytes: &[u8]) -> rdb::Result<()> {
    let (mut input, mut templates) = (Input::new(bytes, BUDGET_BYTES as u64), Templates::default());
    let version = reader::header(&mut input)?;
    loop {
        match reader::record(&mut input, version)? {
            Record::Template { id, names } => templates.add(id, names)?,
            Record::Key { mut encoding, .. } => match templates
                .resolve(&mut input, &mut encoding)?
            {
                Some(value) => walk(&mut Input::new(&value, u64::MAX), encoding, &mut |_| Ok(()))?,
                None => walk(&mut input, encoding, &mut |_| Ok(()))?,
            },
            Record::End { .. } => return Ok(()),
            _ => {}
        }
    }
}

/// The type byte of a payload, `key` and its value; and its version.
fn sample(random: &mut Random, key: &[u8]) -> (Vec<u8>, u16) {
    let payload: &Vec<u8> = random.pick(&PAYLOADS);
    let (encoding, value) = rdb::unseal(payload).expect("only sound payloads are kept");
    ([&[encoding.kind], key, value].concat(), encoding.version)
}

pub(super) fn damage(bytes: &mut Vec<u8>, random: &mut Random) {
    bytes.resize(bytes.len().max(1), 0);
    for _ in 0..random.between(1, 3) {
        let at = random.below(bytes.len());
        match random.below(8) {
            0 if at > 0 => drop(bytes.remove(at)),
            1 => bytes.insert(at, random.next_u64() as u8),
            2 => {
                let huge = (u64::MAX >> random.below(3)).to_be_bytes();
                bytes.splice(at..=at, [0x81].into_iter().chain(huge));
            }
            3 | 4 => bytes[at] = *random.pick(MARKERS),
            _ => bytes[at] ^= 1 << random.below(8),
        }
    }
}
