//! Server startup, from flags to running cores: settings, data directory, recovery, threads.
//!
//! - [`reception`], `early_replies`, `startup_auth`: answer clients until the server is ready.
//! - [`joining`] (`--join`), [`founding`] (`--nodes`): find or form a cluster. [`join_requests`] is
//!   their protocol, over outgoing (`call`) and incoming ([`peer_sessions`]) connections.
//! - [`space`]: checks disk space. [`starts`]: assigns shards and logs to the cores.
//! - `tls`: certificates, and the TLS layers around each core. `banner`: the startup banner.
//! - `encryption`: core dumps, swap, and key rotation.
//! - `lost_data`: keeps empty nodes from replacing the database of their archive.
//! - `wiped`: detects a cluster member whose directory was emptied.
//! - `unattended`: records an automatic founding, and sets a removed directory aside.
//! - `split`: increases the number of shards. `tiering`: value files.
//! - `access`: token issuers and the audit log. `watcher`: tells the peers of long turns.

mod access;
mod banner;
mod call;
mod early_replies;
mod encryption;
pub mod founding;
pub(crate) mod join_requests;
pub mod joining;
mod lost_data;
pub mod next_start;
pub(crate) mod own_address;
pub(crate) mod peer_sessions;
pub(crate) mod reception;
pub mod space;
mod split;
mod standby;
pub mod starts;
mod startup_auth;
mod tiering;
mod tls;
mod unattended;
mod watcher;
mod wiped;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use access::AccessStart;
use banner::Banner;
use engine::hash::Hasher64;
use engine::keyspace::Shard;
use reception::{Reception, ReceptionThread};
use replication::log::Tail;
use replication::log::device::Device;
use replication::log::limits::BLOCK_BYTES;
use replication::log::segment::file_name;
use runtime::unix_socket::SocketFile;
pub use split::probe;
use tls::TlsStart;

use crate::endpoint::Endpoint;
use crate::glue::DrivenCore;
use base::config::cluster::Cluster;
use base::config::{Config, Durability};
use base::directory::catalogue::Files;
pub use base::directory::error::StartError;
pub use base::directory::identity;
use base::directory::identity::{Identity, random_seeds};
use base::directory::origin;
use base::limits::{SEGMENT_BYTES_LEAST, SEGMENT_BYTES_MOST};
use base::machine::file_watch::FileWatch;
use base::machine::host::Host;
use base::machine::node::Node;
use runtime::config::LogSync;
use runtime::disk::{DataLock, is_copied, is_volatile, list_segments, remove_file};
use runtime::host::ExitState;
use runtime::signals::Signals;
use runtime::socket::Listening;
use runtime::threads::provide_descriptors;
use runtime::topology::Topology;
use runtime::{Io, LogConfig};
use server_core::core::{Core, CoreStart};
use storage::archive::copies;
use storage::known_peers::PersistedPeers;
use storage::marker::Marker;
use storage::new_directory::parent_of;
use storage::newest::Newest;
use storage::recovery::Recovered;
pub(crate) use storage::recovery::may_be_torn;
use storage::replay::Replayed;
use storage::scrubber::Scrubber;
use storage::segments::{core_directories, create_first_segment};
use storage::split::disk::RealDisk;
use storage::{checkpoint_files, journal, keys, recovery, replay, values};

