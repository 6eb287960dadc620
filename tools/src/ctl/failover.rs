//! Repeats a tool's work through a failover or restart, at any node of the same database.
//!
//! Invariant: work never continues at a server that may lack its acknowledged part.

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, anyhow, bail, ensure};

use super::client::{Link, Server, command, is_transient, refusal_of};
use super::loading;
use super::members::{Addresses, node_of};
use super::status::Info;

const OUTAGE_MAX: Duration = Duration::from_secs(180);
/// The time for all nodes to learn of a new leader.
const RETRY_WAIT: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Failover {
    /// The first is in use.
    servers: Vec<Server>,
    data_id: String,
    /// The run of a server whose restart can lose acknowledged writes.
    volatile_run: Option<String>,
    /// The first failure since the last progress, and the last one that was printed.
    outage: Option<(Instant, String)>,
}

impl Failover {
    /// Fails at once if `server` does not answer, since its address may be wrong.
    pub(super) fn open(server: &Server) -> Result<Failover> {
        let info = Info::parse(&command(server, &["INFO"])?);
        if let Some(work) = info.unfinished_work().filter(|_| loading::greeting().is_none()) {
            bail!(loading::advice(work));
        }
        let (node, mut servers) = (node_of(&info), vec![server.clone()]);
        // A user who may not list the nodes still has the given one, and redirects.
        let list = info.text("quoring_node").and_then(|_| command(server, &["NODES", "LIST"]));
        let members = Addresses::default().resolve(server, node, &list.unwrap_or_default());
        servers.extend(members.into_iter().filter(|it| it.0 != node).filter_map(|it| it.1));
        let is_durable = info.text("durability").ok() == Some("sync");
        let volatile_run = info.text("run_id").ok().filter(|_| !is_durable).map(String::from);
        Ok(Failover { servers, data_id: info.data_id()?.into(), volatile_run, outage: None })
    }

    /// For work that detects lost writes by itself.
    pub(crate) fn allowing_lossy_restarts(self) -> Failover {
        Failover { volatile_run: None, ..self }
    }

    /// Changes the credentials of later connections.
    pub(crate) fn log_in_as(&mut self, user: &str, password: &str) {
        for server in &mut self.servers {
            server.user = Some(user.into());
            server.password = Some(password.into());
        }
    }

    pub(super) fn server(&self) -> &Server {
        &self.servers[0]
    }

    /// Runs `work` until it succeeds or fails permanently. Its I/O errors count as the server's.
    pub(super) fn retry<T>(&mut self, mut work: impl FnMut(&Server) -> Result<T>) -> Result<T> {
        loop {
            match work(self.server()) {
                Ok(value) => {
                    self.on_progress();
                    return Ok(value);
                }
                Err(error) => self.recover(&error)?,
            }
        }
    }

    /// As [`Failover::retry`]. A closed `out` is not mistaken for a lost connection.
    pub(crate) fn retry_printing<T>(
        &mut self,
        out: &mut impl Write,
        mut work: impl FnMut(&Server, &mut Vec<u8>) -> Result<T>,
    ) -> Result<T> {
        let mut lines = Vec::new();
        let outcome = self.retry(|server| work(server, &mut lines));
        out.write_all(&lines).and_then(|()| out.flush())?;
        outcome
    }

    pub(crate) fn on_progress(&mut self) {
        self.outage = None;
    }

    /// Waits for a node at which to try again. Its own errors are never transient.
    pub(super) fn recover(&mut self, error: &Error) -> Result<()> {
        ensure!(is_transient(error), "{error:#}");
        let refusal = refusal_of(error).unwrap_or_default();
        let redirect = refusal.strip_prefix("MOVED ").and_then(|it| it.split_once(' '));
        let leader = redirect.and_then(|(_slot, address)| self.server().at(address));
        let is_routine = leader.is_some() && self.outage.is_none();
        let (began, shown) = self.outage.get_or_insert_with(|| (Instant::now(), String::new()));
        let (began, cause) = (*began, format!("{error:#}"));
        if !is_routine && std::mem::replace(shown, cause.clone()) != cause {
            eprintln!("{cause}; connecting again");
        }
        self.servers.rotate_left(1);
        if let Some(leader) = leader {
            self.servers.retain(|known| known.address() != leader.address());
            self.servers.insert(0, leader);
        }
        while began.elapsed() < OUTAGE_MAX {
            std::thread::sleep(RETRY_WAIT);
            if self.probe(refusal).map_err(|why| anyhow!("{error:#}: {why}"))? {
                return Ok(());
            }
            self.servers.rotate_left(1);
        }
        Err(anyhow!("no progress for {} s: {error:#}", OUTAGE_MAX.as_secs()))
    }

    /// Whether the first node answers, with the same data. Fails if waiting cannot help.
    fn probe(&self, refusal: &str) -> Result<bool> {
        let ask = || Link::open_within(self.server(), PROBE_TIMEOUT)?.ask(&["INFO"])?.text();
        let info = Info::parse(&ask().unwrap_or_default());
        let Ok(id) = info.data_id() else { return Ok(false) };
        if id != self.data_id {
            ensure!(self.servers.len() > 1, "another database answers at that address now");
            return Ok(false);
        }
        ensure!(
            self.volatile_run.as_deref().is_none_or(|run| info.text("run_id").ok() == Some(run)),
            "the server has restarted without durability sync, so it may have lost keys"
        );
        let is_read_only = info.text("standby_role").is_ok_and(|role| role != "primary");
        ensure!(!is_read_only || !refusal.starts_with("READONLY"), "the database is no primary");
        Ok(true)
    }
}
