//! Encryption at rest in a simulated node: keys of its own, a new seed at each start, and frequent
//! rotations. Every write of a log is encrypted, under a label that no other start has used.

use std::collections::HashSet;

use base::config::Config;
use base::directory::orders::StorageOperation;
use engine::rng::Rng;
use replication::cipher::{DataKey, KeyId, Keyring, Label};
use replication::log::record::RecordHeader;
use replication::log::{LogIdentity, LogOperation};

use crate::features::Feature;

/// One disk operation in this many is followed by a rotation.
const ROTATION_ODDS: u64 = 100;

/// The keyring of the configuration stands for `keys.toml`.
pub(crate) fn configure(config: &mut Config, seed: u64) {
    config.encryption.keyring = Keyring::new([0; 32], [new_key(&mut Rng::new(seed ^ 0xa7_4e57))]);
}

/// With a key if `QUORING_TEST_ENCRYPTION` asks for one. All starts of a test have the same keys.
#[cfg(test)]
pub(crate) fn as_switched(mut config: Config) -> Config {
    thread_local! {
        static KEYRING: Keyring = Keyring::new([0; 32], [new_key(&mut Rng::new(0))]);
    }
    if harness::encryption::is_on() {
        config.encryption.keyring = KEYRING.with(Keyring::clone);
    }
    config
}

/// The keys of one start.
pub struct Keys {
    stored: Keyring,
    pub running: Keyring,
    node: LogIdentity,
    labels: HashSet<Label>,
    rng: Rng,
}

impl Keys {
    /// `None` for an unencrypted node.
    pub fn begin(config: &Config, node: LogIdentity, seed: u64) -> Option<Keys> {
        let stored = Some(config.encryption.keyring.clone()).filter(Keyring::is_on)?;
        let mut rng = Rng::new(seed);
        let running = Keyring::new(new_key(&mut rng).bytes, stored.keys());
        Some(Keys { stored, running, node, labels: HashSet::new(), rng })
    }

    /// Checks that a log write is encrypted under a fresh label, and sometimes rotates the key.
    /// `used` has the labels of all starts on this disk.
    pub fn watch(&mut self, core: u16, operation: &StorageOperation, used: &mut HashSet<Label>) {
        if let StorageOperation::Log(LogOperation::Write { buffer, .. }) = operation {
            let start = LogIdentity { core, ..self.node }.checksum_start();
            let mut rest = buffer.bytes();
            while let Ok((header, stored, _)) = RecordHeader::read(rest, start) {
                assert!(header.is_encrypted, "a record is written in the clear");
                Feature::Encryption.mark_active();
                let (label, _) = Label::split(stored).expect("it has an envelope");
                assert!(
                    !self.labels.insert(label) || used.insert(label),
                    "two starts share a salt"
                );
                rest = &rest[replication::log::record::HEADER_BYTES + stored.len()..];
            }
        }
        if self.rng.below(ROTATION_ODDS) == 0 {
            let key = new_key(&mut self.rng);
            self.stored.add(key.clone());
            self.running.add(key);
        }
    }
}

fn new_key(rng: &mut Rng) -> DataKey {
    let bytes = std::array::from_fn(|_| rng.next_u64() as u8);
    DataKey { id: KeyId(rng.next_u64()), bytes, made_s: 0 }
}
