//! Tests of `node.toml`: persistence, validation and older formats.

use replication::cipher::{DataKey, KeyId};
use replication::link::proof::Key;

use super::*;

#[test]
fn an_identity_is_kept_and_damage_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let first = Identity::load_or_create(directory.path(), 4, None).unwrap();
    assert_eq!(Identity::load_or_create(directory.path(), 9, None).unwrap(), first);
    let path = directory.path().join(FILE);
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, text.replace("format = 10", "format = 99")).unwrap();
    let error = Identity::load_or_create(directory.path(), 4, None).unwrap_err();
    assert!(error.contains("format 99"), "{error}");
    std::fs::write(&path, text.replace("shards = 4", "shards = 5")).unwrap();
    let error = Identity::load_or_create(directory.path(), 4, None).unwrap_err();
    assert!(error.contains("node.toml: it is corrupt"), "{error}");
    // Leases depend on the election timeout.
    let mut noted = first.clone();
    noted.note_election_timeout(directory.path(), 1000).unwrap();
    assert_eq!(Identity::load(directory.path()).unwrap().promised_with_ms(), 1000);
    let said = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, said.replace("timeout_ms = 1000", "timeout_ms = 100")).unwrap();
    let error = Identity::load(directory.path()).unwrap_err();
    assert!(error.contains("it is corrupt"), "{error}");
    assert_eq!((first.promised_with_ms(), owed_ms(300, 300), owed_ms(100, 300)), (300, 0, 0));
    assert_eq!(owed_ms(1000, 999), 1000);
    // The initial cluster version; 1 uses the older format.
    let founded = Version::NEWEST;
    Identity { founded, voters: vec![1], ..first.clone() }.create(directory.path()).unwrap();
    assert_eq!(Identity::load(directory.path()).unwrap().founded, founded);
    let founded = Version(founded.0 + 1);
    Identity { founded, voters: vec![1], ..first.clone() }.create(directory.path()).unwrap();
    let error = Identity::load_or_create(directory.path(), 4, None).unwrap_err();
    let expected = format!("node.toml: it requires version {founded} of the cluster");
    assert!(error.contains(&expected), "{error}");
    // The checksum is required in formats with a directory id.
    let unchecked = text.lines().filter(|line| !line.starts_with("check"));
    std::fs::write(&path, unchecked.collect::<Vec<_>>().join("\n")).unwrap();
    let error = Identity::load_or_create(directory.path(), 4, None).unwrap_err();
    assert!(error.contains("node.toml: it is corrupt"), "{error}");
    // A format 1 directory gets an id, once.
    let old = format!("format = 1\ncluster = \"{:x}\"\nnode = 1\nshards = 4\n", first.cluster);
    std::fs::write(&path, old).unwrap();
    assert_eq!(Identity::load(directory.path()).unwrap().directory, DirectoryId::default());
    let given = Identity::load_or_create(directory.path(), 9, None).unwrap();
    assert_ne!(given.directory, DirectoryId::default());
    assert_eq!(given, Identity { directory: given.directory, ..first });
    assert_eq!(Identity::load_or_create(directory.path(), 9, None).unwrap(), given);
    // A cluster key needs a format that older versions reject.
    let keys = Keys::of([Key([0xa7; 32]), Key([0xb1; 32])]);
    let keyed = Identity { keys, voters: vec![1], ..given };
    keyed.create(directory.path()).unwrap();
    assert_eq!(Identity::load(directory.path()).unwrap().keys, keys);
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(text.contains(&"a7".repeat(32)), "{text}");
    std::fs::write(&path, text.replace("a7a7", "a7a8")).unwrap();
    assert!(Identity::load(directory.path()).unwrap_err().contains("corrupt"));
    std::fs::remove_file(&path).unwrap();
    std::fs::create_dir(directory.path().join("core-0")).unwrap();
    assert!(Identity::load_or_create(directory.path(), 4, None).unwrap_err().contains("missing"));
}

#[test]
fn addresses_that_an_operator_says_are_kept() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = |ports: [u16; 2]| {
        let nodes = format!("1=127.0.0.1:{},2=127.0.0.1:{}", ports[0], ports[1]);
        Cluster::parse(Some("a secret"), Some(2), Some(&nodes)).unwrap().unwrap()
    };
    let first = cluster([7, 8]);
    let mut identity = Identity::load_or_create(directory.path(), 1, Some(&first)).unwrap();
    identity.note_addresses(directory.path(), &cluster([7, 9])).unwrap();
    let kept = Identity::load(directory.path()).unwrap().cluster(None).unwrap();
    assert_eq!(kept.own_port(), Some(9));
}

#[test]
fn encrypted_keys_survive_a_writer_without_the_data_keys_and_open_with_them_alone() {
    let folder = tempfile::tempdir().unwrap();
    let keyring =
        |byte| Keyring::new([byte; 32], [DataKey { id: KeyId(7), bytes: [byte; 32], made_s: 0 }]);
    let keys = Keys::of([Key([0xab; 32]), Key([0xcd; 32])]);
    let made = Identity { keys, shards: 1, keyring: keyring(1), ..Identity::default() };
    made.create(folder.path()).unwrap();
    Identity::load(folder.path()).unwrap().create(folder.path()).unwrap();
    let text = std::fs::read_to_string(folder.path().join(FILE)).unwrap();
    assert!(!text.contains("abab") && !text.contains("cdcd"));
    let mut read = Identity::load(folder.path()).unwrap();
    assert_eq!(read.keys, None);
    assert!(read.unlock(Keyring::NONE).unwrap_err().contains("is not here"));
    assert!(read.unlock(keyring(2)).unwrap_err().contains("fails authentication"));
    assert!(Identity { cluster: 1, ..read.clone() }.unlock(keyring(1)).is_err());
    read.unlock(keyring(1)).unwrap();
    assert_eq!(read, made);
}
