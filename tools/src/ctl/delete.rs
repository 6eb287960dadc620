//! `quoring-ctl delete-keys`: deletes the keys that match a pattern, in slices.
//!
//! A slice is one step of a scan, and an UNLINK for each of its keys. Cursors are valid at every
//! node, so after a failover the slice is repeated. Nothing is sent to another database's server.

use std::ffi::OsString;
use std::io::{self, Write};
use std::num::NonZeroU32;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};

use super::access::require_visible;
use super::client::{self, Link, Server, Value, encode, is_transient};
use super::event_streams::is_stream_key;
use super::import::pipeline::{Moved, parse_redirect};
use super::members::{Addresses, node_of};
use super::operator::{Interrupt, confirm};
use super::status::Info;
use super::unfinished::is_internal_key;

/// The keys that one step of the scan examines.
const SLICE_KEYS: u32 = 1000;
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);
const OUTAGE_MAX: Duration = Duration::from_secs(180);
const RETRY_WAIT: Duration = Duration::from_millis(100);
const REPORT_EVERY: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub struct Options {
    /// A pattern as for SCAN, in quotes, such as 'cache:*'
    pattern: OsString,
    /// The database
    #[arg(long, default_value_t = 0)]
    db: u16,
    /// List the keys, and delete nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Rate limit in matching keys per second
    #[arg(long, value_name = "KEYS")]
    rate: Option<NonZeroU32>,
    /// Allow a pattern of only wildcards, such as '*'
    #[arg(long)]
    yes_delete_all_keys: bool,
}

struct Deletion<'a> {
    options: &'a Options,
    /// The INFO of the node that the operator named.
    info: Info,
    /// The known nodes. The first is in use.
    servers: Vec<Server>,
    link: Option<Link>,
    cursor: Vec<u8>,
    /// The keys that were deleted or, in a dry run, listed.
    count: u64,
}

/// Returns false if the operator declined or interrupted it.
pub fn run(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    let Options { pattern, db, dry_run, .. } = options;
    check_pattern(pattern.as_bytes(), *dry_run || options.yes_delete_all_keys)?;
    let info = Info::parse(&client::command(server, &["INFO"])?);
    ensure!(info.text("quoring_version").is_ok(), "--at does not name a Quoring server");
    let (pattern, address) = (pattern.as_bytes().escape_ascii(), server.address());
    if !dry_run && !confirm(&format!("Delete '{pattern}' in database {db} at {address}?"))? {
        return Ok(false);
    }
    // Without the right to ask, only redirects lead to other nodes.
    let nodes = client::command(server, &["NODES"]).unwrap_or_default();
    let members = Addresses::default().resolve(server, node_of(&info), &nodes);
    let servers = members.into_values().flatten().collect();
    let mut deletion =
        Deletion { options, info, servers, link: None, cursor: "0".into(), count: 0 };
    deletion.prefer(server.clone());
    let outcome = deletion.run(out);
    writeln!(out, "{}", deletion.summary())?;
    if outcome.as_ref().map_or(deletion.count > 0, |is_done| !is_done) {
        writeln!(out, "stopped before the end: run the command again")?;
    }
    outcome
}

/// Catches an unset shell variable, and a pattern that the shell has replaced by a file's name.
fn check_pattern(pattern: &[u8], allows_all: bool) -> Result<()> {
    ensure!(
        pattern.iter().any(|byte| b"*?[".contains(byte)),
        "the pattern '{}' has no wildcard: put it in quotes, or use UNLINK for one key",
        pattern.escape_ascii()
    );
    ensure!(
        allows_all || !pattern.iter().all(|byte| b"*?".contains(byte)),
        "the pattern has only wildcards: if that is meant, add --yes-delete-all-keys"
    );
    Ok(())
}