/// Runs the server until it is told to stop. For a split of its cluster's shards the process starts
/// again instead. `before_serving` is called with the data directory locked and before any core
/// runs, and `on_ready` once every core takes clients.
pub fn run(
    mut config: Config,
    before_serving: impl FnOnce(),
    on_ready: impl FnOnce(),
) -> Result<(), StartError> {
    // Before any other thread exists.
    let signals = Signals::listen()?;
    encryption::protect_memory(&config)?;
    check_sentinel_port(&config)?;
    let mut tls = TlsStart::load(&config)?;
    check_archive(&config)?;
    config.check_tiering(0, 0)?;
    standby::prepare(&mut config)?;
    let mut access = AccessStart::load(&config)?;
    let io = choose_io_backend(&mut config)?;
    let endpoint = Endpoint::open(&config)?;
    runtime::signals::outlive_file_size_limit()?;
    let seeds = random_seeds()?;
    warn_of_memory_limit(&config);
    // A tenth is left for the kernel and for buffers.
    config.overrides.maxmemory_cap_bytes = Some(runtime::process::system_bytes() / 10 * 9);
    config.can_spare = Some(runtime::process::can_spare);
    // Held until the process ends.
    let (mut lock, mut responder) = (None, None);
    let mut prepared = if config.durability == Durability::None {
        warn_of_unread_data(&config);
        let shards = *config.shards.insert(config.shards.unwrap_or(config.cores));
        InitialState::empty(shards, Hasher64::new(seeds))
    } else {
        let opened = open_directory(&mut config, seeds, &tls)?;
        lock = Some(opened.lock);
        responder = Some(opened.responder);
        opened.prepared
    };
    encryption::start_key_rotation(&config)?;
    access.open_audit_log(&config)?;
    warn_of_torn_tails(&prepared.recovered.tails);
    lock.iter_mut().try_for_each(|it| adopt_copy(it, &config.dir, &prepared.recovered.tails))?;
    let descriptors = provide_descriptors(config.cores, config.is_member())? as usize;
    let descriptors = descriptors.saturating_sub(endpoint.as_ref().map_or(0, |it| it.descriptors));
    let descriptors = tls.reserve(descriptors, &config);
    let node = Arc::new(Node {
        // Uses separate random seeds, because clients can see the run id.
        run_id: random_seeds()?.map(|part| format!("{:010x}", part >> 24)).concat(),
        keys_loaded: prepared.recovered.shards.held().map(count_keys).sum(),
        client_counts: tiering::share_descriptors(&mut config, descriptors),
        proxy_networks: config.proxy_networks.clone().into(),
        ..Node::default()
    });
    let banner = Banner::new(io, &prepared.recovered);
    let listening = responder.map(ReceptionThread::end).transpose()?.unwrap_or_default();
    let _socket_file = open_unix_socket(&config, &listening)?;
    let runtime_config = runtime::Config { listening, ..runtime_config(&config, signals.clone()) };
    let exit_state = Arc::new(ExitState::default());
    let node_tls = tls.nodes.clone();
    let files = prepared.watch_files(&config)?;
    let starts = prepared.into_starts(&config, seeds, &exit_state, (&access, &tls), &node, &files);
    // A failed start must not leave a journal, which earlier releases refuse.
    let remove_journal = || {
        let cores = lock.as_ref().and_then(|_| core_directories(&config.dir).ok());
        cores.inspect(|cores| drop(journal::replay(&config.dir, cores)));
    };
    let users = startup_auth::check_users(&config, &starts[0].system, starts[0].node);
    let users = users.inspect_err(|_| remove_journal())?;
    let starts = Mutex::new(starts.into_iter().map(Some).collect::<Vec<_>>());
    let make = move |core: runtime::CoreId| {
        let mut starts = starts.lock().map_err(|_| "another core's start failed")?;
        let start = starts[usize::from(core.0)].take().ok_or("a core starts once")?;
        Ok(DrivenCore(Core::new(start)))
    };
    access.warn_of_users(&users);
    before_serving();
    tls.run(runtime_config, Arc::clone(&node), make, |running| {
        endpoint.iter().for_each(|endpoint| endpoint.attach(running.messenger()));
        watcher::start(&config, running.turn_marks(), node, node_tls);
        banner.announce(running, &config, &users);
        on_ready();
    })
    .inspect_err(|_| remove_journal())?;
    let Some(lock) = lock else { return Ok(()) };
    drop(files.scrubber);
    let has_damage = files.watch.is_some_and(|watch| watch.has_damage());
    close_directory(&config, lock, &exit_state, has_damage)?;
    split::restart_if_due(&config, &exit_state, &signals)
}

