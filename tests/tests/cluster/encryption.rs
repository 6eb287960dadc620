//! A rolling restart encrypts a cluster, each node with a key of its own.

use std::path::PathBuf;
use std::process::Command;

use tests::harness::files::holders_of;
use tests::harness::server::binary;
use tests::harness::{Cluster, Value};

const CANARY: &str = "canary-4d8e2b6a0c";

/// A node that was away is sent checkpoints.
const FORGETFUL: [&str; 4] = ["--catch-up-memory-bytes", "1048576", "--catch-up-log-bytes", "0"];

#[test]
fn rolling_restart_encrypts_every_node_and_checkpoints_cross_between_keys() {
    let (mut cluster, keys) =
        (Cluster::start_with(3, &FORGETFUL).unwrap(), tempfile::tempdir().unwrap());
    let write = |cluster: &Cluster, round: usize| {
        for key in 0..8 {
            let command = format!("SET key:{round}:{key} {}", CANARY.repeat(20_000));
            assert_eq!(cluster.ask(&command).unwrap(), Value::ok());
        }
    };
    write(&cluster, 3);
    for place in 0..3 {
        cluster.kill(place).unwrap();
        write(&cluster, place);
        let key = keys.path().join(place.to_string());
        std::fs::write(&key, place.to_string().repeat(64)).unwrap();
        let mut command = Command::new(binary().unwrap());
        command.env("QUORING_ENCRYPTION_KEY", format!("file:{}", key.display()));
        cluster.start_node_with(place, command).unwrap();
        cluster.await_equal().unwrap();
        let mut client = cluster.servers[place].as_ref().unwrap().client().unwrap();
        let info = client.run("INFO persistence").unwrap().flat();
        assert!(info.contains("encryption_at_rest:1"), "{info}");
    }
    assert_eq!(cluster.ask("KEYS key:*").unwrap().flat().matches("key:").count(), 32);
    for place in 0..3 {
        cluster.kill(place).unwrap();
        assert_eq!(holders_of(cluster.directory(place), CANARY).unwrap(), Vec::<PathBuf>::new());
    }
}
