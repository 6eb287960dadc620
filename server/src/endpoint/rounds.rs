//! Queries all cores for the metrics port and builds the responses. A round is one query per core.
//! HTTP requests share the round in flight, so a stuck core has at most three queries queued.

use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rustix::event::{EventfdFlags, eventfd};

use super::http::Response;
use crate::limits::CORE_STUCK_MS;
use crate::metrics::probe::{Asked, Probe, Told};
use crate::metrics::prometheus::{Page, add_histograms, add_info};
use crate::metrics::snapshot::Snapshot;
use crate::runtime::threads::Messenger;
use crate::storage::orders::LogDone;

const OK: &str = "200 OK";
const UNAVAILABLE: &str = "503 Service Unavailable";

/// State shared between the metrics thread and other threads.
pub struct Mailbox {
    /// Unset during recovery.
    pub cores: OnceLock<Messenger>,
    /// An eventfd that wakes the metrics thread.
    pub event: OwnedFd,
}

impl Mailbox {
    pub fn new() -> std::io::Result<Mailbox> {
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Mailbox { cores: OnceLock::new(), event })
    }

    pub fn ring(&self) {
        // If the counter is full, the eventfd is already readable.
        let _ = rustix::io::write(&self.event, &1_u64.to_ne_bytes());
    }

    pub fn silence(&self) {
        // Fails harmlessly if no wakeup is pending.
        let _ = rustix::io::read(&self.event, &mut [0; 8]);
    }
}

/// The responses of `/healthz`, and of `/readyz` or `/syncedz`.
pub struct Probes {
    pub health: Response,
    pub readiness: Response,
}

pub struct Health {
    question: fn() -> Asked,
    round: Round,
    /// The first reason that a core gave in this round for not being ready.
    obstacle: Option<&'static str>,
}

impl Health {
    pub fn new(mailbox: &Arc<Mailbox>, question: fn() -> Asked) -> Health {
        Health { question, round: Round::new(mailbox), obstacle: None }
    }

    /// Returns the responses once they are requested and available.
    pub fn advance(&mut self, is_wanted: bool, now: Instant) -> Option<Probes> {
        let probes = |obstacle: Option<&str>| Probes {
            health: Response::line(OK, "ok"),
            readiness: Response::line(
                obstacle.map_or(OK, |_| UNAVAILABLE),
                obstacle.unwrap_or("ok"),
            ),
        };
        while let Some(told) = self.round.receive() {
            if let Told::Readiness(obstacle) = told {
                self.obstacle = self.obstacle.or(obstacle);
            }
            if self.round.missing.is_empty() {
                return Some(probes(self.obstacle.take()));
            }
        }
        if !is_wanted {
            return None;
        }
        if !self.round.begin(now, self.question) {
            return Some(probes(Some("this node loads its data, or waits for its cluster")));
        }
        let core = *self.round.stuck(now).first()?;
        let why =
            format!("core {core} has not answered for {} s", (now - self.round.began).as_secs());
        let failure = || Response::line(UNAVAILABLE, &why);
        Some(Probes { health: failure(), readiness: failure() })
    }
}

pub struct Scrape {
    round: Round,
    sum: Box<Snapshot>,
}

impl Scrape {
    pub fn new(mailbox: &Arc<Mailbox>) -> Scrape {
        Scrape { round: Round::new(mailbox), sum: Box::default() }
    }

    /// Returns the `/metrics` response once it is requested and available.
    pub fn advance(&mut self, is_wanted: bool, now: Instant) -> Option<Response> {
        let mut page = Page::default();
        while let Some(told) = self.round.receive() {
            match told {
                Told::Snapshot(snapshot) => self.sum.add(&snapshot),
                Told::Readiness(_) => {}
                Told::Info(info, sum) => {
                    add_info(&mut page, &info);
                    add_histograms(&mut page, &sum);
                    let is_ready = info.contains("\nquoring_ready:1\r");
                    return Some(finish(page, is_ready, false, 0));
                }
            }
            if self.round.missing.is_empty() {
                // Core 0 has the state of peer links and leadership.
                self.round.ask(0, Asked::Info(std::mem::take(&mut self.sum)), now);
            }
        }
        if !is_wanted {
            return None;
        }
        if !self.round.begin(now, || Asked::Snapshot) {
            return Some(finish(page, false, true, 0));
        }
        let stuck = self.round.stuck(now).len();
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
    sender: Sender<(usize, Told)>,
    answers: Receiver<(usize, Told)>,
    /// Cores that have yet to answer.
    missing: Vec<usize>,
    began: Instant,
}

impl Round {
    fn new(mailbox: &Arc<Mailbox>) -> Round {
        let (sender, answers) = channel();
        let (mailbox, began) = (mailbox.clone(), Instant::now());
        Round { mailbox, sender, answers, missing: Vec::new(), began }
    }

    /// Queries all cores unless a round is in flight. Returns false before the cores start.
    fn begin(&mut self, now: Instant, asked: impl Fn() -> Asked) -> bool {
        let Some(count) = self.mailbox.cores.get().map(Messenger::core_count) else { return false };
        if self.missing.is_empty() {
            (0..count).for_each(|core| self.ask(core, asked(), now));
        }
        true
    }

    fn ask(&mut self, core: usize, asked: Asked, now: Instant) {
        let Some(cores) = self.mailbox.cores.get() else { return };
        // Weak, to avoid a reference cycle between the mailbox and an unanswered query.
        let (sender, mailbox) = (self.sender.clone(), Arc::downgrade(&self.mailbox));
        let reply = Box::new(move |told| {
            if let (Ok(()), Some(mailbox)) = (sender.send((core, told)), mailbox.upgrade()) {
                mailbox.ring();
            }
        });
        cores.send(core, Box::new(LogDone::Probed(Box::new(Probe { asked, reply }))));
        self.missing.push(core);
        self.began = now;
    }

    fn receive(&mut self) -> Option<Told> {
        let (core, told) = self.answers.try_recv().ok()?;
        self.missing.retain(|other| *other != core);
        Some(told)
    }

    fn stuck(&self, now: Instant) -> &[usize] {
        if now - self.began >= Duration::from_millis(CORE_STUCK_MS) { &self.missing } else { &[] }
    }
}
