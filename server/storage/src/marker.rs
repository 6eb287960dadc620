//! Marker files that outlive a data directory and record its cluster membership (`docs/adr/0012`).

use std::path::{Path, PathBuf};

use base::config::Config;
use replication::fault::{Fault, is_planted};

use super::identity::Identity;
use super::origin::write_whole;

/// Marks an empty directory whose node a cluster has tried to contact.
const INNER_FILE: &str = "lost.cluster";

/// Whether a node that does not join would, with an empty directory, found a cluster without
/// asking all members. `named` are the nodes of its `--nodes`, and `met` those that it knows.
pub fn needs_marker(named: &[u64], mut met: impl Iterator<Item = u64>) -> bool {
    (named.is_empty() || met.any(|node| !named.contains(&node)))
        && !is_planted(Fault::MembershipUnmarked)
}

#[derive(Clone)]
pub struct Marker {
    directory: PathBuf,
    /// Beside the directory, and beside the configuration file. Either may be read-only.
    outside: Vec<PathBuf>,
    named: Vec<u64>,
}

impl Marker {
    /// `None` with `--join`, which never creates a cluster by itself.
    pub fn of(config: &Config) -> Option<Marker> {
        let absolute = |path: &Path| std::path::absolute(path).ok();
        let directory: PathBuf = absolute(&config.dir)?.components().collect();
        // Several servers may share a configuration file.
        let own = crc32c::crc32c(directory.as_os_str().as_encoded_bytes());
        let file = config.file.as_deref().and_then(absolute);
        let beside_file = file.map(|file| format!("{}.{own:08x}.cluster", file.display()));
        let outside = [format!("{}.cluster", directory.display())].into_iter().chain(beside_file);
        let outside = outside.map(PathBuf::from).collect();
        let named = config.cluster.iter().flat_map(|it| &it.founders).map(|it| it.0).collect();
        config.join.is_none().then_some(Marker { directory, outside, named })
    }

    /// The files that exist.
    pub fn found(&self) -> Vec<PathBuf> {
        let all = self.outside.iter().cloned().chain([self.directory.join(INNER_FILE)]);
        all.filter(|path| path.is_file()).collect()
    }

    pub fn is_needed(&self, identity: &Identity) -> bool {
        identity.is_member() && needs_marker(&self.named, identity.met.keys().copied())
    }

    /// Writes the files outside the directory, where that is possible.
    pub fn leave(&self) {
        let failures: Vec<String> =
            self.outside.iter().flat_map(|it| self.write(it).err()).collect();
        if failures.len() == self.outside.len() {
            tracing::warn!(
                "{}. If this node loses its data directory, it may start a second, empty database. \
                 To rule that out, give it cluster-token, and join with the other nodes' addresses",
                failures.join("; ")
            );
        }
    }

    /// Makes later startups on this empty directory wait too, even if the cluster cannot connect.
    pub fn leave_inside(&self) -> Result<(), String> {
        self.write(&self.directory.join(INNER_FILE))
    }

    fn write(&self, path: &Path) -> Result<(), String> {
        let place = path.parent().zip(path.file_name()).filter(|_| !path.is_file());
        let Some((folder, name)) = place else { return Ok(()) };
        let text = format!(
            "{} belongs to a node of a Quoring cluster.\n\
             While this file exists, no new database is started there.\n",
            self.directory.display()
        );
        write_whole(folder, &name.to_string_lossy(), |_| Ok(text))
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    }
}