fn open_unix_socket(config: &Config, listening: &Listening) -> Result<Option<SocketFile>, String> {
    let Some((path, mode)) = config.unix_socket() else { return Ok(None) };
    SocketFile::listen(&path, mode, listening).map(Some).map_err(|it| unix_socket_error(&path, it))
}

fn unix_socket_error(path: &std::path::Path, error: std::io::Error) -> String {
    format!("cannot listen on the unixsocket {}: {error}", path.display())
}

/// Leaves the data directory complete after an orderly stop, and unlocks it.
fn close_directory(
    config: &Config,
    _lock: DataLock,
    exit: &ExitState,
    has_damage: bool,
) -> Result<(), StartError> {
    keys::put_back(&config.dir);
    check_logs_after_shutdown(&config.dir, has_damage)?;
    journal::close(&config.dir, &core_directories(&config.dir)?)?;
    if exit.must_rejoin.load(Ordering::Relaxed) {
        return Err(unattended::retire_directory(&config.dir).into());
    }
    Ok(())
}

/// The locked and recovered data directory, and the thread that answers clients during startup.
struct OpenedDirectory {
    lock: DataLock,
    responder: ReceptionThread,
    prepared: InitialState,
}

/// Locks the data directory, starts answering clients, and loads the data.
fn open_directory(
    config: &mut Config,
    seeds: [u64; 4],
    tls: &TlsStart,
) -> Result<OpenedDirectory, StartError> {
    lost_data::check_volume(config)?;
    let lock = DataLock::acquire(&config.dir)?;
    values::owner::check(&config.dir)?;
    values::owner::claim(&config.dir)?;
    recovery::sync_directories(&config.dir)?;
    storage::split::resume(&mut RealDisk::default(), &config.dir)?;
    config.archive.policy.parent = parent_of(&config.dir)?;
    // The directory's previous owner has exited by now.
    let locked_at = Instant::now();
    if let Some((path, _)) = config.unix_socket() {
        SocketFile::check_path(&path).map_err(|error| unix_socket_error(&path, error))?;
    }
    let mut reception = Reception::open(config, tls.acceptor.clone())?;
    // With `--port 0`, the kernel has now chosen the port.
    if config.has_plain_port() {
        config.port = reception.address()?.port();
    }
    if let Some(join) = &config.join {
        joining::await_cluster(config, join, &mut reception, tls.nodes.as_ref())?;
    }
    wiped::check(config, &mut reception, tls.nodes.as_ref())?;
    founding::settle_cluster(config, &mut reception, tls.nodes.as_ref())?;
    lost_data::check_standalone(config)?;
    if lost_data::is_restore_awaited(&config.dir) {
        config.awaits_restore = true;
    }
    let address = reception.address().ok().map(tracing::field::display);
    tracing::info!(address, "listening; loading data");
    let responder = reception.hear_meanwhile();
    let load_began = Instant::now();
    let has_run_before = config.dir.join(identity::FILE).exists();
    journal::replay(&config.dir, &core_directories(&config.dir)?)?;
    let mut prepared = InitialState::from_directory(config, &responder)?;
    config.load_ns = load_began.elapsed().as_nanos() as u64;
    standby::check_data(config, &prepared.recovered.shards)?;
    let in_use = prepared.recovered.shards.held().map(databases_in_use);
    config.database_count = in_use.fold(config.database_count, usize::max);
    if lock.is_copy() && !config.is_member() {
        copies::mark(&config.dir)?;
    }
    config.archive.policy.copy_id = copies::id_of(&config.dir)?;
    if let Some(identity) = prepared.identity.as_ref().filter(|_| has_run_before) {
        standby::look_for_seal(config, &prepared.recovered.shards, identity.log(0))?;
    }
    if let Some(nodes) = tls.nodes.as_ref().filter(|_| config.has_port_for_nodes()) {
        nodes.prepare()?;
    }
    await_old_election_timeout(config, prepared.identity.as_mut(), locked_at)?;
    if let Some(identity) = &mut prepared.identity {
        if unattended::has_missed_rotation(config, identity, tls.nodes.as_deref()) {
            return Err(unattended::retire_directory(&config.dir).into());
        }
        let begun = identity.begin_start(&config.dir, seeds[1] as u32);
        begun.map_err(|e| format!("cannot write node.toml of {}: {e}", config.dir.display()))?;
    }
    config.access.take_rescue(&config.dir, &config.encryption.keyring)?;
    Ok(OpenedDirectory { lock, responder, prepared })
}

