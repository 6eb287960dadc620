//! Tests `quoring-ctl doctor` on a volume in memory, so that it does not disturb other tests.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::{Command, Output};

fn doctor(directory: &Path) -> Output {
    Command::new(env!("CARGO_BIN_EXE_quoring-ctl")).arg("doctor").arg(directory).output().unwrap()
}

#[test]
fn a_volume_in_memory_is_measured_reported_and_left_empty() {
    let directory = tempfile::tempdir_in("/dev/shm").unwrap();
    let output = doctor(directory.path());
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    for expected in ["tmpfs", "median", "16 writers", "NOT DURABLE", "ext4 or XFS"] {
        assert!(text.contains(expected), "{text}");
    }
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);

    let missing = doctor(&directory.path().join("missing"));
    assert_eq!(missing.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&missing.stderr).contains("missing: No such file"));
}
