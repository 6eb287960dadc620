//! The connections of one core, found by index and generation.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use base::limits::DEEP_ANSWERS_MAX;
use base::machine::io::ConnId;
use base::machine::line_rate::LineRate;
use base::machine::node::ClientCounts;

use crate::connection::Connection;

/// A connection is taken out while its commands run, so that they can borrow the rest of the core.
#[derive(Default)]
pub struct Connections {
    slots: Vec<Option<Box<Connection>>>,
    count: usize,
    /// The number of clients proxied by other nodes.
    tunnelled: usize,
    /// Total memory of the connections, as last measured.
    bytes: usize,
    /// The number of replies of unknown size that the connections await from other cores.
    unsized_replies: usize,
    /// Closed connections and their unanswered forwarded commands. Those still run, so a pipeline
    /// always executes as a prefix. The client counts towards `maxclients` meanwhile, so
    /// reconnecting cannot pile up work.
    closed_in_flight: HashMap<ConnId, usize>,
    /// Connections beyond `maxclients`, oldest first. They may only administer the server.
    pub(crate) reserved: Vec<ConnId>,
    node_counts: Arc<ClientCounts>,
    /// This core's part of the node's served clients.
    published_count: usize,
    /// Rate limit for logging forced disconnects.
    pub told_of: LineRate<(SocketAddr, &'static str)>,
}

impl Connections {
    pub(crate) fn new(node_counts: Arc<ClientCounts>) -> Connections {
        Connections { node_counts, ..Connections::default() }
    }

    /// Counts the connection that is inserted next, unless the node has `clients_max` already.
    pub(crate) fn try_admit(&mut self, clients_max: usize) -> bool {
        let add = |count| (count < clients_max).then_some(count + 1);
        let has_room =
            self.node_counts.served.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        self.published_count += usize::from(has_room);
        has_room
    }

    fn publish_count(&mut self) {
        let served = self.served();
        let change = served.wrapping_sub(std::mem::replace(&mut self.published_count, served));
        self.node_counts.served.fetch_add(change, Ordering::Relaxed);
    }

    /// Open connections, including one that is taken out.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Clients that count towards `maxclients`: open ones that are not proxied by another node, and
    /// closed ones with commands in flight on other cores.
    pub fn served(&self) -> usize {
        self.count - self.tunnelled - self.reserved.len() + self.closed_in_flight.len()
    }

    pub(crate) fn served_by_node(&self) -> usize {
        self.node_counts.served.load(Ordering::Relaxed)
    }

    /// A connection that was taken out goes to another core. It still counts for the node.
    pub(crate) fn on_moved_out(&mut self, connection: &Connection) {
        self.published_count -= 1;
        self.on_closed(connection);
    }

    pub(crate) fn on_moved_in(&mut self, connection: Connection) {
        self.published_count += 1;
        self.insert(Connection { noted_bytes: 0, noted_answers: 0, ..connection });
    }

    pub(crate) fn tunnelled_to_node(&self) -> usize {
        self.node_counts.tunnelled.load(Ordering::Relaxed)
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Total memory of all connections, as last measured.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether few enough replies are awaited from other cores for a client to pipeline deeper.
    pub(crate) fn has_room_for_pipelines(&self) -> bool {
        self.unsized_replies < DEEP_ANSWERS_MAX
    }

    /// Updates a connection's memory usage.
    #[inline]
    pub fn note(&mut self, id: ConnId) {
        let slot = self.slots.get_mut(id.index as usize).and_then(Option::as_deref_mut);
        if let Some(connection) = slot {
            update_memory_total(&mut self.bytes, connection);
        }
    }

    pub fn insert(&mut self, connection: Connection) {
        let mut connection = connection;
        update_memory_total(&mut self.bytes, &mut connection);
        if connection.is_tunnelled() {
            self.tunnelled += 1;
            self.node_counts.tunnelled.fetch_add(1, Ordering::Relaxed);
        }
        let index = connection.id.index as usize;
        if self.slots.len() <= index {
            self.slots.resize_with(index + 1, || None);
        }
        assert!(self.slots[index].is_none(), "a new connection's slot is empty");
        self.slots[index] = Some(Box::new(connection));
        self.count += 1;
        self.publish_count();
    }

    pub fn take(&mut self, id: ConnId) -> Option<Box<Connection>> {
        let slot = self.slots.get_mut(id.index as usize)?;
        if slot.as_ref().is_some_and(|connection| connection.id == id) {
            return slot.take();
        }
        None
    }

    /// Puts back what [`Connections::take`] gave.
    pub fn put_back(&mut self, mut connection: Box<Connection>) {
        let index = connection.id.index as usize;
        update_memory_total(&mut self.bytes, &mut connection);
        let unsized_replies = connection.replies.unsized_answers();
        self.unsized_replies += unsized_replies;
        self.unsized_replies -= std::mem::replace(&mut connection.noted_answers, unsized_replies);
        debug_assert!(self.slots[index].is_none());
        self.slots[index] = Some(connection);
    }

    /// Accounts for closing a connection that was taken out.
    pub fn on_closed(&mut self, connection: &Connection) {
        self.count -= 1;
        self.reserved.retain(|id| *id != connection.id);
        if connection.is_tunnelled() {
            self.tunnelled -= 1;
            self.node_counts.tunnelled.fetch_sub(1, Ordering::Relaxed);
        }
        self.bytes -= connection.noted_bytes;
        self.unsized_replies -= connection.noted_answers;
        let pending = connection.replies.awaited_of_cores();
        if pending > 0 {
            self.closed_in_flight.insert(connection.id, pending);
        }
        self.publish_count();
    }

    /// Handles another core's reply to a closed connection.
    pub(crate) fn on_late_answer(&mut self, id: ConnId) {
        if let Some(pending) = self.closed_in_flight.get_mut(&id) {
            *pending -= 1;
            if *pending == 0 {
                self.closed_in_flight.remove(&id);
                self.publish_count();
            }
        }
    }

    /// Stops waiting for replies to closed connections.
    pub(crate) fn forget_departed(&mut self) {
        self.closed_in_flight.clear();
        self.publish_count();
    }

    pub fn get(&self, id: ConnId) -> Option<&Connection> {
        self.slots.get(id.index as usize)?.as_deref().filter(|connection| connection.id == id)
    }

    pub fn get_mut(&mut self, id: ConnId) -> Option<&mut Connection> {
        let connection = self.slots.get_mut(id.index as usize)?.as_deref_mut()?;
        (connection.id == id).then_some(connection)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Connection> {
        self.slots.iter().flatten().map(|connection| &**connection)
    }

    /// The connections in `count` slots from `first` on, and whether more slots follow.
    pub fn piece(&self, first: usize, count: usize) -> (impl Iterator<Item = &Connection>, bool) {
        let rest = self.slots.get(first..).unwrap_or_default();
        (rest.iter().take(count).flatten().map(|connection| &**connection), rest.len() > count)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Connection> {
        self.slots.iter_mut().flatten().map(|connection| &mut **connection)
    }
}

#[inline]
fn update_memory_total(total_bytes: &mut usize, connection: &mut Connection) {
    let current_bytes = connection.memory_bytes();
    *total_bytes = *total_bytes + current_bytes
        - std::mem::replace(&mut connection.noted_bytes, current_bytes);
}