/// A directory that was copied here belongs to this server from now on.
fn adopt_copy(lock: &mut DataLock, directory: &Path, tails: &[Tail]) -> Result<(), StartError> {
    if !lock.is_copy() {
        return Ok(());
    }
    warn_of_torn_copy(tails);
    lock.adopt().map_err(|e| format!("cannot write LOCK of {}: {e}", directory.display()))?;
    Ok(())
}

fn warn_of_torn_copy(tails: &[Tail]) {
    if may_be_torn(tails) {
        tracing::warn!(
            "the data directory is a copy of a server that had not been stopped: unless the copy \
             was atomic, shards may be inconsistent and writes missing"
        );
    }
}

fn count_keys(shard: &Shard) -> usize {
    shard.key_count() as usize
}

/// The databases that the keys need. A directory from `import --dir` has no record of that.
fn databases_in_use(shard: &Shard) -> usize {
    let used = shard.databases().filter(|(_, database)| !database.is_empty());
    used.last().map_or(0, |(db, _)| usize::from(db) + 1)
}

fn check_archive(config: &Config) -> Result<(), StartError> {
    if config.archive.is_on() && config.durability == Durability::None {
        return Err("--archive reads the log, and durability none has no log".into());
    }
    if !config.archive.is_on() && config.archive.rehearse_every_ms.is_some() {
        return Err("--archive-rehearse-every needs --archive".into());
    }
    Ok(storage::archive::check(&config.archive)?)
}

fn check_sentinel_port(config: &Config) -> Result<(), StartError> {
    let is_taken = config.discovery.is_sentinel_port(config.port)
        || config.has_port_for_nodes() && config.discovery.is_sentinel_port(config.peer_port);
    if is_taken {
        return Err("--sentinel-port must differ from --port and --peer-port".into());
    }
    // Such a server learns its port only once its cores listen.
    let is_unknown = config.client_port() == 0 && config.durability == Durability::None;
    if is_unknown && config.discovery.sentinel_port != 0 {
        return Err("--sentinel-port with --durability none needs a --port other than 0".into());
    }
    Ok(())
}

/// Chooses the I/O backend, before any file is created.
fn choose_io_backend(config: &mut Config) -> Result<Io, StartError> {
    // Each core's ring needs a file descriptor.
    provide_descriptors(config.cores, false)?;
    let io = runtime::choice::settle_io(config.io, config.cores)?;
    config.io = Some(io);
    Ok(io)
}

/// Checks after shutdown that the logs are still where the next startup expects them.
fn check_logs_after_shutdown(directory: &Path, has_damage: bool) -> Result<(), StartError> {
    if has_damage {
        return Err(format!(
            "stopped, but files in {} were removed or damaged, and could not be rewritten",
            directory.display()
        )
        .into());
    }
    let newest = Newest::load(directory);
    let cores = core_directories(directory);
    let cores = cores.unwrap_or_default();
    // The directory may have been removed and recreated.
    let (Ok(newest), false) = (newest, cores.is_empty()) else {
        return Err(format!(
            "stopped, but the data directory {} was removed or moved away meanwhile",
            directory.display()
        )
        .into());
    };
    let segments = cores.iter().map(|core| list_segments(core)).collect::<Result<Vec<_>, _>>()?;
    let last = |core: u16| {
        let files = segments.get(usize::from(core));
        files.and_then(|files| files.last()).map_or(0, |file| file.number)
    };
    match newest.missing(last) {
        Some(missing) => Err(format!("stopped, but the log is incomplete: {missing}").into()),
        None => Ok(()),
    }
}

