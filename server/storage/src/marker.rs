//! Marker files that outlive a data directory and record its cluster membership (`docs/adr/0012`).
//!
//! They keep a member that has lost its directory from bootstrapping a second, empty cluster.
//! Other files keep a standalone server from starting empty while its volume is missing (ADR 119).

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use base::config::Config;
use base::directory::identity::Identity;
use base::directory::origin::write_whole;
use faults::Fault;

/// Marks an empty directory whose node a cluster has tried to contact.
const INNER_FILE: &str = "lost.cluster";

const MEMBER: &str = "a node of a Quoring cluster";

/// Whether a node that does not join would, with an empty directory, create a cluster without
/// asking all members. `configured` are the nodes of its `--nodes`.
pub fn needs_marker(configured: &[u64], mut known_nodes: impl Iterator<Item = u64>) -> bool {
    (configured.is_empty() || known_nodes.any(|node| !configured.contains(&node)))
        && !Fault::MembershipUnmarked.is_injected()
}

#[derive(Clone)]
pub struct Marker {
    directory: PathBuf,
    /// Beside the directory, and beside the configuration file. Either may be read-only.
    outside_paths: Vec<PathBuf>,
    configured_nodes: Vec<u64>,
    /// The same for a standalone server.
    standalone_paths: Vec<PathBuf>,
}

impl Marker {
    /// `None` with `--join`, which never creates a cluster by itself.
    pub fn of(config: &Config) -> Option<Marker> {
        let absolute = |path: &Path| std::path::absolute(path).ok();
        let directory: PathBuf = absolute(&config.dir)?.components().collect();
        // Several servers may share a configuration file.
        let directory_hash = crc32c::crc32c(directory.as_os_str().as_encoded_bytes());
        let file = config.file.as_deref().and_then(absolute);
        let beside_file =
            file.map(|file| format!("{}.{directory_hash:08x}.cluster", file.display()));
        let outside = [format!("{}.cluster", directory.display())].into_iter().chain(beside_file);
        let outside: Vec<_> = outside.map(PathBuf::from).collect();
        let standalone_paths = outside.iter().map(|it| it.with_extension("database")).collect();
        let configured = config.cluster.iter().flat_map(|it| &it.founders).map(|it| it.0).collect();
        config.join.is_none().then_some(Marker {
            directory,
            outside_paths: outside,
            configured_nodes: configured,
            standalone_paths,
        })
    }

    /// The files that exist.
    pub fn existing_files(&self) -> Vec<PathBuf> {
        let all = self.outside_paths.iter().cloned().chain([self.directory.join(INNER_FILE)]);
        all.filter(|path| path.is_file()).collect()
    }

    /// Refuses an empty directory in the place of a standalone server's.
    pub fn check_standalone(&self) -> Result<(), String> {
        let files = self.standalone_paths.iter().filter(|path| path.is_file());
        let files = Vec::from_iter(files.map(|path| path.display().to_string()));
        if files.is_empty() || Identity::exists(&self.directory) {
            return Ok(());
        }
        Err(format!(
            "{} held a database, and is now missing or empty. Nothing was changed. Mount its \
             volume, or restore a backup into it. To start a new, empty database there, delete {}",
            self.directory.display(),
            files.join(" and ")
        ))
    }

    /// Records a standalone server's directory, where that is possible. A file beside the directory
    /// is of use only if it is on another volume.
    pub fn write_standalone(&self) {
        let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
        let is_mount_point = device(&self.directory) != self.directory.parent().and_then(device);
        for path in self.standalone_paths.iter().skip(usize::from(!is_mount_point)) {
            if let Err(error) = self.write(path, "a standalone Quoring server") {
                tracing::info!("{error}, so a start will not notice if the data volume is missing");
            }
        }
    }

    pub fn is_needed(&self, identity: &Identity) -> bool {
        identity.is_member() && needs_marker(&self.configured_nodes, identity.met.keys().copied())
    }

    /// Writes the files outside the directory, where that is possible.
    pub fn write_outside(&self) {
        let failures: Vec<String> =
            self.outside_paths.iter().flat_map(|it| self.write(it, MEMBER).err()).collect();
        // The server may have grown into a cluster. Its files would outlast these.
        self.standalone_paths.iter().for_each(|path| _ = std::fs::remove_file(path));
        if failures.len() == self.outside_paths.len() {
            tracing::warn!(
                "{}. If this node loses its data directory, it may start a second, empty database. \
                 To rule that out, give it cluster-token, and join with the other nodes' addresses",
                failures.join("; ")
            );
        }
    }

    /// Makes later startups on this empty directory wait too, even if the cluster cannot connect.
    pub fn write_inside(&self) -> Result<(), String> {
        self.write(&self.directory.join(INNER_FILE), MEMBER)
    }

    fn write(&self, path: &Path, owner: &str) -> Result<(), String> {
        let target = path.parent().zip(path.file_name()).filter(|_| !path.is_file());
        let Some((folder, name)) = target else { return Ok(()) };
        let text = format!(
            "{} belongs to {owner}.\n\
             While this file exists, no new database is started there.\n",
            self.directory.display()
        );
        write_whole(folder, &name.to_string_lossy(), |_| Ok(text))
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    }
}
