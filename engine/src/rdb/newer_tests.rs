//! The encodings of Redis 8.10 and 8.12 and Valkey 9.2, on seeded random values.

use std::io::Write;

use super::input::Input;
use super::template::Templates;
use super::*;
use crate::command::testing::Fixture;
use crate::rdb_file::reader::{Record, record};
use crate::rng::Rng;
use crate::value::stream::Word;

fn string(text: &[u8]) -> Vec<u8> {
    [&[input::LENGTH_32][..], &(text.len() as u32).to_be_bytes(), text].concat()
}

/// Restores `k` from a payload without a checksum.
fn restore(fixture: &mut Fixture, kind: u8, value: &[u8]) -> String {
    let payload = [&[kind], value, &[17, 0], &[0; 8]].concat();
    let reply = fixture.run_words(&[b"RESTORE", b"k", b"0", &payload, b"REPLACE"]);
    String::from_utf8_lossy(reply.trim_ascii()).into()
}

/// A truncated value is refused, and a changed one causes no panic.
fn damage(kind: u8, value: &[u8], rng: &mut Rng) {
    let encoding = Encoding { kind, version: 17 };
    let read =
        |bytes: &[u8]| walk::walk(&mut Input::new(bytes, 1 << 20), encoding, &mut |_| Ok(()));
    for reach in [value.len(), value.len().min(60)].repeat(5) {
        let (mut bytes, at) = (value.to_vec(), rng.below(reach as u64) as usize);
        assert!(matches!(read(&bytes[..at]), Err(RdbError::Truncated { .. })));
        bytes[at] ^= 1 << rng.below(8);
        _ = read(&bytes);
    }
}

#[test]
fn templates_of_every_form_become_hashes() {
    let plain = |all: &[String]| Vec::from_iter(all.iter().flat_map(|it| string(it.as_bytes())));
    let pack = |all: &[String]| {
        string(&packed::listpack(
            Format::Redis88,
            &Vec::from_iter(all.iter().map(|it| Word::new(it.as_bytes()))),
        ))
    };
    for seed in 0..30 {
        let (mut rng, mut fixture) = (Rng::new(seed), Fixture::new(1));
        let names = Vec::from_iter((0..=rng.below(20)).map(|it| format!("{it:x}")));
        let values = Vec::from_iter(names.iter().map(|_| format!("{:x}", rng.below(5000))));
        let counted = [vec![names.len() as u8], plain(&names)].concat();
        let with_id = pack(&[&["7".into()], &values[..]].concat());
        let mut templates = Templates::default();
        templates.add(7, &counted).unwrap();
        for (kind, parts) in [
            (29, [&[0][..], &pack(&names), &with_id]),
            (30, [&[], &[], &with_id]),
            (31, [&[0], &pack(&names), &plain(&values)]),
            (32, [&[], &[7], &plain(&values)]),
        ] {
            let (bytes, mut encoding) = (parts.concat(), Encoding { kind, version: 15 });
            let resolved = templates.resolve(&mut Input::new(&bytes, 0), &mut encoding).unwrap();
            let value = resolved.unwrap_or(bytes);
            assert_eq!(restore(&mut fixture, encoding.kind, &value), "+OK", "seed {seed}");
            fixture.check_flat(&[("HKEYS k", &names.join(" ")), ("HVALS k", &values.join(" "))]);
            damage(encoding.kind, &value, &mut rng);
        }
        let extra_value = [&[0][..], &pack(&names[1..]), &with_id].concat();
        assert_eq!(restore(&mut fixture, 29, &extra_value), "-ERR Bad data format");
        assert!(templates.add(7, &counted).is_err());
    }
}

/// A value whose containers each have one range of bits, and the string that it stands for.
fn random_bitmap(rng: &mut Rng) -> (Vec<u8>, Vec<u8>) {
    let count = 1 + rng.below(5) as u16;
    let run_flags = rng.below(1 << count) as u8;
    let mut headers = Vec::new();
    let mut bodies = Vec::new();
    let mut bits = Vec::new();
    for index in 0..count {
        let (first, more) = (rng.below(60_000) as u16, [0, 9, 4095, 4096][rng.below(4) as usize]);
        let (range, start) = (first..=first + more, usize::from(index) * 2 * 8192);
        let mut words = [0_u16; 4096];
        bits.resize(start + usize::from(first + more) / 8 + 1 + rng.below(2) as usize, 0);
        for bit in range.clone().map(usize::from) {
            bits[start + bit / 8] |= 0x80 >> (bit % 8);
            words[bit / 16] |= 1 << (bit % 16);
        }
        headers.extend([2 * index, more]);
        match more {
            _ if run_flags >> index & 1 == 1 => bodies.extend([1, first, more]),
            4096 => bodies.extend(words),
            _ => bodies.extend(range),
        }
    }
    let mut out = 1_u128.to_le_bytes()[..12].to_vec();
    match run_flags {
        0 => out.extend([0x3a, 0x30, 0, 0, count as u8, 0, 0, 0]),
        _ => out.extend([0x3b, 0x30, count as u8 - 1, 0, run_flags]),
    }
    let offsets = vec![0; if run_flags == 0 || count >= 4 { headers.len() } else { 0 }];
    out.extend([headers, offsets, bodies].concat().into_iter().flat_map(u16::to_le_bytes));
    ([&string(&bits)[..5], &string(&out)].concat(), bits)
}