/// Warns if `maxmemory` does not protect the process from its container's OOM killer.
fn warn_of_memory_limit(config: &Config) {
    let Some(limit_bytes) = runtime::process::limit_bytes() else { return };
    let mb = |bytes: u64| bytes / 1_000_000;
    if config.maxmemory_bytes > limit_bytes / 4 * 3 {
        tracing::warn!(
            "this process is killed if it takes more than {} MB, the limit of its container: set \
             --maxmemory to three quarters of that at most",
            mb(limit_bytes)
        );
    }
}

/// Warns of logs that end in an incomplete record.
fn warn_of_torn_tails(tails: &[Tail]) {
    for (core, tail) in tails.iter().enumerate() {
        if let Some(offset) = tail.torn_at {
            let (file, record) = (file_name(tail.segment), tail.last_lsn.0 + 1);
            tracing::warn!(
                core,
                file,
                offset,
                record,
                "truncated an incomplete last log record: an unacknowledged write torn by a \
                 crash, or later corruption"
            );
        }
    }
}

/// Warns that `durability none` ignores existing data, like Redis's `appendonly no`.
fn warn_of_unread_data(config: &Config) {
    if config.dir.join(identity::FILE).exists() {
        let directory = config.dir.display();
        tracing::warn!(
            %directory,
            "`durability none` ignores the existing data in the data directory: starting empty, \
             and leaving the files unchanged"
        );
    }
}

/// The state with which the cores begin.
struct InitialState {
    recovered: Recovered,
    identity: Option<Identity>,
    marker: Option<Marker>,
}

/// What keeps the files of the data directory while the cores run.
struct WatchedFiles {
    known_peers: Arc<PersistedPeers>,
    watch: Option<Arc<FileWatch>>,
    scrubber: Option<Scrubber>,
}

impl InitialState {
    fn empty(shard_count: usize, hasher: Hasher64) -> InitialState {
        let shards = replay::empty_shards(shard_count, hasher);
        let files = vec![Files::default(); shard_count];
        let replayed = Replayed::default();
        let recovered = Recovered { shards, tails: Vec::new(), replayed, files };
        InitialState { recovered, identity: None, marker: None }
    }

