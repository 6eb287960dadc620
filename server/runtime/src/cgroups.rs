//! Finds this process's control groups, of version 1 or 2.

use std::path::{Path, PathBuf};

/// The directories that may hold a controller's files: each group before its ancestors. In a
/// container the path may be the host's, with the files at the mount point.
pub(crate) fn directories(root: &Path, controller: &str) -> Vec<PathBuf> {
    let mut directories = Vec::new();
    for line in read(root, "proc/self/cgroup").unwrap_or_default().lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else { continue };
        let mut mount = root.join("sys/fs/cgroup");
        if controllers.split(',').any(|name| name == controller) {
            mount.push(controller);
        } else if !controllers.is_empty() {
            continue;
        }
        let group = mount.join(path.trim_start_matches('/'));
        directories
            .extend(group.ancestors().take_while(|it| it.starts_with(&mount)).map(Into::into));
    }
    directories
}

/// Some kernels end the files of NUMA nodes with a NUL.
pub(crate) fn read(directory: &Path, file: &str) -> Option<String> {
    Some(std::fs::read_to_string(directory.join(file)).ok()?.replace('\0', ""))
}

/// `None` also for `max` and -1, which mean no limit.
pub(crate) fn number(directory: &Path, file: &str) -> Option<u64> {
    read(directory, file)?.trim().parse().ok()
}