#[test]
fn bitmaps_of_every_container_become_strings() {
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let (value, bits) = random_bitmap(&mut rng);
        assert!(bitmap::read(&mut Input::new(&value, 1 << 20)) == Ok(bits), "seed {seed}");
        damage(kind::BITMAP, &value, &mut rng);
    }
}

#[test]
fn bitmap_lengths_keep_to_the_limits() {
    let zeros = |len: u64| [&[input::LENGTH_64][..], &len.to_be_bytes(), &string(&[0; 8])].concat();
    let mut fixture = Fixture::new(1);
    fixture.settings.can_spare = |_| false;
    for (len, reply) in [(0, "+OK"), (5, "+OK"), (1 << 29, "-OOM"), (u64::MAX, "-ERR string")] {
        assert!(restore(&mut fixture, kind::BITMAP, &zeros(len)).starts_with(reply), "{len}");
    }
    fixture.check_flat(&[("STRLEN k", ":5")]);
}

#[test]
fn sets_of_both_forms_keep_the_deadlines_of_their_members() {
    let at_ms = 4_000_000_000_000_i64.to_le_bytes();
    // A listpack of `a`, 0, `b` and the time, and a table with the delays 0 and 1.
    let pairs = [b"\x19\0\0\0\x04\0\x81a\x02\0\x01\x81b\x02\xf4", &at_ms[..], b"\x09\xff"];
    let (packed, table) = (string(&pairs.concat()), b"\x02\x00\x01a\x01\x01b".to_vec());
    for (kind, content) in [(kind::SET_PAIRS, packed), (kind::SET_DELAYS, table.clone())] {
        let (mut fixture, value) = (Fixture::new(1), [&at_ms[..], &content].concat());
        assert_eq!(restore(&mut fixture, kind, &value), "+OK");
        fixture.check_flat(&[("SPEXPIRETIME k MEMBERS 2 a b", ":-1 :4000000000000")]);
        let expected = [&[kind::SET_DELAYS][..], &at_ms, &table, &[17, 0]].concat();
        let dumped = fixture.run_words(&[b"DUMP", b"k"]);
        assert!(dumped.windows(expected.len()).any(|it| it == expected));
        damage(kind, &value, &mut Rng::new(1));
    }
}

#[test]
fn foreign_values_and_attributes_are_skipped_whole() {
    for (version, bytes) in [
        (17, &b"\x21\x01k\x80\x20\0\0\x01\x01x"[..]),
        (17, b"\xfc12345678\xf1\xf3\x01name\x02\x07\x05\x01s\x00\x24\x01k\x09"),
        (81, b"\x17\x01k\x01\x01p\x02\x01a\x01b\x01c\x01d"),
    ] {
        for len in 0..=bytes.len() {
            match record(&mut Input::new(&bytes[..len], 0), version) {
                Ok(Record::ForeignKey { name, .. }) => {
                    assert!(*name == *b"k" && len == bytes.len())
                }
                Err(RdbError::Truncated { .. }) => assert!(len < bytes.len()),
                other => panic!("{}: {other:?}", bytes.escape_ascii()),
            }
        }
    }
    assert_eq!(restore(&mut Fixture::new(1), 0xf3, b"\x01name\x00\x00\x01v"), "+OK");
}

#[test]
fn compressed_files_come_back_whole_or_are_refused() {
    use lz4_flex::frame::{FrameEncoder, FrameInfo};
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};
    let expand = |mut bytes: &[u8]| {
        let mut out = Vec::new();
        compressed::expand(&mut bytes, &mut out).unwrap().map(|()| out)
    };
    for seed in 0..10 {
        let mut rng = Rng::new(seed);
        let plain = Vec::from_iter((0..=rng.below(1500)).map(|_| rng.below(3) as u8));
        let mut lz4 =
            FrameEncoder::with_frame_info(FrameInfo::new().content_checksum(true), vec![]);
        lz4.write_all(&plain).unwrap();
        let zstd = compress_to_vec(&plain[..], CompressionLevel::Fastest);
        for (codec, frame) in [(1, lz4.finish().unwrap()), (2, zstd)] {
            let mut file = [compressed::MAGIC, &[1, codec, 0, 1], &frame].concat();
            assert_eq!(expand(&file).as_ref(), Ok(&plain), "seed {seed}");
            assert!(expand(&file[..file.len() - 1 - seed as usize]).is_err(), "seed {seed}");
            let at = rng.below(file.len() as u64) as usize;
            file[at] ^= 1 << rng.below(8);
            assert!(expand(&file).ok().is_none_or(|it| it == plain), "seed {seed}");
        }
    }
}
