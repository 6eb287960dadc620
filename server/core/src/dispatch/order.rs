//! A connection's commands take effect in its order (ADR 2), and its writes survive a crash as a
//! prefix (ADR 90).
//!
//! A forwarded command is the only one that may still be waiting to run when the next command of
//! its connection begins. That next command either queues at the same shard, or waits until the
//! shard's owner has confirmed the run. A pipeline over several shards avoids these waits by
//! running in one scatter or trip.
//!
//! A shard's log keeps its own order. So a write needs more only if its connection's last write
//! went to another shard, and could still be lost. It then runs in a transaction with that shard,
//! whose entry may be empty. A round does this for a whole pipeline (`routes/scatter`).

use base::placement::{ShardSet, add_shard};
use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand};
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{READONLY, SYSTEM, WRITE};
use engine::keyspace::Shard;
use faults::Fault;

use crate::clients::waiting_room::QueuedWork;
use crate::connection::Connection;
use crate::connection::order::Proof;
use crate::connection::waiting::Waiting;
use crate::core::Core;
use crate::mesh::message::Message;
use crate::mesh::routing::forward::OrderCheck;

impl Core {
    /// Whether commands on different shards are kept in order now. A follower orders its reads by
    /// read points instead.
    #[inline]
    pub(crate) fn orders_commands(&self) -> bool {
        let Core { context, store, replication, .. } = self;
        store.shards.count() > 1
            && context.config.orders_writes
            && !context.is_ordering_disabled
            && !context.pause.is_read_only()
            && !replication.leadership.routes_by_slot()
            && !replication.leadership.has_lost_leadership()
    }

    /// Whether writes to different shards are kept in order in the logs too.
    #[inline]
    pub(crate) fn orders_writes(&self) -> bool {
        self.store.log.is_some() && self.orders_commands()
    }

    /// Suspends a client whose operation on the `needed` shards could overtake its forwarded
    /// commands. Returns whether it did.
    #[inline(never)]
    pub(super) fn await_forwarded(
        &mut self,
        connection: &mut Connection,
        spec: &CommandSpec,
        args: Args<'_>,
        needed: &[u16],
    ) -> bool {
        let Some(shard) = connection.replies.order.forwarded_shard else { return false };
        // A shard is lent only after the commands that were forwarded to it earlier.
        if connection.replies.awaited_of_cores() == 0
            || self.store.shards.holds(shard.into())
            || !self.orders_commands()
        {
            connection.replies.order.forwarded_shard = None;
            return false;
        }
        // A script may use keys that it has not declared.
        let may_use_keys = !needed.is_empty()
            || matches!(spec.run, Run::Server(ServerCommand::Eval | ServerCommand::Exec));
        let queues_behind = needed.contains(&shard)
            || may_write(connection, spec) && self.earlier_writes(connection).contains(&shard);
        if !may_use_keys
            || queues_behind
            || connection.pieces.is_some()
            || Fault::ForwardedCommandOvertaken.is_injected()
        {
            return false;
        }
        let ticket = self.context.next_ticket();
        let check = OrderCheck { from: self.context.id, shard, conn: connection.id, ticket };
        self.context.outbox.send(self.context.owner_of(shard), Message::OrderCheck(check));
        self.waiting
            .enter(connection, Waiting::Order { command: OwnedArgs::copy_of(args), ticket });
        true
    }

    /// At the shard's owner. A shard that is away may be running the command on a thread.
    pub(crate) fn on_order_check(&mut self, check: OrderCheck) {
        let is_idle =
            self.store.shards.holds(check.shard.into()) && !self.waiting.has_line(check.shard);
        if is_idle || Fault::OrderConfirmedEarly.is_injected() {
            self.confirm_order(check);
        } else {
            self.waiting.park(check.shard, QueuedWork::OrderCheck(check));
        }
    }

    pub(crate) fn confirm_order(&mut self, check: OrderCheck) {
        self.context.outbox.send(check.from, Message::OrderConfirmed(check));
    }

    /// At the client's core. A change of leader may have ended the wait already.
    pub(crate) fn on_order_confirmed(&mut self, check: OrderCheck) {
        if let Some(connection) = self.clients.connections.get_mut(check.conn)
            && matches!(connection.waiting, Waiting::Order { ticket, .. } if ticket == check.ticket)
        {
            connection.replies.order.forwarded_shard = None;
            self.waiting.wake(check.conn);
        }
    }

