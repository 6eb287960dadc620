//! Queries all cores for the metrics port and builds the responses. A round is one query per core.
//! HTTP requests share the round in flight, so a stuck core has at most four queries queued.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use base::limits::CORE_STUCK_MS;
use runtime::threads::Messenger;
use rustix::event::{EventfdFlags, eventfd};
use server_core::completion::LogDone;
use server_core::metrics::probe::{Probe, ProbeRequest, ProbeResponse};
use server_core::metrics::prometheus::{Page, add_histograms, add_info};
use server_core::metrics::snapshot::Snapshot;

use super::http::Response;

const OK: &str = "200 OK";
const UNAVAILABLE: &str = "503 Service Unavailable";

/// State shared between the metrics thread and other threads.
pub(super) struct Mailbox {
    /// Unset during recovery.
    pub cores: OnceLock<Messenger>,
    /// An eventfd that wakes the metrics thread.
    pub event: OwnedFd,
}

impl Mailbox {
    pub(super) fn new() -> std::io::Result<Mailbox> {
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Mailbox { cores: OnceLock::new(), event })
    }

    /// Wakes the metrics thread.
    pub(super) fn ring(&self) {
        // If the counter is full, the eventfd is already readable.
        let _ = rustix::io::write(&self.event, &1_u64.to_ne_bytes());
    }

    /// Clears a pending wakeup.
    pub(crate) fn silence(&self) {
        // Fails harmlessly if no wakeup is pending.
        let _ = rustix::io::read(&self.event, &mut [0; 8]);
    }
}

/// One of `/healthz`, `/readyz` and `/syncedz`.
pub(super) struct Health {
    make_query: fn() -> ProbeRequest,
    /// Why the check fails before the cores start, if it does.
    loading_reason: Option<&'static str>,
    round: Round,
    /// The first reason that a core gave in this round for not being ready.
    not_ready_reason: Option<&'static str>,
}

impl Health {
    pub(super) fn new(
        mailbox: &Arc<Mailbox>,
        make_query: fn() -> ProbeRequest,
        loading_reason: Option<&'static str>,
    ) -> Health {
        Health { make_query, loading_reason, round: Round::new(mailbox), not_ready_reason: None }
    }

    /// Returns the response once it is requested and available.
    pub(super) fn advance(&mut self, is_wanted: bool, now: Instant) -> Option<Response> {
        let respond = |reason: Option<&str>| {
            Response::line(reason.map_or(OK, |_| UNAVAILABLE), reason.unwrap_or("ok"))
        };
        while let Some(response) = self.round.receive() {
            if let ProbeResponse::Readiness(reason) = response {
                self.not_ready_reason = self.not_ready_reason.or(reason);
            }
            if self.round.pending_cores.is_empty() {
                return Some(respond(self.not_ready_reason.take()));
            }
        }
        if !is_wanted {
            return None;
        }
        if !self.round.begin(now, self.make_query) {
            return Some(respond(self.loading_reason));
        }
        let core = *self.round.stuck_cores(now).first()?;
        let why =
            format!("core {core} has not answered for {} s", (now - self.round.began).as_secs());
        Some(respond(Some(&why)))
    }
}

pub(super) struct Scrape {
    round: Round,
    sum: Box<Snapshot>,
    /// The `core_changes` of this round's snapshots.
    core_changes: BTreeSet<u64>,
}

impl Scrape {
    pub(super) fn new(mailbox: &Arc<Mailbox>) -> Scrape {
        Scrape { round: Round::new(mailbox), sum: Box::default(), core_changes: BTreeSet::new() }
    }

    /// Returns the `/metrics` response once it is requested and available.
    pub(super) fn advance(&mut self, is_wanted: bool, now: Instant) -> Option<Response> {
        let mut page = Page::default();
        while let Some(response) = self.round.receive() {
            match response {
                ProbeResponse::Snapshot(snapshot) => {
                    self.core_changes.insert(snapshot.core_changes);
                    self.sum.add(&snapshot);
                }
                ProbeResponse::Readiness(_) => {}
                ProbeResponse::Info(info, sum) => {
                    add_info(&mut page, &info);
                    add_histograms(&mut page, &sum);
                    let is_ready = info.contains("\nquoring_ready:1\r");
                    return Some(finish(page, is_ready, false, 0));
                }
            }
            if self.round.pending_cores.is_empty() {
                let sum = std::mem::take(&mut self.sum);
                match std::mem::take(&mut self.core_changes).len() {
                    // Core 0 has the state of peer links and leadership.
                    1 => self.round.send_query(0, ProbeRequest::Info(sum), now),
                    // Shards have moved, so the sum has some twice or not at all.
                    _ => _ = self.round.begin(now, || ProbeRequest::Snapshot),
                }
            }
        }
        if !is_wanted {
            return None;
        }
        if !self.round.begin(now, || ProbeRequest::Snapshot) {
            return Some(finish(page, false, true, 0));
        }
        let stuck = self.round.stuck_cores(now).len();
        (stuck > 0).then(|| finish(page, false, false, stuck))
    }
}

/// Adds the metrics that every response has.
fn finish(mut page: Page, is_ready: bool, is_loading: bool, stuck: usize) -> Response {
    page.add("ready", "1 if this node serves clients", &[], u8::from(is_ready));
    page.add("loading", "1 until the data are loaded", &[], u8::from(is_loading));
    page.add("stuck_cores", "Cores that do not answer", &[], stuck);
    Response { status: OK, body: page.into_text() }
}

/// One query to each core.
struct Round {
    mailbox: Arc<Mailbox>,
    sender: Sender<(usize, ProbeResponse)>,
    answers: Receiver<(usize, ProbeResponse)>,
    /// Cores that have yet to answer.
    pending_cores: Vec<usize>,
    began: Instant,
}

impl Round {
    fn new(mailbox: &Arc<Mailbox>) -> Round {
        let (sender, answers) = channel();
        let (mailbox, began) = (mailbox.clone(), Instant::now());
        Round { mailbox, sender, answers, pending_cores: Vec::new(), began }
    }

    /// Queries all cores unless a round is in flight. Returns false before the cores start.
    fn begin(&mut self, now: Instant, query: impl Fn() -> ProbeRequest) -> bool {
        let Some(count) = self.mailbox.cores.get().map(Messenger::core_count) else { return false };
        if self.pending_cores.is_empty() {
            (0..count).for_each(|core| self.send_query(core, query(), now));
        }
        true
    }

    fn send_query(&mut self, core: usize, query: ProbeRequest, now: Instant) {
        let Some(cores) = self.mailbox.cores.get() else { return };
        // Weak, to avoid a reference cycle between the mailbox and an unanswered query.
        let (sender, mailbox) = (self.sender.clone(), Arc::downgrade(&self.mailbox));
        let reply = Box::new(move |response| {
            if let (Ok(()), Some(mailbox)) = (sender.send((core, response)), mailbox.upgrade()) {
                mailbox.ring();
            }
        });
        cores.send(core, Box::new(LogDone::Probed(Box::new(Probe { asked: query, reply }))));
        self.pending_cores.push(core);
        self.began = now;
    }

    fn receive(&mut self) -> Option<ProbeResponse> {
        let (core, response) = self.answers.try_recv().ok()?;
        self.pending_cores.retain(|other| *other != core);
        Some(response)
    }

    fn stuck_cores(&self, now: Instant) -> &[usize] {
        if now - self.began >= Duration::from_millis(CORE_STUCK_MS) {
            &self.pending_cores
        } else {
            &[]
        }
    }
}
