//! Fuzzes `node.toml`. A single mutation is rejected or harmless, and no error reveals the key.

use base::directory::identity::Identity;
use base::directory::origin::Origin;

use super::damage::{damaged, damaged_once, write_anew};
use super::memory::within;
use crate::differential::random::Random;

const FILES: [&str; 2] = [include_str!("samples/lone.toml"), include_str!("samples/member.toml")];

pub fn case(seed: u64) {
    let random = &mut Random::new(seed);
    let (folder, text) = (tempfile::tempdir().expect("a folder"), *random.pick(&FILES));
    let key = text.lines().find_map(|line| line.strip_prefix("key = \""));
    let load = |bytes: &[u8]| {
        write_anew(&folder.path().join("node.toml"), bytes);
        let loaded = within((64 << 10) + 1_024 * bytes.len(), || Identity::load(folder.path()));
        if let (Err(error), Some(key)) = (&loaded, key) {
            assert!(!error.contains(&key[..16]) && !error.contains(&key[48..64]), "{error}");
        }
        loaded
    };
    let intact = load(text.as_bytes()).expect("it is whole");
    assert_eq!(load(text.replace('\n', "\r\n").as_bytes()).as_ref(), Ok(&intact));
    for _ in 0..8 {
        if let Ok(read) = load(&damaged_once(text.as_bytes(), random)) {
            // Older releases omit the origin.
            let without_origin = Identity { origin: Origin::default(), ..intact.clone() };
            assert!(read == intact || read == without_origin, "{read:?}");
        }
        let _ = load(&damaged(text.as_bytes(), random));
    }
}
