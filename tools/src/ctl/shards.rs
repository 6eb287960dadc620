//! `quoring-ctl leaders`, `shards`, `move-shard` and `balance`; and `drain` and `remove-node` where
//! leaders are spread. A command only starts a change, so each waits until that is done.
//!
//! - `placement`: the nodes and shards, as the server reports them. `table`: prints them.
//! - `progress`: what a change still waits for. [`restore`]: replaces lost shards.

pub(super) mod placement;
mod progress;
pub mod restore;
mod table;

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::Result;
use base::refusal::RefusalKind;
use placement::{Placement, Shard};

use super::client::{Server, command};
use super::status::Info;
use crate::ctl::wait::wait_until;

const POLL_PERIOD: Duration = Duration::from_millis(100);
/// Minimum interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// A command fails if no leader accepts it within this time.
const LEADER_WAIT: Duration = Duration::from_secs(10);
/// Leaders report once a second, so a new leader of shard 0 knows all shards by then.
const REPORT_WAIT: Duration = Duration::from_secs(3);

#[derive(clap::Args, Clone, Copy)]
pub struct WaitFlags {
    /// Seconds to wait; then exit with 1, while the change continues in the background
    #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
    wait: u64,
}

impl WaitFlags {
    pub(super) fn duration(self) -> Duration {
        Duration::from_secs(self.wait)
    }
}

/// Starts a change and waits for it. The methods return false on timeout.
pub struct Change<'a, W> {
    server: &'a Server,
    out: &'a mut W,
    timeout: Duration,
    began: Instant,
    /// The last line of progress, and its time.
    last_progress: (String, Instant),
}

/// Returns false if a shard lacks a leader or a replica.
pub fn print(server: &Server, out: &mut impl Write) -> Result<bool> {
    let placement = Placement::fetch(server)?;
    table::write_placement(&placement, out)?;
    Ok(placement.shards.iter().all(|shard| placement.problems(shard).is_empty()))
}

/// The moves that the balancer would begin next.
pub fn print_plan(server: &Server, out: &mut impl Write) -> Result<bool> {
    let plan = wait_until(POLL_PERIOD, |waited| match fetch_plan(server) {
        Err(why) if is_retryable(&why) && waited < LEADER_WAIT => Ok(None),
        plan => plan.map(Some),
    })?;
    table::write_plan(&plan, out).map(|()| true)
}

/// Requires consent if spreading the leaders would break compaction rules.
pub fn check_spread(server: &Server) -> Result<()> {
    // A user may be allowed NODES but not INFO.
    let info = Info::parse(&command(server, &["INFO"]).unwrap_or_default());
    match info.number("shards") {
        Ok(count) if !info.is_spread() => {
            super::rules::check_within_shards(server, &info, count as usize)
        }
        _ => Ok(()),
    }
}

impl<'a, W: Write> Change<'a, W> {
    pub fn new(server: &'a Server, timeout: WaitFlags, out: &'a mut W) -> Self {
        let (timeout, began) = (timeout.duration(), Instant::now());
        Change { server, out, timeout, began, last_progress: (String::new(), began) }
    }

    /// Done once each shard has its replicas, and the balancer is idle.
    pub fn spread(self, replicas: Option<u8>) -> Result<bool> {
        if replicas == Some(1) && !confirm_single_replica()? {
            return Ok(false);
        }
        let subcommand = replicas.map_or("SPREAD".into(), |count| format!("SPREAD {count}"));
        self.run(&subcommand, "leaders are spread", |server| {
            let placement = Placement::fetch(server)?;
            let waits_for = progress::pending_spread(&placement, replicas);
            if waits_for.is_some() || !placement.is_balanced {
                return Ok(waits_for);
            }
            let count = fetch_plan(server)?.len();
            Ok((count > 0).then(|| format!("moves that the balancer plans: {count}")))
        })
    }

    pub fn together(self) -> Result<bool> {
        self.run("TOGETHER", "leaders are together", |server| {
            let info = Info::parse(&command(server, &["INFO"])?);
            let is_done = !info.is_spread()
                && info.text("quoring_ready")? == "1"
                && Placement::fetch(server)?.leaders == "together";
            Ok((!is_done).then(|| "the leads gather at one node".into()))
        })
    }

    pub fn balance(self, is_on: bool) -> Result<bool> {
        let word = if is_on { "on" } else { "off" };
        self.run(&format!("BALANCE {word}"), &format!("balancing is {word}"), |server| {
            let is_done = Placement::fetch(server)?.is_balanced == is_on;
            Ok((!is_done).then(|| "the change is not committed".into()))
        })
    }

