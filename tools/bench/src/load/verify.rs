//! `--verify`: each key is written by one thread, which numbers its writes. A value names its run,
//! key and version, and its other bytes follow from those.
//!
//! A write replaces those that were answered before it was sent. A read must not show a write that
//! was replaced when the read was sent. A write in doubt may take effect at any later time.

use std::collections::{BTreeSet, HashSet};

use anyhow::{Result, bail, ensure};
use serde::{Deserialize, Serialize};

use super::template::POOL_PLACES;
use super::{Request, Shared};
use crate::keys::Random;
use crate::workload::Workload;

/// In hexadecimal digits: 16 of run and key, and 8 of the version.
const HEAD_BYTES: usize = 24;

/// The ledger uses 8 bytes per key.
const KEYS_MAX: u64 = 1_000_000_000;

const EXAMPLES_MAX: usize = 10;

const WRITE: &str = "set <key> <value>";

pub(crate) fn check_workload(workload: &Workload) -> Result<()> {
    for operation in &workload.operations {
        let is_known = |shape: &str| shape == WRITE || shape == "get <key>";
        let shapes: Vec<&str> = operation.commands.iter().map(|it| &*it.shape).collect();
        let unsupported = match shapes[..] {
            _ if operation.inserts => Some("inserts keys".into()),
            _ if operation.scan > 0 => Some("scans".into()),
            _ if operation.transaction > 0 => Some("is a transaction".into()),
            [one] if is_known(one) => None,
            _ => Some(format!("sends `{}`", shapes.join("`, then `"))),
        };
        if let Some(reason) = unsupported {
            bail!(
                "--verify cannot check this workload: its operation `{}` {reason}. It checks \
                 `SET <key> <value>` and `GET <key>`: use -w mixed, -w set or -w get",
                operation.name
            );
        }
        let (min_bytes, _) = operation.value_size.0;
        ensure!(
            min_bytes >= HEAD_BYTES as u64,
            "--verify needs values of {HEAD_BYTES} bytes or more"
        );
    }
    ensure!(workload.key_count <= KEYS_MAX, "--verify takes {KEYS_MAX} keys at most");
    Ok(())
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Findings {
    pub reads_checked: u64,
    pub writes_in_doubt: u64,
    pub violations: u64,
    /// Keys that could not be read at the end.
    pub keys_unread: u64,
    pub examples: Vec<String>,
}

impl Findings {
    pub(crate) fn add(&mut self, other: Findings) {
        self.reads_checked += other.reads_checked;
        self.writes_in_doubt += other.writes_in_doubt;
        self.violations += other.violations;
        self.examples.extend(other.examples);
        self.examples.truncate(EXAMPLES_MAX);
    }
}

/// The writes of one thread.
pub(crate) struct Ledger<'a> {
    shared: &'a Shared,
    stamp: u64,
    thread_index: u64,
    /// For each of its keys: the last version sent, and the oldest that may be current.
    versions: Vec<(u32, u32)>,
    /// Keys and versions.
    in_flight: BTreeSet<(u64, u32)>,
    in_doubt: HashSet<(u64, u32)>,
    value: Vec<u8>,
    pub findings: Findings,
}

impl<'a> Ledger<'a> {
    pub(crate) fn new(shared: &'a Shared, thread_index: usize) -> Option<Ledger<'a>> {
        let stamp = shared.stamp?;
        let versions = vec![(0, 0); shared.workload.key_count as usize / shared.threads + 1];
        let (in_flight, in_doubt, value, findings) = Default::default();
        let thread_index = thread_index as u64;
        Some(Ledger { shared, stamp, thread_index, versions, in_flight, in_doubt, value, findings })
    }

    /// Moves the request to the nearest key of this thread, and records it.
    pub(crate) fn begin(&mut self, request: &mut Request) {
        let threads = self.shared.threads as u64;
        let near = request.key - request.key % threads + self.thread_index;
        let key = if near < self.shared.workload.key_count { near } else { near - threads };
        let (sent, floor) = &mut self.versions[(key / threads) as usize];
        request.key = key;
        request.floor = *floor;
        let operation = &self.shared.workload.operations[request.operation as usize];
        if operation.commands[0].shape == WRITE {
            *sent += 1;
            request.version = *sent;
            self.in_flight.insert((key, *sent));
            request.floor = self.in_flight.range((key, 0)..).next().map_or(*sent, |it| it.1);
        }
    }

    /// The value of a write.
    pub(crate) fn value_of(&mut self, request: &Request) -> &[u8] {
        let size = self.shared.workload.operations[request.operation as usize].value_size;
        let length = Random(request.seed).within(size.0) as usize;
        self.make_value(request.key, request.version, length);
        &self.value
    }

    /// Records a write whose outcome is unknown.
    pub(crate) fn doubt(&mut self, request: &Request) {
        if request.version > 0 && self.in_doubt.insert((request.key, request.version)) {
            self.findings.writes_in_doubt += 1;
        }
    }

    /// `reply`: the string of a read that found one, or `Err` if the request has failed.
    pub(crate) fn end(&mut self, request: &Request, reply: Result<Option<&[u8]>, ()>) {
        self.in_flight.remove(&(request.key, request.version));
        let index = request.key as usize / self.shared.threads;
        let (sent, floor) = &mut self.versions[index];
        match reply {
            Err(()) => self.doubt(request),
            Ok(_) if request.version > 0 => *floor = request.floor.max(*floor),
            Ok(value) => {
                self.findings.reads_checked += 1;
                let sent = *sent;
                let Some(violation) = self.find_violation(request, sent, value) else { return };
                self.findings.violations += 1;
                if self.findings.examples.len() < EXAMPLES_MAX {
                    let prefix = &self.shared.workload.prefix;
                    self.findings.examples.push(format!("{prefix}{:012} {violation}", request.key));
                }
            }
        }
    }

    fn find_violation(
        &mut self,
        request: &Request,
        sent: u32,
        value: Option<&[u8]>,
    ) -> Option<String> {
        let Request { key, floor, .. } = *request;
        let Some(value) = value else {
            return Some(format!("is missing after write {floor} was acknowledged"));
        };
        let digits = value.get(16..HEAD_BYTES).and_then(|it| std::str::from_utf8(it).ok());
        let version = digits.and_then(|it| u32::from_str_radix(it, 16).ok()).unwrap_or(0);
        let len_max = self.shared.pool.len() - POOL_PLACES as usize;
        self.make_value(key, version, value.len().clamp(HEAD_BYTES, len_max));
        if version > sent || self.value != value {
            return Some("has a value that this run has not written".into());
        }
        (version < floor && !self.in_doubt.contains(&(key, version)))
            .then(|| format!("has write {version} after write {floor} was acknowledged"))
    }

    fn make_value(&mut self, key: u64, version: u32, length: usize) {
        let key_seed = Random(self.stamp ^ key).next();
        // Mix in the length to detect truncated values.
        let mut random = Random(key_seed ^ (u64::from(version) << 32) ^ length as u64);
        self.value.clear();
        self.value.extend(format!("{:016x}{version:08x}", random.next()).bytes());
        let rest = &self.shared.pool[random.below(POOL_PLACES) as usize..];
        self.value.extend_from_slice(&rest[..length - HEAD_BYTES]);
    }
}
