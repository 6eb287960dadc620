//! What the kernel reports of a volume and of the processors. A missing file yields no finding.

use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Result, ensure};
use runtime::topology::Topology;
use rustix::fs::{major, minor};

#[derive(Default)]
pub(super) struct System {
    pub file_system: String,
    pub is_lazytime: bool,
    pub has_volatile_cache: bool,
    pub slow_governor: Option<String>,
    pub quota: Option<f64>,
    pub io_uring_error: Option<String>,
}

impl System {
    pub(super) fn read(directory: &Path, topology: &Topology) -> Result<System> {
        let metadata = directory.metadata()?;
        ensure!(metadata.is_dir(), "it is not a directory");
        let (file_system, options) = mount_of(directory).unwrap_or(("unknown".into(), "".into()));
        let device = format!("/sys/dev/block/{}:{}", major(metadata.dev()), minor(metadata.dev()));
        // A partition has the queue of its drive.
        let cache =
            [".", ".."].iter().find_map(|it| read(&format!("{device}/{it}/queue/write_cache")));
        let mut governors = runtime::processors::allowed()?.into_iter().filter_map(|cpu| {
            read(&format!("/sys/devices/system/cpu/cpu{cpu}/cpufreq/scaling_governor"))
        });
        let rings = runtime::choice::settle_io(Some(runtime::Io::Uring), topology.default_cores(0));
        Ok(System {
            file_system,
            is_lazytime: options.split(',').any(|option| option == "lazytime"),
            has_volatile_cache: cache.as_deref() == Some("write back"),
            slow_governor: governors.find(|name| name != "performance"),
            quota: topology.quota(),
            io_uring_error: rings.err().map(|error| error.to_string()),
        })
    }
}

/// The type and the options of a directory's file system.
fn mount_of(directory: &Path) -> Option<(String, String)> {
    let opened = std::fs::File::open(directory).ok()?;
    let info = read(&format!("/proc/self/fdinfo/{}", opened.as_raw_fd()))?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim();
    let mounts = read("/proc/self/mountinfo")?;
    let line = mounts.lines().find(|line| line.split(' ').next() == Some(id))?;
    let mut fields = line.split_once(" - ")?.1.split(' ');
    Some((fields.next()?.into(), fields.nth(1)?.into()))
}

fn read(path: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&std::fs::read(path).ok()?).trim().into())
}
