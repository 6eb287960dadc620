//! Test doubles of a host and of a machine, for simulators, tests and benchmarks.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use replication::ids::Lsn;
use replication::link::channel::{Channel, Credential};
use replication::log::device::Device;

use super::audit::AuditQueue;
use super::file_watch::{FileStamp, FileWatch};
use super::host::{Heap, Host, MemoryPressure, RestartObstacle};
use super::io::{ConnId, Input, Machine, Now, Output};
use super::keyring::Keyring;
use super::known_peers::KnownPeers;
use super::node::Node;
use super::tls::{TlsSettings, TlsStats};
use crate::placement::ActiveCores;

/// A host without files or a process. Each field answers the [`Host`] method of its name.
pub struct FakeHost {
    pub monotonic_ns: Box<dyn Fn() -> u64 + Send>,
    pub thread_cpu_ns: fn() -> u64,
    pub acquaintances: Arc<dyn KnownPeers>,
    pub available_bytes: Arc<AtomicU64>,
    pub note_reach: Box<dyn Fn(u16, Lsn) + Send>,
    pub log_device: Option<Arc<Device>>,
    pub node: Arc<Node>,
    pub can_move_clients: bool,
    pub keyring: fn() -> Option<&'static Keyring>,
    pub link_credential: Option<Credential>,
    pub file_watch: Option<Arc<FileWatch>>,
}

impl Host for FakeHost {
    fn monotonic_ns(&self) -> u64 {
        (self.monotonic_ns)()
    }

    fn thread_cpu_ns(&self) -> u64 {
        (self.thread_cpu_ns)()
    }

    fn acquaintances(&self) -> Arc<dyn KnownPeers> {
        Arc::clone(&self.acquaintances)
    }

    fn available_bytes(&self, _directory: &Path) -> io::Result<u64> {
        Ok(self.available_bytes.load(Ordering::Relaxed))
    }

    fn note_reach(&self, core: u16, record: Lsn) {
        (self.note_reach)(core, record);
    }

    fn log_device(&self) -> Option<Arc<Device>> {
        self.log_device.clone()
    }

    fn node(&self) -> Arc<Node> {
        Arc::clone(&self.node)
    }

    fn can_move_clients(&self) -> bool {
        self.can_move_clients
    }

    fn keyring(&self) -> Option<&Keyring> {
        (self.keyring)()
    }

    fn link_credential(&self) -> Result<Option<Credential>, String> {
        Ok(self.link_credential)
    }

    fn sleep_ns(&self, _ns: u64) {}

    fn spin_ns(&self, _ns: u64) {}

    fn memory_bytes(&self) -> (u64, u64) {
        (0, 0)
    }

    fn memory_pressure(
        &self,
        _core: u16,
        _data_bytes: u64,
        _maxmemory_bytes: u64,
    ) -> MemoryPressure {
        MemoryPressure::NONE
    }

    fn cpu_seconds(&self) -> (f64, f64) {
        (0.0, 0.0)
    }

    fn allocator_report(&self) -> String {
        String::new()
    }

    fn purge_memory(&self) {}

    fn heap(&self) -> Option<&'static dyn Heap> {
        None
    }

    /// Every file is unchanged. The size of a segment is unknown, since a watch would compare it.
    fn file_stamp(&self, path: &Path) -> io::Result<Option<FileStamp>> {
        match self.file_watch.is_some() && path.extension().is_some_and(|it| it == "log") {
            true => Err(io::ErrorKind::Unsupported.into()),
            false => Ok(Some(FileStamp::default())),
        }
    }

    fn file_watch(&self) -> Option<Arc<FileWatch>> {
        self.file_watch.clone()
    }

    fn reread_log(&self, _core: u16) {}

    fn note_stop_asked(&self) {}

    fn stop_to_rejoin(&self) {}

    fn note_setting(&self, _name: &str, _value: &[u8]) {}

    fn change_logging(&self, _: super::logging::Logging, _sets_level: bool) {}

    fn note_role(&self, _is_replica: bool) {}

    fn probe_start(&self, _number: u64) -> Option<Result<(), String>> {
        Some(Ok(()))
    }

    fn restart_obstacle(&self) -> Option<RestartObstacle> {
        None
    }

    fn change_tls(&self, _edit: &dyn Fn(&mut TlsSettings)) -> bool {
        true
    }

    fn tls_figures(&self) -> Option<TlsStats> {
        None
    }

    fn audit_queue(&self) -> Option<&AuditQueue> {
        None
    }

    fn fill_secret(&self, _bytes: &mut [u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn read_text(&self, _path: &Path) -> io::Result<String> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn replace_text(&self, _path: &Path, _text: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// A [`Machine`] that only takes turns, and ignores the other notices. A wrapper that must pass
/// them on implements [`Machine`] itself.
pub trait SimpleMachine {
    type Message: Send + 'static;
    type LogDone;
    type LogOperation;

    fn begin_turn(&mut self, now: Now, mesh_waiting: &[u32]);

    fn on_input(&mut self, input: Input<'_, Self::Message, Self::LogDone>);

    fn end_turn(
        &mut self,
        outputs: &mut Vec<Output<Self::Message, Self::LogOperation>>,
    ) -> Option<u64>;

    fn is_light(&self, _message: &Self::Message) -> bool {
        false
    }

    fn on_thread_changed(&mut self, _core: u16) {}
}

impl<M: SimpleMachine> Machine for M {
    type Message = M::Message;
    type LogDone = M::LogDone;
    type LogOperation = M::LogOperation;

    fn begin_turn(&mut self, now: Now, mesh_waiting: &[u32]) {
        SimpleMachine::begin_turn(self, now, mesh_waiting);
    }

    fn on_input(&mut self, input: Input<'_, M::Message, M::LogDone>) {
        SimpleMachine::on_input(self, input);
    }

    fn end_turn(&mut self, outputs: &mut Vec<Output<M::Message, M::LogOperation>>) -> Option<u64> {
        SimpleMachine::end_turn(self, outputs)
    }

    fn cores_for_clients(&self) -> Option<ActiveCores> {
        None
    }

    fn is_light(&self, message: &M::Message) -> bool {
        SimpleMachine::is_light(self, message)
    }

    fn on_thread_changed(&mut self, core: u16) {
        SimpleMachine::on_thread_changed(self, core);
    }

    fn on_end_ahead(&mut self, _conn: ConnId) {}

    fn has_blocked_clients(&self) -> bool {
        false
    }

    fn on_certified(&mut self, _conn: ConnId, _names: &[Vec<u8>]) {}

    fn on_client_moved(&mut self, _conn: ConnId, _client_id: u64) {}

    fn on_secured(&mut self, _conn: ConnId, _channel: Channel) {}

    fn awaits_long_word(&mut self, _conn: ConnId) -> bool {
        false
    }

    fn lend_buffer(&mut self, _conn: ConnId) -> Option<(Vec<u8>, usize)> {
        None
    }

    fn awaited_poll_ns(&self) -> u64 {
        0
    }

    fn next_request_due_ns(&self) -> Option<u64> {
        None
    }
}
