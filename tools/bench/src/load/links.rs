//! One thread's connections (links): one per client and node. Each opens on demand, and accepts
//! requests once its greeting (setup commands such as AUTH and SELECT) is answered.

use std::collections::VecDeque;

use anyhow::{Result, anyhow, bail};
use rustls::ClientConnection;

use super::{Request, Shared};
use crate::net::tls::{seal, unseal};
use crate::net::{Net, dial};
use crate::resp::{Kind, Scanner};
use crate::routes::Node;

/// Delay between connection attempts.
const REDIAL_NS: u64 = 20_000_000;

pub(crate) enum Outcome {
    /// The string, with `--verify`.
    Found(Vec<u8>),
    Missed,
    /// The error and the node's index.
    Refused(String, usize),
    /// The request may have been executed.
    Lost(String),
}

#[derive(Default)]
pub(crate) struct Link {
    pub out: Vec<u8>,
    /// In order; `None` for a reply that is not its request's last.
    pub awaited: VecDeque<Option<Request>>,
    socket: Option<usize>,
    session: Option<Box<ClientConnection>>,
    scanner: Scanner,
    /// The first error among the replies to the oldest request.
    first_error: Option<String>,
    setup_replies_left: usize,
    dialed_ns: u64,
    is_dirty: bool,
}

pub(crate) struct Links<'a> {
    shared: &'a Shared,
    clients: usize,
    /// By node, then by client.
    links: Vec<Link>,
    /// Links to open or flush.
    dirty: Vec<usize>,
    closing: Vec<usize>,
    plaintext: Vec<u8>,
    pub outcomes: Vec<(Request, Outcome)>,
    /// The last connection error.
    pub failure: Option<String>,
    pub disconnects: u64,
    /// A link has become ready since this was reset.
    pub has_news: bool,
}

