//! Fuzzes encryption at rest: key files, `keys.toml`, encrypted checkpoints and objects.
//!
//! Corruption never causes a panic. A successful read returns what was written.

use std::sync::Arc;

use archive::store::MemoryStore;
use base::config::encryption::{Encryption, KeySource};
use replication::checkpoint::encrypted::{FileEncryptor, PlainFile};
use replication::cipher::{DataKey, KeyId, Keyring};
use simulator::sim::files::Reading;
use storage::archive::encrypted::ArchiveKeys;
use storage::keys::file::KeysFile;
use storage::keys::local::LocalKeys;
use storage::keys::wrapper::Wrapper;

use crate::differential::random::Random;

const KEY_TEXT: &str = "# two keys\r\n0102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f20\n\
                        gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp8=\n";

pub fn case(seed: u64) {
    let random = &mut Random::new(seed);
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("key");
    std::fs::write(&path, KEY_TEXT).expect("a file");
    let key = Some(KeySource::File(path.display().to_string()));
    let wrapper = Wrapper::of(&Encryption { key, ..Encryption::default() }).expect("it has a key");
    let keyring = Keyring::new([1; 32], [DataKey { id: KeyId(seed), bytes: [2; 32], made_s: 3 }]);
    let plain: Vec<u8> = (0..4096 * (2 + random.below(4))).map(|at| (at % 251) as u8).collect();

    let _ = LocalKeys::parse(&damaged(KEY_TEXT.into(), random));

    let mut file = KeysFile::new(&keyring.keys(), &wrapper, true).expect("it wraps");
    file.store(folder.path()).expect("it is written");
    let text = std::fs::read(folder.path().join("keys.toml")).expect("it is there");
    let opened = KeysFile::parse(&damaged(text, random)).and_then(|file| file.open(&wrapper));
    assert!(opened.iter().all(|it| it.is_whole && it.keys[0].bytes == [2; 32]));

    let stored = FileEncryptor::new(&keyring).write(&plain, true).1.bytes().to_vec();
    if let Ok(mut file) = PlainFile::open(Reading(damaged(stored, random)), &keyring) {
        let mut read = vec![0; file.size_bytes() as usize];
        assert!(file.read(0, &mut read).is_err() || read == plain || read.is_empty());
    }

    let store: Arc<MemoryStore> = Arc::default();
    let open =
        |local_keys| ArchiveKeys::new(store.clone(), wrapper.clone(), local_keys).expect("chance");
    let object = &plain[..*random.pick(&[1, 4079, 4080, 4081, 8160, plain.len()])];
    let writer = open(Some((keyring, folder.path().into()))).around(store.clone());
    assert_eq!(writer.create("log/0", object), Ok(true));
    let first_bytes = random.below(9000);
    let part = writer.get("log/0", Some(first_bytes as u64)).expect("sound").expect("there");
    assert!(object.starts_with(&part) && part.len() >= first_bytes.min(object.len()));
    if let Some(bytes) = store.objects().values_mut().nth(random.below(2)) {
        *bytes = damaged(std::mem::take(bytes), random);
    }
    if let Ok(read) = open(None).around(store.clone()).require("log/0") {
        assert!(read == object || read.is_empty());
    }
}

fn damaged(mut bytes: Vec<u8>, random: &mut Random) -> Vec<u8> {
    for _ in 0..random.below(3) {
        let (at, other) = (random.below(bytes.len() + 1), random.below(bytes.len() + 1));
        match random.below(6) {
            0 => bytes.truncate(at),
            1 => bytes.truncate(at / 4096 * 4096 + random.below(2) * 32),
            2 => bytes.extend_from_within(at / 4096 * 4096..),
            3 => drop(bytes.drain(at.min(other)..at.max(other))),
            4 => bytes.insert(at, *random.pick(b"\"\n=[]9-\0\xff\xfe")),
            _ => bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1 << (other % 8)),
        }
    }
    bytes
}
