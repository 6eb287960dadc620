//! The part of `node.toml` that detects a copied or rolled-back data directory (`docs/adr/0024`).
//!
//! The file records its own creation time. A copy has a different creation time; a directory moved
//! within its file system, or with its disk, keeps it.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use replication::link::start::{StartHistory, StartId};
use serde::{Deserialize, Serialize};

use super::identity::{FILE, Identity};

/// For files that contain cluster secrets.
const SECRET_MODE: u32 = 0o600;
/// This file exists if the directory has writes that its cluster has lost (`docs/adr/0141`).
const DIVERGED_FILE: &str = "DIVERGED";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The directory's latest recorded startup.
    pub start: StartId,
    /// The recent startups, including `start`.
    pub starts: StartHistory,
    /// Each peer's latest known startup.
    pub met: BTreeMap<u64, StartId>,
    /// The creation time recorded in the file, if the file system provides one.
    pub born_ns: Option<i64>,
    /// The directory lacks writes that this node had acknowledged.
    pub outdated: bool,
    /// The directory no longer belongs to a cluster.
    pub detached: bool,
}

#[derive(Serialize, Deserialize)]
pub struct OriginFile {
    starts: u32,
    /// Counter and random tag of the latest startups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    last: Vec<[u32; 2]>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    born_ns: Option<i64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    outdated: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    detached: bool,
    /// CRC32C of the other fields and the cluster id.
    check: String,
    /// By peer: counter and random tag of its latest startup.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    met: BTreeMap<String, [u32; 2]>,
}

impl OriginFile {
    fn check(&self, cluster: &str) -> String {
        let OriginFile { starts, last, born_ns, outdated, detached, check: _, met } = self;
        let text = format!("{cluster} {starts} {last:?} {born_ns:?} {outdated} {detached} {met:?}");
        format!("{:08x}", crc32c::crc32c(text.as_bytes()))
    }

    pub fn read(self, cluster: &str) -> Result<Origin, String> {
        if self.check != self.check(cluster) {
            return Err("it is corrupt: checksum mismatch in its origin section (see `check` \
                        there). Nothing was changed. Restore it from a backup"
                .into());
        }
        let OriginFile { starts, last, born_ns, outdated, detached, met, .. } = self;
        let met = met.into_iter().map(|(node, [count, chance])| {
            let node = node.parse().map_err(|_| "invalid node id in the list of starts")?;
            Ok((node, StartId { count, chance }))
        });
        let met = met.collect::<Result<_, &str>>()?;
        let start = StartId { count: starts, chance: 0 };
        let last = last.into_iter().map(|[count, chance]| StartId { count, chance });
        let starts = StartHistory::new(last.collect());
        Ok(Origin { start, starts, met, born_ns, outdated, detached })
    }
}

impl Origin {
    pub(crate) fn to_file(&self, born_ns: Option<i64>, cluster: &str) -> OriginFile {
        let met = self.met.iter();
        let mut file = OriginFile {
            starts: self.start.count,
            last: self.starts.iter().map(|at| [at.count, at.chance]).collect(),
            born_ns,
            outdated: self.outdated,
            detached: self.detached,
            check: String::new(),
            met: met.map(|(node, at)| (node.to_string(), [at.count, at.chance])).collect(),
        };
        file.check = file.check(cluster);
        file
    }
}

impl Identity {
    /// Rejects a directory that is locally known to be copied or stale. A standalone server may
    /// start from any copy.
    pub fn check_origin(&self, directory: &Path) -> Result<(), String> {
        if !self.is_member() {
            return Ok(());
        }
        let (node, shown) = (self.node, directory.display());
        let inspect_hint =
            format!("to inspect it, as a standalone server: quoring-ctl detach {shown}");
        let rejoin_hint = format!(
            "if node {node} has lost its own directory: quoring-ctl remove-node {node} on \
             another node, then start it with an empty directory and --join"
        );
        if self.origin.outdated {
            return Err(format!(
                "{shown} is a stale data directory of node {node}: it lacks acknowledged writes \
                 and cannot rejoin. What to do: {rejoin_hint}; {inspect_hint}"
            ));
        }
        if directory.join(DIVERGED_FILE).exists() {
            return Err(format!(
                "{shown} has acknowledged writes that the other nodes have lost, and a start as \
                 node {node} could overwrite them. Do not wipe it, and see \"A node has writes \
                 that the others have lost\" in the runbooks; {inspect_hint}"
            ));
        }
        let path = directory.join(FILE);
        let born_ns = fs::metadata(&path).ok().and_then(|found| born_ns(&found));
        match born_ns.zip(self.origin.born_ns) {
            Some((found, recorded_ns)) if found != recorded_ns => Err(format!(
                "{shown} is a copy of the data directory of node {node} of a cluster, or was \
                 restored from one. That node may have voted and acknowledged writes since, so the \
                 copy cannot start as that node. Nothing was changed. What to do: {inspect_hint}; \
                 {rejoin_hint}; if the directory was moved here while its server was stopped, and \
                 that was its last start anywhere: quoring-ctl moved {shown}"
            )),
            _ => Ok(()),
        }
    }

