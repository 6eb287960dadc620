use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::rng::Rng;

fn id(ms: u64, seq: u64) -> Id {
    Id { ms, seq }
}

fn words(texts: &[&str]) -> Vec<u8> {
    pack(texts.iter().map(|text| Word::new(text.as_bytes())))
}

fn image(stream: &Stream) -> Vec<u8> {
    let mut bytes = Vec::new();
    stream.for_each_edit(|edit| edit.put(&mut bytes));
    bytes
}

/// The vectors of `effect/FORMAT.md`.
#[test]
fn edits_have_the_documented_bytes() {
    let (fields, values) = (words(&["f", "g"]), words(&["ab", "-200"]));
    let (fields, values) = (Words::new(&fields), Words::new(&values));
    let group = &b"g"[..];
    let consumer = &b"c"[..];
    let at = id(5, 2);
    let (ids, deliveries) = (pack([at]), pack([Delivery { id: at, at_ms: 8, count: 1 }]));
    let (ids, deliveries) = (Ids::new(&ids), Sequence::new(&deliveries));
    let edits = [
        Edit::Add { id: at, fields, values },
        Edit::Trim { count: 300 },
        Edit::Remove { ids },
        Edit::SetCounters { last_id: at, max_deleted_id: id(4, 0), entries_added: 7 },
        Edit::SetGroup { group, last_id: at, entries_read: UNKNOWN },
        Edit::RemoveGroup { group },
        Edit::SetConsumer { group, consumer, seen_ms: 9, active_ms: 8, deliveries },
        Edit::RemoveConsumer { group, consumer },
        Edit::Acknowledge { group, ids },
        Edit::AcknowledgeEverywhere { ids },
        Edit::SetIdempotence { duration_s: 100, len_max: 10, added: 2, duplicates: 1 },
        Edit::Remember { producer: b"p", name: b"n", id: at },
        Edit::Forget { count: 3 },
        Edit::Release { group, deliveries },
    ];
    for edit in edits {
        let bytes = pack([edit]);
        let hex: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let cell = format!("| `{}` |", hex.join(" "));
        assert!(include_str!("../../effect/FORMAT.md").contains(&cell), "{edit:?}: {cell}");
        assert_eq!(Edit::take(&mut &bytes[..]), Some(edit));
        assert!((0..bytes.len()).all(|len| Edit::take(&mut &bytes[..len]).is_none()));
    }
    assert_eq!(Edit::take(&mut &b"\x01\x05\x02\x02\x09f\x00"[..]), None, "a value is missing");
}

#[test]
fn words_keep_their_text_at_every_width() {
    let near = |bit: u32| [-1, 0, 1].map(|step| (1i128 << bit) + step);
    let numbers = (0..65).flat_map(near).flat_map(|n| [n, -n]).map(|n| n.to_string());
    for text in numbers.chain(["", "-0", "01", "+1", &"x".repeat(120)].map(String::from)) {
        let packed = words(&[&text]);
        let read: Vec<_> = Words::new(&packed).iter().map(Word::to_vec).collect();
        assert_eq!(read, [text.as_bytes()]);
    }
}

#[test]
fn sorted_equals_a_set_and_its_snapshots_stay() {
    let rng = &mut Rng::new(1);
    let (mut sorted, mut model) = (Sorted::<Id>::default(), BTreeSet::new());
    for round in 0..100 {
        let (snapshot, expected) = (sorted.clone(), model.clone());
        for _ in 0..50 {
            let key = id(rng.below(120), 0);
            match rng.below(25) < round % 25 {
                true => assert_eq!(sorted.remove(&key), model.take(&key)),
                false => assert_eq!(sorted.insert(key), model.replace(key)),
            }
            assert!(sorted.iter_from(&key).eq(model.range(key..)));
            assert!(sorted.iter_below(&key).eq(model.range(..key).rev()));
        }
        assert!(snapshot.iter().eq(&expected) && sorted.len() == model.len());
    }
    while sorted.drain_step(|_| false) {}
    assert!(sorted.memory_bytes() <= 8 * 24, "{}", sorted.memory_bytes());
}