    fn from_directory(
        config: &mut Config,
        reception: &ReceptionThread,
    ) -> Result<InitialState, StartError> {
        let wanted = config.shards.unwrap_or(config.cores);
        let configured = config.cluster.as_ref();
        let begin_keys = || keys::begin_node(&config.dir, &config.encryption);
        let mut identity =
            Identity::load_or_create_with(&config.dir, wanted, configured, begin_keys)?;
        identity.check_origin(&config.dir)?;
        let marker = Marker::of(config);
        marker.iter().filter(|it| it.is_needed(&identity)).for_each(Marker::write_outside);
        marker.iter().filter(|_| !identity.is_member()).for_each(Marker::write_standalone);
        if let Some(configured) = config.cluster.as_ref().filter(|_| identity.is_member()) {
            identity.note_addresses(&config.dir, configured)?;
        }
        origin::keep_secret(&config.dir)?;
        let shard_count = split::choose_shard_count(config, &identity)?;
        config.shards = Some(shard_count);
        warn_of_idle_cores(config, shard_count);
        config.take_part(identity.cluster(config.cluster.as_ref()))?;
        if config.has_port_for_nodes() {
            reception.show_to_peers(config);
        }
        encryption::unlock_directory(config, &mut identity)?;
        identity.warn_of_flags(config);
        // Only these nodes need the address; others skip the DNS lookup.
        if identity.is_member() && (identity.epoch > 0 || identity.addresses.len() == 1) {
            config.lone_address = own_address::of_node(config);
        }
        if identity.origin.detached {
            tracing::info!("the data directory was detached from its cluster; running standalone");
        } else if identity.epoch > 0 {
            let node = identity.node;
            let epoch = identity.epoch;
            let lost = &identity.lost;
            tracing::warn!(
                node,
                epoch,
                ?lost,
                "quorum was forced earlier; these nodes were excluded"
            );
        }
        space::fit_to_volume(config)?;
        // All nodes hash keys alike, so that a SCAN cursor survives a failover. This includes a
        // standalone server, which may grow into a cluster.
        let seeds = Cluster::hash_seeds(identity.cluster);
        let mut recovered = tiering::recover(config, &identity, Hasher64::new(seeds))?;
        journal::remove(&config.dir)?;
        if shard_count != identity.shards {
            // The split deletes the old logs, so report their damage now.
            warn_of_torn_tails(&recovered.tails);
            if is_copied(&config.dir) {
                warn_of_torn_copy(&recovered.tails);
            }
            (identity, recovered) = split::run(config, &identity, recovered, shard_count)?;
            config.archive.policy.parent = parent_of(&config.dir)?;
        }
        let retired = starts::retire_logs(config, &identity, &mut recovered);
        make_first_segments(config, &identity, &mut recovered.tails)?;
        let covered: Vec<_> = recovered.files.iter().map(Files::newest).collect();
        let covered = (!identity.is_member()).then_some(&covered[..]);
        Newest::of(&recovered.tails, covered).keep(&config.dir)?;
        for core in retired {
            // Oldest first, so that a crash leaves no gap between segments.
            for segment in list_segments(&config.dir.join(format!("core-{core}")))? {
                remove_file(&segment.path)?;
            }
        }
        Ok(InitialState { recovered, identity: Some(identity), marker })
    }

    fn watch_files(&mut self, config: &Config) -> Result<WatchedFiles, StartError> {
        let mut peers =
            PersistedPeers::new(config.dir.clone(), self.identity.clone().unwrap_or_default());
        peers.marker = self.marker.take();
        peers.memory_bytes = runtime::process::resident_bytes;
        let known_peers = Arc::new(peers);
        let Some(identity) = &self.identity else {
            return Ok(WatchedFiles { known_peers, watch: None, scrubber: None });
        };
        let retired = starts::retired_logs(config, identity, &self.recovered)?;
        let incarnation = storage::newest::next_incarnation(&self.recovered.tails);
        let markers = runtime::newest::marker_directory(&config.dir, incarnation.0);
        let watch = FileWatch::new(config.cores, retired, markers, is_volatile(&config.dir));
        let watch = Arc::new(watch);
        let scrubber = Scrubber::start(config, identity.cluster, &watch, Arc::clone(&known_peers))
            .map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(WatchedFiles { known_peers, watch: Some(watch), scrubber: Some(scrubber) })
    }

    fn into_starts(
        self,
        config: &Config,
        seeds: [u64; 4],
        exit_state: &Arc<ExitState>,
        (access, tls): (&AccessStart, &TlsStart),
        node: &Arc<Node>,
        files: &WatchedFiles,
    ) -> Vec<CoreStart> {
        let log = self.identity.map(|identity| identity.log(0));
        let shared_log = log.filter(|_| config.cores > 1);
        let journal = shared_log.and_then(|log| journal::create(&config.dir, log, seeds[2]));
        let device = Arc::new(Device::new(config.cores, journal));
        let host = || -> Box<dyn Host> {
            let machine =
                runtime::host::Machine::new(files.known_peers.clone(), Arc::clone(exit_state));
            let machine = machine.with_file_watch(files.watch.clone());
            let machine = machine.with_log_device(Arc::clone(&device));
            let machine = machine.with_node(Arc::clone(node));
            Box::new(
                access.attach_to_host(machine).with_tls(tls.acceptor.clone(), tls.nodes.clone()),
            )
        };
        starts::deal_out(config, self.recovered, log, seeds[0], host)
    }
}