impl Deletion<'_> {
    fn run(&mut self, out: &mut impl Write) -> Result<bool> {
        let (interrupt, mut slice_count) = (Interrupt::catch()?, 0_u64);
        let [mut succeeded_at, mut reported_at, mut due_at] = [Instant::now(); 3];
        while !interrupt.has_come() {
            let began = Instant::now();
            if began < due_at {
                std::thread::sleep(RETRY_WAIT.min(due_at - began));
                continue;
            }
            let state = match self.run_slice() {
                Ok(keys) => {
                    for key in keys.iter().filter(|_| self.options.dry_run) {
                        self.count += 1;
                        writeln!(out, "\"{}\"", key.escape_ascii())?;
                    }
                    if self.cursor == b"0" {
                        return Ok(true);
                    }
                    if let Some(rate) = self.options.rate {
                        due_at = began + Duration::from_secs(keys.len() as u64) / rate.get();
                    }
                    succeeded_at = due_at.max(began);
                    slice_count += 1;
                    format!("about {} examined", slice_count * u64::from(self.slice_keys()))
                }
                Err(error) if is_transient(&error) && succeeded_at.elapsed() < OUTAGE_MAX => {
                    self.change_node(&error);
                    due_at = began + RETRY_WAIT;
                    format!("retrying after: {error:#}")
                }
                // Flatten the error, so that it is not mistaken for closed stdout.
                Err(error) => return Err(anyhow!("{error:#}")),
            };
            if reported_at.elapsed() >= REPORT_EVERY {
                reported_at = Instant::now();
                _ = writeln!(io::stderr(), "{}, {state}", self.summary());
            }
        }
        Ok(false)
    }

    /// Returns the matching keys. A failure closes the connection, and keeps the cursor.
    fn run_slice(&mut self) -> Result<Vec<Vec<u8>>> {
        let mut link = self.link.take().map_or_else(|| self.connect(), Ok)?;
        let (pattern, count) = (self.options.pattern.as_bytes(), self.slice_keys().to_string());
        let args =
            [self.scan_command(), &self.cursor, b"MATCH", pattern, b"COUNT", count.as_bytes()];
        let [next, keys] = link.ask(&args)?.pair()?;
        let mut keys = keys.items()?.into_iter().map(Value::bytes).collect::<Result<Vec<_>>>()?;
        keys.retain(|key| !is_internal_key(key) && (!is_stream_key(key) || is_stream_key(pattern)));
        if !self.options.dry_run {
            // With spread leaders, the keys of one command must share a slot.
            let (mut requests, mut outcome) = (Vec::new(), Ok(()));
            keys.iter().for_each(|key| encode(&mut requests, &[b"UNLINK", &key[..]]));
            link.write(&requests)?;
            for _ in &keys {
                outcome = outcome.and(link.read()?.number().map(|it| self.count += it as u64));
            }
            outcome?;
        }
        self.cursor = next.bytes()?;
        self.link = Some(link);
        Ok(keys)
    }

    fn connect(&self) -> Result<Link> {
        let mut link = Link::open_within(&self.servers[0], REPLY_TIMEOUT)?;
        // Behind a port forward, an advertised address may belong to another database.
        let info = Info::parse(&link.ask(&["INFO"])?.text()?);
        ensure!(
            info.data_id().ok() == Some(self.info.data_id()?),
            io::Error::other(format!("{} does not serve this database", self.servers[0].address()))
        );
        if self.options.db != 0 {
            link.ask(&["SELECT", &self.options.db.to_string()])?;
        }
        let pattern = self.options.pattern.as_bytes();
        require_visible(link.ask(&[self.scan_command(), b"0", b"MATCH", pattern, b"STRICT"]))?;
        Ok(link)
    }

    /// CLUSTERSCAN returns the keys of one shard, and redirects to its leader.
    fn scan_command(&self) -> &'static [u8] {
        let is_cluster = self.info.number("cluster_enabled").is_ok_and(|it| it == 1);
        if is_cluster { b"CLUSTERSCAN" } else { b"SCAN" }
    }

    fn change_node(&mut self, error: &anyhow::Error) {
        self.servers.rotate_left(1);
        if let Some(Moved { host, port }) = parse_redirect(&format!("-{}", error.root_cause())) {
            self.prefer(Server { host, port, ..self.servers[0].clone() });
        }
    }

    fn prefer(&mut self, server: Server) {
        self.servers.retain(|known| known.address() != server.address());
        self.servers.insert(0, server);
    }

    fn slice_keys(&self) -> u32 {
        self.options.rate.map_or(SLICE_KEYS, |rate| rate.get().min(SLICE_KEYS))
    }

    fn summary(&self) -> String {
        let verb = if self.options.dry_run { "would delete" } else { "deleted" };
        format!("{verb} {} keys", self.count)
    }
}
