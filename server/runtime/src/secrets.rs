//! Operating system support for secrets: random bytes, bounded reads of files and command output,
//! core dumps and swap. Calls block.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use rustix::process::{
    DumpableBehavior, Pid, Resource, Rlimit, Signal, kill_process_group, set_dumpable_behavior,
    setrlimit,
};

/// Maximum depth of stacked devices, such as LVM on LUKS on RAID.
const DEVICE_DEPTH_MAX: usize = 8;

pub fn random_bytes<const N: usize>() -> Result<[u8; N], String> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| "the system gives no random bytes")?;
    Ok(bytes)
}

pub fn read_bounded(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    read_all(File::open(path)?, bytes_max)
}

/// Runs a shell command with a timeout, and returns its stdout. It inherits stderr.
pub fn output_of(line: &str, bytes_max: usize, time_max: Duration) -> Result<Vec<u8>, String> {
    let (status, output) = run_shell(line, bytes_max, time_max)?;
    if status.success() { Ok(output) } else { Err(format!("it exited with {status}")) }
}

/// As [`output_of`], but also returns the output of a command that fails.
pub fn run_shell(
    line: &str,
    bytes_max: usize,
    time_max: Duration,
) -> Result<(ExitStatus, Vec<u8>), String> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", line]).stdin(Stdio::null()).stdout(Stdio::piped()).process_group(0);
    let mut child = command.spawn().map_err(|error| format!("cannot run /bin/sh: {error}"))?;
    let (deadline, (sender, receiver)) = (Instant::now() + time_max, mpsc::channel());
    let stdout = child.stdout.take().expect("it is piped");
    let reader =
        std::thread::Builder::new().spawn(move || sender.send(read_all(stdout, bytes_max)));
    let output = reader.and_then(|_| receiver.recv_timeout(time_max).unwrap_or(Ok(Vec::new())));
    while output.is_ok() && Instant::now() < deadline {
        match child.try_wait().map_err(|error| error.to_string())? {
            Some(status) => return Ok((status, output.map_err(|error| error.to_string())?)),
            None => std::thread::sleep(Duration::from_millis(2)),
        }
    }
    // The child may have exited already.
    let _ = (kill_process_group(Pid::from_child(&child), Signal::KILL), child.wait());
    Err(match output {
        Ok(_) => format!("it timed out after {} s", time_max.as_secs()),
        Err(error) => format!("cannot read its output: {error}"),
    })
}

/// RLIMIT_CORE stops dumps into files. The dumpable flag stops those piped to a program such as
/// systemd-coredump.
pub fn forbid_core_dumps() -> io::Result<()> {
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?;
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// The swap areas that may get this process's memory in the clear.
pub fn plain_swap_areas() -> Vec<String> {
    let text = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let cgroups = text("/proc/self/cgroup".as_ref());
    let cgroup = cgroups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    let forbids_swap = |group: &Path| {
        text(&Path::new("/sys/fs/cgroup").join(group).join("memory.swap.max")).trim() == "0"
    };
    if Path::new(cgroup).ancestors().any(forbids_swap) {
        return Vec::new();
    }
    let swaps = text("/proc/swaps".as_ref());
    let areas = swaps.lines().skip(1).filter_map(|line| line.split_whitespace().next());
    let is_safe =
        |area: &str| device_of(area).is_some_and(|it| is_encrypted_or_ram(&it, DEVICE_DEPTH_MAX));
    areas.filter(|area| !is_safe(area)).map(String::from).collect()
}

/// The folder in `/sys` of a swap partition, or of the device under a swap file.
fn device_of(area: &str) -> Option<PathBuf> {
    use std::os::unix::fs::MetadataExt;
    let metadata = fs::metadata(area).ok()?;
    let device = if metadata.is_file() { metadata.dev() } else { metadata.rdev() };
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")).ok()
}

/// Whether a device is memory, is dm-crypt, or lies on such devices alone.
fn is_encrypted_or_ram(device: &Path, depth_max: usize) -> bool {
    let text = |name: &str| fs::read_to_string(device.join(name)).unwrap_or_default();
    let is_zram = device.file_name().is_some_and(|it| it.to_string_lossy().starts_with("zram"));
    if text("dm/uuid").starts_with("CRYPT-") || is_zram && !text("backing_dev").starts_with('/') {
        return true;
    }
    let underlying: Vec<_> =
        fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().collect();
    depth_max > 0
        && !underlying.is_empty()
        && underlying.iter().all(|it| is_encrypted_or_ram(&it.path(), depth_max - 1))
}

fn read_all(source: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    match bytes.len() > bytes_max {
        true => Err(io::Error::other(format!("it has more than {bytes_max} bytes"))),
        false => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_bounded_in_time_and_output() {
        let run = |line, ms| output_of(line, 100, Duration::from_millis(ms));
        assert_eq!(run("echo key", 60_000), Ok(b"key\n".to_vec()));
        assert!(run("echo key; exit 3", 60_000).unwrap_err().contains("status: 3"));
        assert!(run("yes", 60_000).unwrap_err().contains("more than 100 bytes"));
        assert!(run("sleep 60", 50).unwrap_err().contains("timed out"));
        assert!(run("exec >&-; sleep 60", 50).unwrap_err().contains("timed out"));
    }

    #[test]
    fn volume_is_private_only_if_every_device_below_is() {
        let sys = tempfile::tempdir().unwrap();
        let volume = sys.path().join("dm-2");
        fs::create_dir_all(volume.join("slaves/dm-0/dm")).unwrap();
        fs::write(volume.join("slaves/dm-0/dm/uuid"), "CRYPT-LUKS2-0a-root\n").unwrap();
        assert!(is_encrypted_or_ram(&volume, 2));
        fs::create_dir_all(volume.join("slaves/sdb1")).unwrap();
        assert!(!is_encrypted_or_ram(&volume, 2));
        assert!(is_encrypted_or_ram(&sys.path().join("zram0"), 2));
    }
}