    /// Moves a replica, or leadership if `from` is `None`. Also returns false if the move aborts.
    pub fn move_shard(mut self, number: u16, from: Option<u64>, to: u64) -> Result<bool> {
        let (subcommand, done) = match from {
            Some(from) => (
                format!("MOVE {number} {from} {to}"),
                format!("shard {number} has moved from node {from} to node {to}"),
            ),
            None => (format!("LEAD {number} {to}"), format!("node {to} leads shard {number}")),
        };
        if !self.send_command(&subcommand)? {
            return Ok(false);
        }
        let (mut moving_at, mut has_moved) = (Instant::now(), false);
        let has_ended = self.await_end(|server| {
            let placement = Placement::fetch(server)?;
            let Some(shard) = placement.shards.get(usize::from(number)) else { return Ok(None) };
            has_moved = progress::has_moved(shard, from, to);
            if shard.goal.is_some() || shard.leader.is_none() {
                moving_at = Instant::now();
            }
            let keeps_waiting = !has_moved && moving_at.elapsed() < REPORT_WAIT;
            Ok(keeps_waiting.then(|| progress::pending_move(shard)))
        })?;
        let failed = "the move was aborted, or the balancer has undone it: see quoring-ctl \
                      shards, and balance off";
        if has_ended {
            writeln!(self.out, "{}", if has_moved { &done } else { failed })?;
        }
        Ok(has_moved)
    }

    pub fn drain(self, node: u64) -> Result<bool> {
        self.run(&format!("DRAIN {node}"), &format!("node {node} leads no shard"), |server| {
            Ok(progress::pending_drain(&Placement::fetch(server)?, node))
        })
    }

    pub fn remove(self, node: u64) -> Result<bool> {
        self.run(&format!("REMOVE {node}"), &format!("node {node} is removed"), |server| {
            match Placement::fetch(server) {
                // The queried node is the one that was removed.
                Err(why) if RefusalKind::Removed.is_in(&why.root_cause().to_string()) => Ok(None),
                placement => Ok(progress::pending_removal(&placement?, node)),
            }
        })
    }

    fn run(
        mut self,
        subcommand: &str,
        done: &str,
        poll: impl FnMut(&Server) -> Result<Option<String>>,
    ) -> Result<bool> {
        let is_done = self.send_command(subcommand)? && self.await_end(poll)?;
        if is_done {
            writeln!(self.out, "{done}")?;
        }
        Ok(is_done)
    }

    /// Sends a NODES subcommand until it is accepted.
    fn send_command(&mut self, subcommand: &str) -> Result<bool> {
        let args: Vec<&str> = ["NODES"].into_iter().chain(subcommand.split(' ')).collect();
        let mut leader_seen_at = Instant::now();
        while let Err(why) = command(self.server, &args) {
            let text = why.root_cause().to_string();
            let lacks_leader = text.contains("CLUSTERDOWN") || RefusalKind::NotLeader.is_in(&text);
            if is_retryable(&why) {
                leader_seen_at = Instant::now();
            } else if !lacks_leader || leader_seen_at.elapsed() > LEADER_WAIT {
                return Err(why);
            }
            if !self.pause(&cause_of(&why)) {
                writeln!(self.out, "nothing was changed: repeat the command")?;
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// `poll` returns what is pending. Its errors are retried: shard 0 may be changing leader.
    fn await_end(
        &mut self,
        mut poll: impl FnMut(&Server) -> Result<Option<String>>,
    ) -> Result<bool> {
        while let Some(what) = poll(self.server).unwrap_or_else(|why| Some(cause_of(&why))) {
            let info = command(self.server, &["INFO", "archive"]).unwrap_or_default();
            if !self.pause(&progress::with_archive(what, &Info::parse(&info))) {
                writeln!(self.out, "the change continues: quoring-ctl shards shows the progress")?;
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reports progress during a long wait. Returns false on timeout.
    fn pause(&mut self, what: &str) -> bool {
        let keeps_waiting = self.began.elapsed() < self.timeout;
        if self.last_progress.0 != what
            && (self.last_progress.1.elapsed() >= PROGRESS_INTERVAL || !keeps_waiting)
        {
            // A closed pipe must not be mistaken for the end of the change.
            let _ = writeln!(self.out, "waiting: {what}").and_then(|()| self.out.flush());
            self.last_progress = (what.into(), Instant::now());
        }
        if keeps_waiting {
            std::thread::sleep(POLL_PERIOD);
        }
        keeps_waiting
    }
}

/// Non-interactive callers get only the warning.
fn confirm_single_replica() -> Result<bool> {
    eprintln!("warning: with one replica, a lost node takes its shards' data with it");
    super::operator::confirm("Drop all other replicas?")
}

fn fetch_plan(server: &Server) -> Result<Vec<Shard>> {
    command(server, &["NODES", "BALANCE", "PLAN"])?.lines().map(Shard::parse).collect()
}

/// Formats an error as a reason for waiting.
fn cause_of(why: &anyhow::Error) -> String {
    match super::client::refusal_of(why).and_then(|text| text.strip_prefix("ERR ")) {
        Some(text) => RefusalKind::Busy.cause_in(text).into(),
        None => format!("{why:#}"),
    }
}

fn is_retryable(why: &anyhow::Error) -> bool {
    RefusalKind::Busy.is_in(&why.root_cause().to_string())
}
