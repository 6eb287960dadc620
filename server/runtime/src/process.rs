//! The resources that the process uses, as INFO and MEMORY report it. Read on request only.
#![allow(unsafe_code)]
// JUSTIFICATION: neither getrusage nor the allocator's own figures have a safe interface.

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_void};
use std::path::Path;

use super::cgroups;
use super::timer::{monotonic_ns, thread_cpu_ns};

/// An eighth of a cgroup's limit, up to this size, is left for the growth between two checks, and
/// for the kernel's own memory.
const RESERVED_BYTES_MAX: u64 = 64 << 20;

/// Bytes of memory that the process occupies.
pub fn resident_bytes() -> u64 {
    statm_bytes([1])[0]
}

/// Resident bytes without the program's code, which the kernel can drop.
pub(crate) fn anonymous_bytes() -> u64 {
    let [resident, file_backed] = statm_bytes([1, 2]);
    resident.saturating_sub(file_backed)
}

/// Fields of /proc/self/statm: 0 is the address space, 1 the resident part, 2 its file-backed part.
fn statm_bytes<const N: usize>(fields: [usize; N]) -> [u64; N] {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    fields.map(|at| {
        statm.split(' ').nth(at).and_then(|it| it.parse().ok()).unwrap_or(0) * page_bytes()
    })
}

pub(crate) fn page_bytes() -> u64 {
    // SAFETY: sysconf has no condition.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) }.max(0) as u64
}

/// Whether a buffer of this size can still grow and be copied: the machine and the cgroup have
/// twice that much free, and the address space three times, since unused capacity counts there.
pub fn can_spare(bytes: usize) -> bool {
    has_room_for(bytes) || {
        // The allocator may still hold the memory of an earlier command.
        give_back_if_due();
        has_room_for(bytes)
    }
}

/// The memory that the machine can still give to any process without swapping.
pub(crate) fn available_bytes() -> Option<u64> {
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let available = meminfo.split_whitespace().skip_while(|word| *word != "MemAvailable:").nth(1);
    available.and_then(|kib| kib.parse::<u64>().ok()).map(|kib| kib << 10)
}

fn has_room_for(bytes: usize) -> bool {
    use rustix::process::{Resource, getrlimit};
    let host_free = available_bytes();
    let usable = |limit: u64| limit - (limit / 8).min(RESERVED_BYTES_MAX);
    let cgroup_free = limit_bytes().map(|limit| usable(limit).saturating_sub(resident_bytes()));
    if host_free.into_iter().chain(cgroup_free).any(|free| free / 2 < bytes as u64) {
        return false;
    }
    let limits = [Resource::As, Resource::Data].map(|it| getrlimit(it).current);
    let Some(limit) = limits.into_iter().flatten().min() else { return true };
    // Leave room for new threads, each of which takes over 32 MiB of address space.
    let wanted = bytes.saturating_mul(3).saturating_add(128 << 20);
    let unmapped = limit.saturating_sub(statm_bytes([0])[0]);
    // Only the allocator knows how much of its own address space is free. A trial touches no page,
    // but other threads cannot use its space meanwhile.
    static TRIAL: std::sync::Mutex<()> = std::sync::Mutex::new(());
    unmapped >= wanted as u64 || {
        let (_only_trial, mut trial) = (TRIAL.lock(), Vec::<u8>::new());
        let is_reserved = std::hint::black_box(&mut trial).try_reserve_exact(wanted).is_ok();
        is_reserved && std::hint::black_box(trial).is_empty()
    }
}

/// The cgroup memory limit, if it is below physical memory.
pub fn limit_bytes() -> Option<u64> {
    let limits = cgroups::directories(Path::new("/"), "memory").into_iter().flat_map(|group| {
        // Above `memory.high` the kernel throttles the process until it hardly runs.
        ["memory.max", "memory.high", "memory.limit_in_bytes"]
            .map(|file| cgroups::number(&group, file))
    });
    let limits = limits.flatten();
    limits.min().filter(|limit| *limit < machine_bytes())
}

/// Seconds of processor time: user, system.
pub(crate) fn cpu_seconds() -> (f64, f64) {
    // SAFETY: an all-zero rusage is valid, and getrusage fills it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &mut usage);
        usage
    };
    let seconds = |t: libc::timeval| t.tv_sec as f64 + t.tv_usec as f64 / 1e6;
    (seconds(usage.ru_utime), seconds(usage.ru_stime))
}

/// Gives memory that the calling thread's heap does not need back to the system.
pub fn give_back() {
    // SAFETY: no condition; it touches only the calling thread's heap and free pages.
    unsafe { allocator::ffi::mi_collect(true) };
}

/// Like [`give_back`], for callers that clients can trigger at any rate. It visits the whole heap,
/// so it takes at most about a tenth of the thread's time.
pub(crate) fn give_back_if_due() {
    const PAUSE_FACTOR: u64 = 9;
    thread_local!(static DUE_NS: Cell<u64> = const { Cell::new(0) });
    if monotonic_ns() >= DUE_NS.get() {
        let began_ns = thread_cpu_ns();
        give_back();
        DUE_NS.set(monotonic_ns() + PAUSE_FACTOR * (thread_cpu_ns() - began_ns));
    }
}

/// Call before starting threads. glibc reserves 64 MiB of address space for each, which would leave
/// little of a limit for data.
pub fn save_address_space() {
    #[cfg(target_env = "gnu")]
    if rustix::process::getrlimit(rustix::process::Resource::As).current.is_some() {
        // SAFETY: mallopt has no condition.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    }
}

/// The memory of the host, or the container's limit.
pub fn system_bytes() -> u64 {
    limit_bytes().unwrap_or_else(machine_bytes)
}

fn machine_bytes() -> u64 {
    // SAFETY: sysconf has no condition.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    pages.max(0) as u64 * page_bytes()
}

/// The allocator's own report.
pub(crate) fn allocator_report() -> String {
    unsafe extern "C" fn append(text: *const c_char, report: *mut c_void) {
        // SAFETY: the allocator passes a text that ends with 0, and the pointer that it was given,
        // to a String that lives through the call and that nobody else uses.
        unsafe {
            let text = CStr::from_ptr(text).to_string_lossy();
            (*report.cast::<String>()).push_str(&text);
        }
    }
    let mut report = String::new();
    // SAFETY: `append` gets only what is named here, and only during this call.
    unsafe {
        allocator::ffi::mi_stats_print_out(Some(append), (&raw mut report).cast());
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_stats_are_available() {
        assert!(resident_bytes() > 0);
        assert!(system_bytes() > resident_bytes());
        assert!(can_spare(1) && !can_spare(system_bytes() as usize));
        give_back();
        assert!(!allocator_report().is_empty());
    }
}
