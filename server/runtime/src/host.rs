//! The operating system's implementation of [`Host`]. Calls block the calling core.

use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use base::directory::replace::replace_file;
use base::limits::{CORES_MAX, REREAD_AT_STOP_NS_MAX};
use base::machine::audit::AuditQueue;
use base::machine::file_watch::{FileStamp, FileWatch, NeededFile};
use base::machine::host::{Heap, Host, MemoryPressure, RestartObstacle, ShouldMove};
use base::machine::keyring::Keyring;
use base::machine::known_peers::KnownPeers;
use base::machine::node::Node;
use base::machine::tls::{TlsSettings, TlsStats};
use replication::ids::Lsn;
use replication::link::channel::Credential;
use replication::log::device::Device;

use super::process;
use super::restart::Restart;
use super::tls::{Acceptor, NodeTls};
use super::{disk, logging, timer};

/// State that the cores record for process exit.
#[derive(Default)]
pub struct ExitState {
    pub is_stop_asked: AtomicBool,
    pub must_rejoin: AtomicBool,
    pub restart: Restart,
}

/// The real host: clocks, memory, files, TLS and keys. Unrelated to the state machine trait of the
/// same name.
pub struct Machine {
    known_peers: Arc<dyn KnownPeers>,
    exit_state: Arc<ExitState>,
    tls: Option<Arc<Acceptor>>,
    keyring: Option<Arc<Keyring>>,
    audit: Option<Arc<AuditQueue>>,
    node_tls: Option<Arc<NodeTls>>,
    log_device: Option<Arc<Device>>,
    node: Arc<Node>,
    file_watch: Option<Arc<FileWatch>>,
}

impl Machine {
    /// All cores share `known_peers` and `exit_state`.
    pub fn new(known_peers: Arc<dyn KnownPeers>, exit_state: Arc<ExitState>) -> Machine {
        Machine {
            known_peers,
            exit_state,
            tls: None,
            node_tls: None,
            keyring: None,
            audit: None,
            log_device: None,
            node: Arc::default(),
            file_watch: None,
        }
    }

    pub fn with_log_device(self, log_device: Arc<Device>) -> Machine {
        Machine { log_device: Some(log_device), ..self }
    }

    pub fn with_node(self, node: Arc<Node>) -> Machine {
        Machine { node, ..self }
    }

    pub fn with_file_watch(self, file_watch: Option<Arc<FileWatch>>) -> Machine {
        Machine { file_watch, ..self }
    }

    pub fn with_tls(self, tls: Option<Arc<Acceptor>>, node_tls: Option<Arc<NodeTls>>) -> Machine {
        Machine { tls, node_tls, ..self }
    }

    pub fn with_access(
        self,
        keyring: Option<Arc<Keyring>>,
        audit: Option<Arc<AuditQueue>>,
    ) -> Machine {
        Machine { keyring, audit, ..self }
    }
}

/// The used memory of each core.
struct ProcessHeap([AtomicU64; CORES_MAX]);

static HEAP: LazyLock<Option<ProcessHeap>> = LazyLock::new(|| {
    allocator::is_global().then_some(ProcessHeap([const { AtomicU64::new(0) }; CORES_MAX]))
});

impl Heap for ProcessHeap {
    fn note_used(&self, core: u16, bytes: u64) {
        self.0[usize::from(core)].store(bytes, Ordering::Relaxed);
    }

    fn used_and_resident(&self) -> (u64, u64) {
        (self.0.iter().map(|it| it.load(Ordering::Relaxed)).sum(), process::anonymous_bytes())
    }

    fn should_move(&self) -> ShouldMove {
        allocator::should_move
    }

    fn trim(&self) -> bool {
        allocator::trim()
    }

    fn give_up_pages(&self) -> u64 {
        allocator::abandon_segment() as u64
    }
}

impl Host for Machine {
    fn monotonic_ns(&self) -> u64 {
        timer::monotonic_ns()
    }

    fn thread_cpu_ns(&self) -> u64 {
        timer::thread_cpu_ns()
    }

    fn memory_bytes(&self) -> (u64, u64) {
        (process::resident_bytes(), process::system_bytes())
    }

    fn memory_pressure(&self, core: u16, data_bytes: u64, maxmemory_bytes: u64) -> MemoryPressure {
        super::memory_guard::judge(core, data_bytes, maxmemory_bytes)
    }

    fn cpu_seconds(&self) -> (f64, f64) {
        process::cpu_seconds()
    }

    fn allocator_report(&self) -> String {
        process::allocator_report()
    }

    fn purge_memory(&self) {
        process::give_back_if_due();
    }

