//! `quoring-ctl doctor`: names what would slow a server on this machine, each with its remedy.
//!
//! - `measure`: times writes like those of the log. `system`: reads what the kernel reports.

mod measure;
mod system;

use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use measure::{Speed, WRITERS};
use runtime::topology::Topology;
use system::System;

/// Datacenter NVMe drives need 10 to 50 µs, network volumes 500 µs or more.
const SLOW_WRITE_US: u64 = 500;
/// Up to this time, a volatile cache costs less than a round trip to a client.
const CHEAP_FLUSH_US: u64 = 100;
/// General-purpose cloud volumes begin at 3,000 IOPS and 125 MiB/s.
const FEW_WRITES_PER_SECOND: u64 = 10_000;
const FEW_MB_PER_SECOND: u64 = 200;

struct Finding {
    name: &'static str,
    effect: String,
    remedy: &'static str,
}

/// Returns whether there is no finding.
pub fn run(directory: &Path, out: &mut impl Write) -> Result<bool> {
    let topology = Topology::of_this_process()?;
    let context = || format!("cannot measure {}", directory.display());
    let system = System::read(directory, &topology).with_context(context)?;
    writeln!(out, "{:<17} {topology}", "CPUs")?;
    writeln!(out, "{:<17} {} for a new directory", "default cores", topology.default_cores(0))?;
    writeln!(out, "{:<17} {}", "file system", system.file_system)?;
    out.flush()?;
    let speed = Speed::measure(directory).with_context(context)?;
    let Speed { median_us, p99_us, writes_per_second, mb_per_second, .. } = speed;
    writeln!(out, "{:<17} median {median_us} µs, p99 {p99_us} µs for 4 KiB", "durable write")?;
    writeln!(out, "{:<17} {writes_per_second} with {WRITERS} writers", "IOPS")?;
    writeln!(out, "{:<17} {mb_per_second} MB/s", "throughput")?;
    let mut findings = disk_findings(&system, &speed);
    findings.extend(processor_findings(&system));
    for Finding { name, effect, remedy } in &findings {
        writeln!(out, "\n{name:<17} {effect}\n{:<17} {remedy}", "")?;
    }
    if findings.is_empty() {
        writeln!(out, "\nnothing found")?;
    }
    Ok(findings.is_empty())
}

fn disk_findings(system: &System, speed: &Speed) -> Vec<Finding> {
    let mut all = Vec::new();
    let mut add = |is_found: bool, name, effect: &str, remedy| {
        all.extend(is_found.then(|| Finding { name, effect: effect.into(), remedy }))
    };
    let is_on = |names: &[&str]| names.contains(&system.file_system.as_str());
    let other_volume = "Put the directory on a volume with ext4 or XFS.";
    add(is_on(&["tmpfs", "ramfs"]), "NOT DURABLE", "A reboot loses these files.", other_volume);
    let effect = "These files are lost when their container is removed.";
    add(is_on(&["overlay"]), "NOT DURABLE", effect, other_volume);
    let effect = "Each write to the log also changes the file system's metadata.";
    add(is_on(&["btrfs", "zfs", "bcachefs"]), "COPY ON WRITE", effect, other_volume);
    add(!speed.is_direct, "NO DIRECT I/O", "Writes pass through the page cache.", other_volume);
    add(
        system.has_volatile_cache && speed.median_us > CHEAP_FLUSH_US,
        "VOLATILE CACHE",
        "The drive reports a volatile write cache, which each write must pass. No data is at risk.",
        "Use a drive with power-loss protection.",
    );
    add(
        speed.median_us > SLOW_WRITE_US,
        "SLOW WRITES",
        &format!(
            "A client that awaits each reply gets {} writes a second at most.",
            1_000_000 / speed.median_us.max(1)
        ),
        "Use a local NVMe drive, or pipelines and more connections.",
    );
    add(
        speed.writes_per_second < FEW_WRITES_PER_SECOND,
        "FEW IOPS",
        "The server will combine and space its writes, which adds latency under load.",
        "Provision more IOPS, or use a local NVMe drive.",
    );
    add(
        speed.mb_per_second < FEW_MB_PER_SECOND,
        "LOW THROUGHPUT",
        "The log and checkpoints share it, so large writes and catch-up will be slow.",
        "Provision more throughput, or use a local NVMe drive.",
    );
    add(
        is_on(&["ext4", "xfs"]) && !system.is_lazytime,
        "TIMESTAMPS",
        "A write may wait for the file system's journal to record its time.",
        "Mount the volume with the option lazytime.",
    );
    all
}

fn processor_findings(system: &System) -> impl Iterator<Item = Finding> {
    let governor = system.slow_governor.as_ref().map(|name| Finding {
        name: "CPU GOVERNOR",
        effect: format!("The governor {name} lowers the clock between requests."),
        remedy: "Run: cpupower frequency-set --governor performance",
    });
    let quota = system.quota.map(|quota| Finding {
        name: "CPU QUOTA",
        effect: format!("Beyond {quota:.1} CPUs, all threads stop until the quota's period ends."),
        remedy: "Assign whole CPUs instead: --cpuset-cpus in Docker, AllowedCPUs= in systemd.",
    });
    let io_uring = system.io_uring_error.as_ref().map(|error| Finding {
        name: "NO IO_URING",
        effect: format!("The server will use epoll, which takes more CPU: {error}"),
        remedy: "Allow io_uring, and lift the limit of locked memory (ulimit -l).",
    });
    [governor, quota, io_uring].into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(change: fn(&mut System, &mut Speed)) -> Vec<&'static str> {
        let mut system =
            System { file_system: "xfs".into(), is_lazytime: true, ..System::default() };
        let mut speed = Speed {
            is_direct: true,
            median_us: 20,
            p99_us: 60,
            writes_per_second: 200_000,
            mb_per_second: 2_000,
        };
        change(&mut system, &mut speed);
        let findings = disk_findings(&system, &speed).into_iter();
        findings.chain(processor_findings(&system)).map(|it| it.name).collect()
    }

    #[test]
    fn each_cause_is_named_and_a_good_machine_has_none() {
        assert_eq!(found(|system, _| system.has_volatile_cache = true), [""; 0]);
        assert_eq!(
            found(|system, speed| (system.has_volatile_cache, speed.median_us) = (true, 4_000)),
            ["VOLATILE CACHE", "SLOW WRITES"]
        );
        assert_eq!(
            found(|_, speed| (speed.writes_per_second, speed.mb_per_second) = (3_000, 131)),
            ["FEW IOPS", "LOW THROUGHPUT"]
        );
        assert_eq!(found(|system, _| system.file_system = "tmpfs".into()), ["NOT DURABLE"]);
        assert_eq!(found(|system, _| system.is_lazytime = false), ["TIMESTAMPS"]);
        assert_eq!(found(|system, _| system.quota = Some(1.5)), ["CPU QUOTA"]);
        assert_eq!(found(|it, _| it.slow_governor = Some("ondemand".into())), ["CPU GOVERNOR"]);
    }
}
