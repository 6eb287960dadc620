//! Tests enabling encryption by a rolling restart, with a different key on each node.

use std::path::PathBuf;
use std::process::Command;

use base::directory::identity::Identity;
use harness::cluster::TOKEN;
use harness::encryption::exempt;
use harness::files::holders_of;
use harness::server::{binary, ctl};
use harness::{Cluster, Value};
use replication::link::proof::Key;

const CANARY: &str = "canary-4d8e2b6a0c";

/// Makes a lagging node catch up from checkpoints.
const FORGETFUL: [&str; 4] = ["--catch-up-memory-bytes", "1048576", "--catch-up-log-bytes", "0"];

#[test]
fn rolling_restart_encrypts_every_node_and_checkpoints_cross_between_keys() {
    let _own_keys = exempt("it begins with plain files");
    let mut cluster = Cluster::start_with(3, &FORGETFUL).unwrap();
    let keys = tempfile::tempdir().unwrap();
    let write = |cluster: &Cluster, round: usize| {
        for key in 0..8 {
            let command = format!("SET key:{round}:{key} {}", CANARY.repeat(20_000));
            assert_eq!(cluster.ask(&command).unwrap(), Value::ok());
        }
    };
    write(&cluster, 3);
    let Key(bytes) = Key::of_token(TOKEN.as_bytes());
    let cluster_key: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    for place in 0..3 {
        cluster.kill(place).unwrap();
        // A running node would create and delete files during the search.
        assert!(!holders_of(cluster.directory(place), &cluster_key).unwrap().is_empty());
        write(&cluster, place);
        let key = keys.path().join(place.to_string());
        std::fs::write(&key, place.to_string().repeat(64)).unwrap();
        let mut command = Command::new(binary().unwrap());
        command.env("QUORING_ENCRYPTION_KEY", format!("file:{}", key.display()));
        cluster.start_node_with(place, command).unwrap();
        cluster.await_equal().unwrap();
        let info = cluster.ask_at(place, "INFO persistence").unwrap().flat();
        assert!(info.contains("encryption_at_rest:1"), "{info}");
    }
    assert_eq!(cluster.ask("KEYS key:*").unwrap().flat().matches("key:").count(), 32);
    for place in 0..3 {
        cluster.kill(place).unwrap();
        for secret in [CANARY, &cluster_key] {
            let holders = holders_of(cluster.directory(place), secret).unwrap();
            assert_eq!(holders, Vec::<PathBuf>::new());
        }
    }
}

#[test]
fn new_nodes_with_a_key_encrypt_the_key_of_the_cluster_and_link_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let key = folder.path().join("key");
    std::fs::write(&key, "7".repeat(64)).unwrap();
    let flags = ["--encryption-key", &format!("file:{}", key.display())];
    let mut cluster = Cluster::start_with(3, &flags).unwrap();
    cluster.kill(0).unwrap();
    let stored = Identity::load(cluster.directory(0)).unwrap();
    assert!(stored.keys.is_none() && stored.encrypted_keys.is_some());
    let directory = cluster.directory(0).to_str().unwrap();
    let retire = ["encryption", "retire", directory, flags[0], flags[1]];
    assert!(ctl(&retire.map(AsRef::as_ref)).unwrap().0);
    cluster.start_node(0).unwrap();
    cluster.await_links(0).unwrap();
    assert_eq!(cluster.ask("SET a b").unwrap(), Value::ok());
}
