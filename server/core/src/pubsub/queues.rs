//! Queues of keyspace events that wait for their writes to commit, and of pushes (invalidations and
//! MONITOR lines) that have not reached their clients.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use base::limits::DELIVERY_BYTES_MIN;
use engine::keyspace::notices::Client;

use crate::connection::listener::Tracking;
use crate::connection::publication::Publication;
use crate::connection::subscriptions::Name;
use crate::mesh::notifications::{Push, PushBody};

#[derive(Default)]
pub(super) struct UnreleasedEvents {
    /// By shard; each with the index of the entry that it waits for.
    pub queues: BTreeMap<u16, VecDeque<(u64, Publication)>>,
    pub bytes: usize,
}

#[derive(Default)]
pub(super) struct Pushes {
    /// Pushes created in this turn, by the recipient's core.
    pub outgoing: BTreeMap<u16, Vec<Push>>,
    /// Pushes for this core's clients, each with the sending core.
    pub incoming: VecDeque<(u16, Push)>,
}

impl Pushes {
    pub(super) fn is_empty(&self) -> bool {
        self.outgoing.is_empty() && self.incoming.is_empty()
    }

    pub(super) fn add(&mut self, to: Client, body: PushBody, bytes: usize) {
        let push = Push { to, body, bytes: bytes + DELIVERY_BYTES_MIN };
        self.outgoing.entry(to.core).or_default().push(push);
    }

    pub(super) fn invalidate(
        &mut self,
        tracker: Client,
        tracking: &Tracking,
        keys: Option<Arc<[Name]>>,
    ) {
        let to = tracking.redirect.map_or(tracker, |(_, target)| target);
        let names = keys.as_deref().unwrap_or_default();
        let bytes = size_of_val(names) + names.iter().map(|key| key.len()).sum::<usize>();
        self.add(to, PushBody::Invalidate { tracker, keys }, bytes);
    }

    pub(super) fn receive(&mut self, from: u16, pushes: Vec<Push>) {
        self.incoming.extend(pushes.into_iter().map(|push| (from, push)));
    }
}