impl<'a> Links<'a> {
    pub(crate) fn new(shared: &'a Shared, clients: usize) -> Links<'a> {
        let (links, dirty, closing, plain, outcomes) = Default::default();
        let failure = None;
        let disconnects = 0;
        let has_news = false;
        Links {
            shared,
            clients,
            links,
            dirty,
            closing,
            plaintext: plain,
            outcomes,
            failure,
            disconnects,
            has_news,
        }
    }

    /// The link, if it is ready. It is flushed next.
    #[inline]
    pub(crate) fn take(&mut self, client: usize, node: usize, now_ns: u64) -> Option<&mut Link> {
        let id = node * self.clients + client;
        if id >= self.links.len() {
            self.links.resize_with(id + 1, Link::default);
        }
        let link = &mut self.links[id];
        let is_ready = link.socket.is_some() && link.setup_replies_left == 0;
        let is_due = link.socket.is_none() && now_ns >= link.dialed_ns + REDIAL_NS;
        if (is_ready || is_due) && !std::mem::replace(&mut link.is_dirty, true) {
            self.dirty.push(id);
        }
        is_ready.then_some(link)
    }

    /// Closes, opens and sends what is due.
    pub(crate) fn flush(&mut self, net: &mut dyn Net, nodes: &[Node], now_ns: u64) -> Result<()> {
        self.closing.drain(..).for_each(|socket| net.close(socket));
        for id in self.dirty.drain(..) {
            let link = &mut self.links[id];
            link.is_dirty = false;
            if link.socket.is_none() {
                link.dialed_ns = now_ns;
                if let Err(error) = link.open(self.shared, net, id, &nodes[id / self.clients]) {
                    self.failure = Some(format!("{error:#}"));
                }
            }
            let Some(socket) = link.socket else { continue };
            if let Some(session) = &mut link.session {
                seal(session, &mut link.out)?;
            }
            if !link.out.is_empty() {
                net.send(socket, &mut link.out)?;
            }
        }
        Ok(())
    }

    pub(crate) fn on_event(&mut self, id: usize, event: Result<&[u8], &str>) {
        if self.links[id].socket.is_none() {
            return;
        }
        let bytes = event.map_err(|why| anyhow!("{why}"));
        if let Err(error) = bytes.and_then(|bytes| self.on_bytes(id, bytes)) {
            self.close(id, format!("{error:#}"));
        }
    }

    /// Closes links whose request or greeting has timed out. `limit` gives a node's timeout and
    /// error message.
    pub(crate) fn expire(&mut self, now_ns: u64, limit: impl Fn(usize) -> (u64, &'static str)) {
        for id in 0..self.links.len() {
            let link = &self.links[id];
            let greeted_ns = (link.setup_replies_left > 0).then_some(link.dialed_ns);
            let since_ns = link.awaited.iter().flatten().next().map(|it| it.begun_ns);
            let Some(since_ns) = since_ns.or(greeted_ns) else { continue };
            let (limit_ns, why) = limit(id / self.clients);
            if now_ns > since_ns + limit_ns {
                self.close(id, why.into());
            }
        }
    }

    fn on_bytes(&mut self, id: usize, bytes: &[u8]) -> Result<()> {
        let (link, mut bytes) = (&mut self.links[id], bytes);
        if let Some(session) = &mut link.session {
            self.plaintext.clear();
            unseal(session, bytes, &mut self.plaintext)?;
            if session.wants_write() && !std::mem::replace(&mut link.is_dirty, true) {
                self.dirty.push(id);
            }
            bytes = &self.plaintext;
        }
        while let Some(kind) = link.scanner.next(&mut bytes).map_err(anyhow::Error::msg)? {
            let text = &link.scanner.text;
            let error = || String::from_utf8_lossy(text).chars().take(200).collect::<String>();
            if link.setup_replies_left > 0 {
                link.setup_replies_left -= 1;
                self.has_news = true;
                if kind == Kind::Error && is_refusal(&error(), link.setup_replies_left == 0) {
                    link.setup_replies_left = 1;
                    bail!(error());
                }
                continue;
            }
            let Some(awaited) = link.awaited.pop_front() else {
                bail!("the server has sent more replies than there were commands");
            };
            if kind == Kind::Error {
                link.first_error.get_or_insert_with(error);
            }
            let Some(request) = awaited else { continue };
            let outcome = match link.first_error.take() {
                Some(error) => Outcome::Refused(error, id / self.clients),
                None if kind == Kind::Nothing => Outcome::Missed,
                None => Outcome::Found(text.clone()),
            };
            self.outcomes.push((request, outcome));
        }
        Ok(())
    }

    fn close(&mut self, id: usize, why: String) {
        let Link { dialed_ns, is_dirty, .. } = self.links[id];
        let link = Link { dialed_ns, is_dirty, ..Link::default() };
        let link = std::mem::replace(&mut self.links[id], link);
        self.closing.extend(link.socket);
        self.disconnects += u64::from(link.setup_replies_left == 0);
        let lost = link.awaited.into_iter().flatten().map(|it| (it, Outcome::Lost(why.clone())));
        self.outcomes.extend(lost);
        self.failure = Some(why);
    }
}

/// Whether an error in the greeting makes the connection useless. A user may lack permission for
/// the last command, PING.
pub(crate) fn is_refusal(error: &str, is_last: bool) -> bool {
    !is_last || !error.starts_with("NOPERM")
}

impl Link {
    fn open(&mut self, shared: &Shared, net: &mut dyn Net, id: usize, node: &Node) -> Result<()> {
        let session = shared.access.tls.as_ref().map(|tls| tls.begin(&node.host)).transpose()?;
        self.socket = Some(net.open(dial(node.address)?, id)?);
        self.session = session.map(Box::new);
        self.out = shared.access.greeting.concat();
        self.setup_replies_left = shared.access.greeting.len();
        self.scanner.keeps_strings = shared.stamp.is_some();
        self.scanner.reports_nested_errors =
            shared.workload.operations.iter().any(|it| it.transaction > 0);
        Ok(())
    }
}