    fn heap(&self) -> Option<&'static dyn Heap> {
        HEAP.as_ref().map(|heap| heap as &dyn Heap)
    }

    fn sleep_ns(&self, ns: u64) {
        std::thread::sleep(Duration::from_nanos(ns));
    }

    fn spin_ns(&self, ns: u64) {
        let until_ns = self.monotonic_ns() + ns;
        while self.monotonic_ns() < until_ns {
            std::hint::spin_loop();
        }
    }

    fn acquaintances(&self) -> Arc<dyn KnownPeers> {
        self.known_peers.clone()
    }

    fn available_bytes(&self, directory: &Path) -> io::Result<u64> {
        Ok(disk::volume_of(directory)?.available_bytes)
    }

    fn file_stamp(&self, path: &Path) -> io::Result<Option<FileStamp>> {
        match fs::metadata(path) {
            Ok(metadata) => Ok(Some(FileStamp {
                inode: metadata.ino(),
                size_bytes: metadata.len(),
                modified_ns: i128::from(metadata.mtime()) * 1_000_000_000
                    + i128::from(metadata.mtime_nsec()),
            })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn reread_log(&self, core: u16) {
        let Some(watch) = &self.file_watch else { return };
        let (core, began) = (usize::from(core), Instant::now());
        let has_time = |_: &NeededFile| began.elapsed().as_nanos() < REREAD_AT_STOP_NS_MAX.into();
        for file in watch.needed_of(core).into_iter().rev().take_while(has_time) {
            if let NeededFile::Segment(segment) = &file
                && let Ok(mut reader) = disk::FileReader::open(&segment.path)
                && let Some(fault) = segment.find_fault(&mut reader)
            {
                watch.cores[core].files().damaged.push((file, fault));
            }
        }
    }

    fn note_reach(&self, core: u16, record: Lsn) {
        if let Some(watch) = &self.file_watch {
            watch.cores[usize::from(core)].set_reach(record);
        }
    }

    fn file_watch(&self) -> Option<Arc<FileWatch>> {
        self.file_watch.clone()
    }

    fn can_move_clients(&self) -> bool {
        true
    }

    fn node(&self) -> Arc<Node> {
        Arc::clone(&self.node)
    }

    fn log_device(&self) -> Option<Arc<Device>> {
        self.log_device.clone()
    }

    fn stop_to_rejoin(&self) {
        if !self.exit_state.must_rejoin.swap(true, Ordering::Relaxed) {
            crate::signals::ask_for_end();
        }
    }

    fn note_stop_asked(&self) {
        self.exit_state.is_stop_asked.store(true, Ordering::Relaxed);
    }

    fn note_setting(&self, name: &str, value: &[u8]) {
        self.exit_state.restart.note_setting(name, value);
    }

    fn change_logging(&self, settings: base::machine::logging::Logging, sets_level: bool) {
        logging::change(settings, sets_level);
    }

    fn note_role(&self, is_replica: bool) {
        logging::note_role(is_replica);
    }

    fn probe_start(&self, number: u64) -> Option<Result<(), String>> {
        self.exit_state.restart.probe(number)
    }

    fn restart_obstacle(&self) -> Option<RestartObstacle> {
        let has_damage = self.file_watch.as_ref().is_some_and(|watch| watch.has_damage());
        super::restart::watch::obstacle().or(has_damage.then_some(RestartObstacle::DamagedFiles))
    }

    fn change_tls(&self, edit: &dyn Fn(&mut TlsSettings)) -> bool {
        if let Some(tls) = &self.tls {
            return tls.change(edit).is_ok();
        }
        let mut settings = TlsSettings::default();
        edit(&mut settings);
        if settings.covers_nodes() {
            tracing::warn!("cannot enable peer TLS at runtime; restart with tls-cert-file");
        }
        !settings.covers_nodes()
    }

    fn link_credential(&self) -> Result<Option<Credential>, String> {
        self.node_tls.as_deref().map(NodeTls::prepare).transpose().map_err(|why| why.0)
    }

    fn tls_figures(&self) -> Option<TlsStats> {
        self.tls.as_deref().map(Acceptor::figures)
    }

    fn keyring(&self) -> Option<&Keyring> {
        self.keyring.as_deref()
    }

    fn audit_queue(&self) -> Option<&AuditQueue> {
        self.audit.as_deref()
    }

    fn fill_secret(&self, bytes: &mut [u8]) -> io::Result<()> {
        File::open("/dev/urandom")?.read_exact(bytes)
    }

    fn read_text(&self, path: &Path) -> io::Result<String> {
        base::text::read_text(path)
    }

    fn replace_text(&self, path: &Path, text: &str) -> io::Result<()> {
        replace_text(path, text)
    }
}

/// Replaces a file durably and atomically.
pub fn replace_text(path: &Path, text: &str) -> io::Result<()> {
    // Preserve a symlink by replacing its target.
    let path = &fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    replace_file(path, 0o600, |file| {
        file.write_all(text.as_bytes())?;
        let Ok(existing) = fs::metadata(path) else { return Ok(()) };
        // Only the owner and the group keep their permissions, since the text may hold a password.
        file.set_permissions(Permissions::from_mode(existing.permissions().mode() & 0o770))
    })
}

#[cfg(test)]
mod tests {
    use base::machine::known_peers::InMemoryPeers;
    use replication::link::hello::DirectoryId;

    use super::*;

    #[test]
    fn file_replacement_is_atomic() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.toml");
        let machine =
            Machine::new(Arc::new(InMemoryPeers::new(DirectoryId([1; 16]))), Arc::default());
        let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        machine.replace_text(&path, "one").unwrap();
        assert_eq!(mode(), 0o600);
        for (before, after) in [(0o644, 0o640), (0o660, 0o660), (0o600, 0o600)] {
            fs::set_permissions(&path, Permissions::from_mode(before)).unwrap();
            machine.replace_text(&path, "two").unwrap();
            assert_eq!(mode(), after);
        }
        assert_eq!(machine.read_text(&path).unwrap(), "two");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        let missing = folder.path().join("none").join("a.toml");
        assert!(machine.replace_text(&missing, "one").is_err());
    }
}