#[test]
fn entries_equal_a_map_under_additions_removals_and_trims() {
    for stream_node_max_entries in [0, 1, 3, 100] {
        let limits = EncodingLimits { stream_node_max_entries, ..Default::default() };
        let rng = &mut Rng::new(2);
        let (mut stream, mut model) = (Stream::default(), BTreeMap::new());
        for step in 0..600 {
            let (some, last) = (id(rng.below(step / 2 + 1), rng.below(3)), stream.last_id());
            if rng.below(20) == 0 {
                let count = rng.below(model.len() as u64 / 2 + 1);
                stream.apply(Edit::Trim { count }, &limits).unwrap();
                (0..count).for_each(|_| drop(model.pop_first()));
            }
            let gone = if rng.below(8) == 0 { last } else { some };
            let removed = stream.apply(Edit::Remove { ids: Ids::new(&pack([gone])) }, &limits);
            assert_eq!(removed.is_some(), model.remove(&gone).is_some());
            assert_eq!(stream.top_id(), model.keys().next_back().copied().unwrap_or_default());
            let new = id(step / 2, rng.below(2)).max(last.next().unwrap());
            let field = words(&[["a", "b"][rng.below(2) as usize]]);
            let value = words(&[&"7".repeat(rng.below(200) as usize)]);
            let add = Edit::Add { id: new, fields: Words::new(&field), values: Words::new(&value) };
            assert_eq!([0; 2].map(|_| stream.apply(add, &limits)), [Some(()), None]);
            model.insert(new, (field, value));
            assert!(stream.entries_from(some).eq(model.range(some..).map(entry_of)));
            assert!(stream.entries_down_from(some).eq(model.range(..=some).rev().map(entry_of)));
            assert_eq!(stream.len(), model.len());
        }
    }
}

fn entry_of<'a>((id, (field, value)): (&Id, &'a (Vec<u8>, Vec<u8>))) -> StreamEntry<'a> {
    StreamEntry { id: *id, fields: Words::new(field), values: Words::new(value) }
}

/// Each entry is pending and has an idempotent id.
fn filled(len: u64) -> Stream {
    let (mut stream, word) = (Stream::default(), words(&["word"]));
    let mut apply = |edit: Edit<'_>| stream.apply(edit, &EncodingLimits::default()).unwrap();
    apply(Idempotence::default().with_duplicates(0));
    for ms in 1..=len {
        let id = id(ms, 0);
        let group = &[ms as u8 % 2];
        let consumer = &[ms as u8 % 3];
        let deliveries = pack([Delivery { id, at_ms: 1, count: 1 }]);
        let deliveries = Sequence::new(&deliveries);
        apply(Edit::Add { id, fields: Words::new(&word), values: Words::new(&word) });
        apply(Edit::SetGroup { group, last_id: id, entries_read: UNKNOWN });
        apply(Edit::SetConsumer { group, consumer, seen_ms: 1, active_ms: 1, deliveries });
        apply(Edit::Remember { producer: consumer, name: &ms.to_le_bytes(), id });
    }
    stream
}

#[test]
fn walk_gives_small_pieces_of_the_stream_as_it_was() {
    let mut stream = filled(3000);
    let (before, mut walked) = (image(&stream), Vec::new());
    stream.begin_walk();
    let emptying =
        [Edit::Trim { count: 2950 }, Edit::RemoveGroup { group: &[0] }, Edit::Forget { count: 9 }];
    let bytes = stream.memory_bytes();
    for edit in emptying {
        stream.apply(edit, &Default::default()).unwrap();
    }
    assert!(stream.memory_bytes() >= bytes, "the snapshot keeps what was removed");
    while let Some(piece) = stream.next_piece() {
        assert!(piece.bytes.len() < 4096);
        walked.extend(piece.bytes);
    }
    assert_eq!(walked, before);
}

#[test]
fn large_stream_is_freed_in_slices() {
    let mut stream = filled(3000);
    let expected = stream.undrained() / 100;
    let slices = (0..1000).take_while(|_| !stream.drain_slice(100)).count();
    assert!(expected > 10 && slices.abs_diff(expected) <= 1, "{slices} of {expected}");
}

#[test]
fn damaged_image_is_refused_or_makes_a_sound_stream() {
    let (rng, whole) = (&mut Rng::new(3), image(&filled(6)));
    for _ in 0..5000 {
        let (mut bytes, mut stream) = (whole.clone(), Stream::default());
        bytes[rng.below(whole.len() as u64) as usize] = (rng.below(256) >> rng.below(8)) as u8;
        if stream.apply_all(&bytes, &EncodingLimits::default()).is_some() {
            assert_eq!(image(&stream.clone()), image(&stream));
        }
    }
}