/// The previous process may have promised a leader not to vote for one election timeout. If the
/// timeout was lowered since, waits until that promise has expired. If the process exits meanwhile,
/// the next startup waits again.
fn await_old_election_timeout(
    config: &Config,
    identity: Option<&mut Identity>,
    since: Instant,
) -> Result<(), StartError> {
    let Some(identity) = identity.filter(|identity| identity.is_grouped()) else { return Ok(()) };
    let (before_ms, now_ms) = (identity.promised_with_ms(), config.election_timeout_ms);
    let required_wait = Duration::from_millis(identity::owed_ms(before_ms, now_ms));
    let remaining = required_wait.saturating_sub(since.elapsed());
    if !remaining.is_zero() {
        tracing::info!(
            before_ms,
            now_ms,
            "election timeout was lowered; waiting once for the previous timeout"
        );
        std::thread::sleep(remaining);
    }
    let saved = identity.note_election_timeout(&config.dir, now_ms);
    saved.map_err(|e| format!("cannot write node.toml of {}: {e}", config.dir.display()).into())
}

fn warn_of_idle_cores(config: &Config, shards: usize) {
    let cores = config.cores;

    if cores > shards && config.archive.standby.location.is_empty() {
        tracing::warn!(
            "{} of {cores} cores own no shard, and only serve connections. To use all of them, \
             run quoring-ctl split --shards {}",
            cores - shards,
            cores.next_multiple_of(shards)
        );
    }
}

/// Creates each core's first log segment, so that the first write need not wait for it.
fn make_first_segments(
    config: &Config,
    identity: &Identity,
    tails: &mut Vec<Tail>,
) -> Result<(), StartError> {
    tails.resize(tails.len().max(config.cores), Tail::default());
    // Segments are written in full, so with many cores the first ones are smaller than the rest.
    let share = (SEGMENT_BYTES_MOST / config.cores as u64).max(SEGMENT_BYTES_LEAST);
    let segment_bytes =
        config.log_segment_bytes.min(share / BLOCK_BYTES as u64 * BLOCK_BYTES as u64);
    for (core, tail) in tails.iter_mut().enumerate().take(config.cores) {
        if tail.segment > 0 {
            continue;
        }
        let log = identity.log(core as u16);
        let header_bytes = create_first_segment(&config.dir, log, segment_bytes)?;
        tail.segment = 1;
        tail.newest = 1;
        tail.offset = header_bytes as u64;
        tail.segment_bytes = segment_bytes;
    }
    Ok(())
}

fn runtime_config(config: &Config, signals: Signals) -> runtime::Config {
    let log = (config.durability != Durability::None).then(|| LogConfig {
        directory: config.dir.clone(),
        side_directory: config.dir.join(checkpoint_files::DIRECTORY),
        sync: LogSync::EachWrite,
        direct: true,
    });
    let listen_on = |port| config.bind.iter().map(move |ip| SocketAddr::new(*ip, port));
    let sentinel = listen_on(config.discovery.sentinel_port).filter(|address| address.port() != 0);
    runtime::Config {
        listen: config
            .client_ports()
            .chain(config.replica_ports())
            .flat_map(listen_on)
            .chain(sentinel)
            .collect(),
        core_listen: (config.all_ports_of_cores())
            .flat_map(|(core, port)| listen_on(port).map(move |at| (runtime::CoreId(core), at)))
            .collect(),
        peer_listen: match config.has_port_for_nodes() {
            true => listen_on(config.peer_port).collect(),
            false => Vec::new(),
        },
        cores: Some(config.cores),
        io: config.io.unwrap_or_default(),
        poll_us: config.poll_us,
        reports_load: config.follows_load(),
        may_poll: Topology::of_this_process().is_ok_and(|it| it.has_time_to_poll(config.cores)),
        keepalive_s: config.tcp_keepalive_s,
        clients_max: config.maxclients as u32,
        log,
        signals: Some(signals),
        sizes: runtime::config::Sizes::for_cores(config.cores),
        ..runtime::Config::default()
    }
}