    /// Records a new startup before any peer learns of it. `chance` is a random tag.
    pub fn begin_start(&mut self, directory: &Path, chance: u32) -> io::Result<()> {
        if !self.is_grouped() {
            return Ok(());
        }
        let count = self.origin.start.count.checked_add(1);
        let count = count.ok_or_else(|| io::Error::other("it was started 4294967295 times"))?;
        self.origin.start = StartId { count, chance };
        self.origin.starts.begin(self.origin.start);
        self.create(directory)
    }
}

/// Keeps the directory from starting as a member of its cluster.
pub fn mark_diverged(directory: &Path) -> io::Result<()> {
    write_whole(directory, DIVERGED_FILE, |_| Ok(String::new()))
}

/// For a directory that has left its former peers. The next write of `node.toml` makes it durable.
pub fn unmark_diverged(directory: &Path) -> io::Result<()> {
    match fs::remove_file(directory.join(DIVERGED_FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn born_ns(metadata: &fs::Metadata) -> Option<i64> {
    let since = metadata.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
    i64::try_from(since.as_nanos()).ok().filter(|ns| *ns > 0)
}

/// Writes a file atomically, by rename. `text` receives the file's creation time.
pub fn write_whole(
    directory: &Path,
    name: &str,
    text: impl FnOnce(Option<i64>) -> io::Result<String>,
) -> io::Result<()> {
    super::replace::replace_file(&directory.join(name), SECRET_MODE, |file| {
        let text = text(born_ns(&file.metadata()?))?;
        file.write_all(text.as_bytes())
    })
}

/// Restricts the file's mode: older versions left it world-readable.
pub fn keep_secret(directory: &Path) -> io::Result<()> {
    let path = directory.join(FILE);
    let mode = fs::metadata(&path)?.permissions().mode();
    match mode & 0o077 {
        0 => Ok(()),
        _ => match fs::set_permissions(&path, Permissions::from_mode(SECRET_MODE)) {
            // On a group-owned volume, another user may own the file.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let file = path.display();
                tracing::warn!(
                    "cannot restrict access to {file}, which has secrets: {error}. Run chmod 600 \
                     on it"
                );
                Ok(())
            }
            result => result,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_of_a_cluster() -> (tempfile::TempDir, Identity) {
        let folder = tempfile::tempdir().unwrap();
        let identity = Identity { node: 1, shards: 1, voters: vec![1, 2], ..Identity::default() };
        identity.create(folder.path()).unwrap();
        let identity = Identity::load(folder.path()).unwrap();
        (folder, identity)
    }

    #[test]
    fn copy_is_rejected_and_moved_directory_accepted() {
        let (folder, mut identity) = node_of_a_cluster();
        identity.begin_start(folder.path(), 7).unwrap();
        let parent = tempfile::tempdir().unwrap();
        let (moved, copy) = (parent.path().join("moved"), parent.path().join("copy"));
        fs::create_dir(&copy).unwrap();
        let born = |folder: &Path| fs::metadata(folder.join(FILE)).unwrap().created().unwrap();
        // File timestamps are coarse.
        while fs::copy(folder.path().join(FILE), copy.join(FILE)).is_ok()
            && born(&copy) == born(folder.path())
        {
            fs::remove_file(copy.join(FILE)).unwrap();
        }
        fs::rename(folder.path(), &moved).unwrap();
        let read = Identity::load(&moved).unwrap();
        assert_eq!(read.origin.start.count, 1);
        assert_eq!(read.check_origin(&moved), Ok(()));
        let why = Identity::load(&copy).unwrap().check_origin(&copy).unwrap_err();
        for way in ["quoring-ctl detach", "quoring-ctl remove-node 1", "quoring-ctl moved"] {
            assert!(why.contains(way), "{why}");
        }
        // A copy of a standalone directory is a valid backup.
        let alone = Identity { voters: Vec::new(), ..read.clone() };
        assert_eq!(alone.check_origin(&copy), Ok(()));
        let mut outdated = read;
        outdated.origin.outdated = true;
        outdated.create(&moved).unwrap();
        let why = Identity::load(&moved).unwrap().check_origin(&moved).unwrap_err();
        assert!(why.contains("is a stale data directory"), "{why}");
    }

    #[test]
    fn origin_is_checksummed_and_file_is_private() {
        let (folder, mut identity) = node_of_a_cluster();
        identity.origin.met.insert(2, StartId { count: 9, chance: 4_000_000_000 });
        identity.begin_start(folder.path(), 7).unwrap();
        let read = Identity::load(folder.path()).unwrap();
        assert_eq!(read.origin.met, identity.origin.met);
        assert_eq!(read.origin.starts, identity.origin.starts);
        let path = folder.path().join(FILE);
        let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(), 0o600);
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        keep_secret(folder.path()).unwrap();
        assert_eq!(mode(), 0o600);
        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, text.replace("starts = 1", "starts = 2")).unwrap();
        assert!(Identity::load(folder.path()).unwrap_err().contains("corrupt"));
    }
}
