use super::*;
use crate::checkpoint::{Loader, Progress};
use crate::hash::Hasher64;
use crate::keyspace::Shards;
use crate::replay::apply::apply;

fn new_shard() -> Box<Shard> {
    Box::new(Shard::new(0, Hasher64::new([1, 2, 3, 4])))
}

fn in_hand(shard: Box<Shard>) -> Shards {
    let mut shards = Shards::new(4, Hasher64::new([1, 2, 3, 4]));
    shards.put(shard);
    shards
}

fn edit(shard: &mut Shard, name: &str, value: Option<&[u8]>) -> CommandResult {
    let edits = vec![(name.as_bytes().into(), value.map(Into::into))];
    shard.edit_system(&Settings::default(), Section::Libraries, edits)
}

#[test]
fn edits_have_the_documented_bytes_and_apply_elsewhere() {
    let mut shard = new_shard();
    for value in [None, Some(&b"v"[..]), Some(b"v"), None] {
        edit(&mut shard, "a", value).unwrap();
    }
    assert_eq!(&*shard.effects.payload(), b"\x01\x38\x01\x01a\x01v\x39\x01\x01a");
    edit(&mut shard, "b", Some(b"w")).unwrap();
    let mut follower = in_hand(new_shard());
    apply(&mut follower, 0, &Settings::default(), &shard.effects.payload()).unwrap();
    assert_eq!(follower.get_mut(0).unwrap().released_records(), shard.system.records());
    let mut bytes = Vec::new();
    assert_eq!(shard.system.records().write_from(0, 1, &mut bytes), None);
    assert_eq!(bytes, b"\x0b\x01\x01b\x01w\x0c\x03");
}

#[test]
fn records_are_released_with_their_entries() {
    let mut shard = new_shard();
    for names in [&["a", "b"][..], &[], &["c"]] {
        names.iter().for_each(|name| edit(&mut shard, name, Some(b"v")).unwrap());
        shard.close_entry();
    }
    for (index, count) in [(0, 0), (1, 2), (2, 2), (3, 3)] {
        shard.release_up_to(index);
        assert_eq!(shard.released_records().count(), count);
    }
}

#[test]
fn refused_and_undone_edits_leave_nothing() {
    let mut shard = new_shard();
    assert!(edit(&mut shard, "a", Some(&vec![0; SYSTEM_RECORD_BYTES_MAX])).is_err());
    shard.begin_undo_log(0);
    edit(&mut shard, "a", Some(b"v")).unwrap();
    let mut shards = in_hand(shard);
    shards.undo(0, &Settings::default());
    let shard = shards.get(0).unwrap();
    assert!(shard.effects.is_empty() && *shard.system.records() == Records::default());
}

#[test]
fn checkpoint_has_the_records_of_its_begin() {
    let (mut shard, limits) = (new_shard(), Settings::default().encoding);
    (0..100).for_each(|n| edit(&mut shard, &n.to_string(), Some(&[n; 900])).unwrap());
    shard.close_entry();
    let (expected, (index, contents)) = (shard.system.records().clone(), shard.begin_checkpoint());
    let mut loader = Loader::new(0, 4, Hasher64::new([1; 4]), limits, contents, 1 << 20);
    for slice in (0..100).rev() {
        edit(&mut shard, &slice.to_string(), None).unwrap();
        assert!(shard.walk_checkpoint(&limits, 1000) == Progress::Done || slice > 0);
        while let Some(block) = shard.take_checkpoint_block() {
            loader.load(&block).unwrap();
        }
    }
    assert!(shard.finish_checkpoint(&limits));
    assert_eq!(*loader.finish(index).unwrap().system.records(), expected);
}

#[test]
fn library_has_the_documented_bytes() {
    let declare =
        |flags, description| library::Declaration { name: b"f".into(), flags, description };
    let library = library::Library {
        source: b"s",
        functions: vec![declare(9, Some(b"d".into())), declare(0, None)],
    };
    assert_eq!(library.encode(), b"\x01s\x02\x01f\x89\x01d\x01f\x00");
    assert!(library.functions[0].flag_names().eq(["no-writes", "no-cluster"]));
    assert_eq!(library::Library::decode(&library.encode()), Some(library));
}