    /// The shards with which a connection's next write must be linked.
    #[inline]
    pub(crate) fn earlier_writes<'a>(&self, connection: &'a Connection) -> &'a [u16] {
        if self.orders_writes() { &connection.replies.order.written_shards } else { &[] }
    }

    /// Forgets the writes that are durable. With `durability interval` no reply proves that.
    #[inline]
    pub(super) fn forget_durable_writes(&self, connection: &mut Connection) {
        let order = &mut connection.replies.order;
        if !self.store.waits_for_log(&self.context) {
            order.proof = Proof::None;
        } else if order.proof != Proof::Replies {
            order.proof = Proof::AfterNextWrite;
        } else if !order.written_shards.is_empty()
            && !(order.has_outcomes && connection.replies.origin.keeps_replies)
            && !connection.has_unreleased(&self.store.released)
        {
            connection.replies.order.written_shards.clear();
        }
    }

    /// Records a write to one held shard, if it needs no new link to follow the earlier ones.
    #[inline(always)]
    pub(super) fn order_without_link(&self, connection: &mut Connection, shard: u16) -> bool {
        let (order, transactions) = (&mut connection.replies.order, &self.store.transactions);
        match &mut order.written_shards[..] {
            _ if order.has_writes_ahead => return false,
            [last] if *last == shard => {}
            [last] if transactions.is_linked(*last) && transactions.is_linked(shard) => {
                *last = shard
            }
            _ if !self.orders_writes() => {}
            [] => order.written_shards.push(shard),
            _ => return false,
        }
        true
    }

    /// Adds the shards of earlier writes to those of an operation, if it may write.
    #[inline]
    pub(crate) fn add_earlier_writes(
        &self,
        connection: &Connection,
        spec: &CommandSpec,
        shards: &mut ShardSet,
    ) {
        let earlier = self.earlier_writes(connection);
        if !earlier.is_empty() && may_write(connection, spec) {
            for shard in earlier {
                add_shard(shards, *shard);
            }
        }
    }

    /// Runs an operation whose shards are held here, with those of [`Core::add_earlier_writes`].
    ///
    /// The shards are linked first, so a command that blocks or moves to a thread is in order too.
    /// A script links its shards when it ends, since only then they are known.
    #[inline(never)]
    pub(crate) fn run_in_order(
        &mut self,
        connection: &mut Connection,
        (spec, args): (&'static CommandSpec, Args<'_>),
        needed: &[u16],
    ) {
        if self.orders_writes() && !spec.is_script() && may_write(connection, spec) {
            let transaction = connection.transaction.as_ref();
            let written = ShardSet::from(transaction.map_or(needed, |it| &it.shards));
            let mut linked = written.clone();
            self.add_earlier_writes(connection, spec, &mut linked);
            if linked.len() < 2 || self.earlier_writes(connection).is_empty() {
                connection.replies.order.record_write(&written);
            } else if !self.is_refused_by_log(connection, spec) {
                if !Fault::CommandUnordered.is_injected() {
                    self.close_sealed_entries(&linked);
                    self.link_open_entries(&linked);
                }
                connection.replies.order.record_write(&written);
            }
        }
        self.run_locally(connection, spec, args, needed);
    }

    /// Orders a job that has written. It has enlisted the shards of earlier writes in `touched`.
    pub(crate) fn order_job(&mut self, connection: &mut Connection, touched: &[u16]) {
        if touched.len() < 2 || self.earlier_writes(connection).is_empty() {
            return connection.replies.order.record_write(touched);
        }
        if !Fault::ScriptUnordered.is_injected() {
            self.link_open_entries(touched);
        }
        // Any shard of the transaction stands for all. The next job is likeliest to use this one.
        let has_written =
            |it: &&u16| self.store.shards.get((**it).into()).is_some_and(Shard::wrote);
        let last = *touched.iter().find(has_written).unwrap_or(&touched[0]);
        connection.replies.order.record_write(&[last]);
    }

    /// A full log must not grow by the empty entries of refused writes.
    fn is_refused_by_log(&mut self, connection: &Connection, spec: &'static CommandSpec) -> bool {
        let own = [spec];
        let specs = connection.transaction.as_ref().map_or(&own[..], |it| &it.specs);
        specs.iter().any(|spec| self.log_write_error(spec).is_some())
    }

    fn link_open_entries(&mut self, shards: &[u16]) {
        for &shard in shards {
            assert!(self.store.is_available(shard), "a write holds the shards that it follows");
            add_shard(&mut self.store.transactions.linked, shard);
            if self.context.owns_shard(shard.into()) {
                self.store.mark_touched(shard);
            } else if let Some(borrowed) = self.store.shards.get(shard.into()) {
                // A hand-over relies on this core staying busy until the entry is committed.
                self.trips.note_foreign(shard, borrowed.open_index());
            }
        }
    }
}

/// Whether a command, or the transaction that EXEC ends, may change a shard.
#[inline]
pub(crate) fn may_write(connection: &Connection, spec: &CommandSpec) -> bool {
    match &connection.transaction {
        Some(transaction) if matches!(spec.run, Run::Server(ServerCommand::Exec)) => {
            !transaction.failed && transaction.specs.iter().any(|spec| is_writer(spec))
        }
        _ => is_writer(spec),
    }
}

#[inline]
pub(crate) fn is_writer(spec: &CommandSpec) -> bool {
    spec.has(WRITE | SYSTEM) || spec.is_script() && !spec.has(READONLY)
}
