//! Runs a script or transaction at the owner of its only shard (ADR 69).
//!
//! The owner makes one attempt. If that needs another shard or more time, it is undone, and the
//! operation takes a trip from its client's core. The client's next command waits until then.

use std::sync::Arc;

use base::limits::SCRIPT_SLICE_NS_MAX;
use base::placement::{ShardSet, add_shard};
use engine::args::{Args, OwnedArgs};
use engine::command::spec::CommandSpec;
use engine::reply::Reply;
use replication::fault::{Fault, is_planted};

use super::slice::{Halt, Slice};
use crate::clients::waiting_room::Parked;
use crate::connection::login::Login;
use crate::connection::replies::take_long_body;
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, GUEST};
use crate::core::Core;
use crate::jobs::job::Job;
use crate::jobs::timer::Timer;
use crate::mesh::delegation::{Delegated, Delegation};
use crate::mesh::message::ForwardedHead;

pub(super) fn is_possible(
    core: &mut Core,
    connection: &Connection,
    (spec, args): (&CommandSpec, Args<'_>),
    shard: u16,
) -> bool {
    match &connection.transaction {
        _ if core.context.is_home(shard.into()) => false,
        None => spec.is_script() && core.scripts.note_use(spec, args).is_some_and(|it| !it.is_long),
        Some(queued) => {
            let is_long = queued.is_long(core.context.config.large.command_elements);
            queued.keeps_order() && queued.db.is_none() && !is_long
        }
    }
}

pub(super) fn send(
    core: &mut Core,
    connection: &mut Connection,
    (spec, command): (&'static CommandSpec, OwnedArgs),
    shard: u16,
) {
    let head = ForwardedHead { reads_replica: false, ..core.head_of(connection, spec, shard) };
    connection.expect_forwarded(head.ticket, false, command.bytes());
    let delegation = Delegation {
        origin: core.context.id,
        head,
        command,
        transaction: connection.transaction.take(),
        user: Arc::clone(connection.login.user()),
        client_id: connection.client_id,
        addresses: (connection.peer, connection.local),
        name: connection.name.clone(),
        result: Delegated::NotRun,
    };
    core.scatters.delegated += 1;
    core.context.outbox.add_delegation(core.context.home_of(shard), Box::new(delegation));
}

impl Core {
    pub(crate) fn on_delegations(&mut self, delegations: Vec<Box<Delegation>>) {
        for delegation in delegations {
            let shard = delegation.head.shard;
            if delegation.origin == self.context.id {
                on_return(self, *delegation);
            } else if self.replication.must_refuse(&delegation.head) {
                self.context.outbox.add_delegation(delegation.origin, delegation);
            } else {
                self.waiting.park(shard, Parked::Delegated(delegation));
                self.run_parked(shard);
            }
            self.run_ready();
        }
    }
}

/// At the owner, which holds the shard.
pub(super) fn run(core: &mut Core, mut delegation: Box<Delegation>) {
    let Delegation { head, user, client_id, addresses: (peer, local), .. } = &*delegation;
    let mut guest = core.scatters.guest.take().unwrap_or_else(|| {
        Box::new(Connection::new(GUEST, 0, *peer, *local, Login::new(user, true), core.context.now))
    });
    if !Arc::ptr_eq(guest.login.user(), user) {
        guest.login.set_user(user);
    }
    (guest.client_id, guest.peer, guest.local) = (*client_id, *peer, *local);
    (guest.db, guest.protocol, guest.no_touch) = (head.db, head.protocol, head.no_touch);
    (guest.last_command, guest.commands_total) = (Some(head.spec), 0);
    guest.name.clone_from(&delegation.name);
    guest.transaction = delegation.transaction.take();
    let is_refused = core.replication.must_refuse(&delegation.head)
        || core.context.pause.is_on()
        || guest.transaction.as_ref().is_some_and(|it| core.refuse_transaction(it).is_some());
    if !is_refused {
        delegation.result = attempt(core, &mut guest, &delegation);
    }
    delegation.transaction = guest.transaction.take();
    core.scatters.guest =
        Some(guest).filter(|it| it.memory_bytes() <= base::limits::FORWARDED_BYTES_MAX);
    core.context.outbox.add_delegation(delegation.origin, delegation);
}

fn attempt(core: &mut Core, guest: &mut Connection, delegation: &Delegation) -> Delegated {
    let (spec, args) = (delegation.head.spec, delegation.command.as_args());
    let (held, timer) = ([delegation.head.shard], Timer::new(SCRIPT_SLICE_NS_MAX));
    let timing = core.context.start_timing(spec, args);
    let mut job = core.new_job(guest);
    let slice =
        Slice { core, connection: guest, job: &mut job, held: Some(&held), timer, halt: None };
    let result = match slice.run(spec, args) {
        // If the shard's leader changes, an error replaces the reply, but would not stop messages.
        Ok(()) if !job.publications.is_empty() && core.replication.leadership.routes_by_slot() => {
            Delegated::NotRun
        }
        Ok(()) => {
            if let Some(slow) = timing.and_then(|it| core.context.note_command(it, spec, args)) {
                core.context.log_slow(guest, slow);
            }
            return finish(core, guest, delegation, job);
        }
        Err(Halt::Lacks { shards, .. }) => Delegated::Strayed(shards),
        Err(Halt::Large(command)) => {
            core.context.uncount(command.spec);
            Delegated::NotRun
        }
        Err(Halt::Long | Halt::Fails(_)) => Delegated::NotRun,
    };
    if is_planted(Fault::StrayKept) {
        core.drop_undo_logs(&std::mem::take(&mut job.touched));
        core.store.touch_changed(&core.context, &held);
    }
    core.undo(&mut job, guest.db);
    core.context.uncount(spec);
    result
}

fn finish(
    core: &mut Core,
    guest: &Connection,
    delegation: &Delegation,
    mut job: Box<Job>,
) -> Delegated {
    core.drop_undo_logs(&job.touched);
    let mut reply = std::mem::take(&mut core.waiting.forwards.reply);
    let mut body = None;
    match guest.transaction {
        Some(_) => Reply::new(&mut reply, guest.protocol).array(job.ends.len()),
        None => body = take_long_body(&mut job.replies, core.context.settings.shared_bytes_min),
    }
    reply.extend_from_slice(&job.replies);
    core.hold_answer(delegation.origin, &delegation.head, (&reply, body.as_ref()), &job.touched);
    core.waiting.forwards.keep_buffer(reply);
    core.end_operation(&job.touched);
    let publications = std::mem::take(&mut job.publications);
    core.scripts.keep(job);
    Delegated::Done { publications, commands: guest.commands_total }
}

/// At the client's core.
fn on_return(core: &mut Core, delegation: Delegation) {
    let Delegation { head, command, transaction, result, .. } = delegation;
    core.scatters.delegated -= 1;
    let Some(mut connection) = core.clients.connections.take(head.conn) else {
        if !matches!(result, Delegated::Done { .. }) {
            core.clients.connections.on_late_answer(head.conn);
        }
        return;
    };
    let is_awaited = matches!(core.waiting.leave(&mut connection), Waiting::Delegation);
    match result {
        _ if !is_awaited => {}
        Delegated::Done { publications, commands } => {
            core.context.stats.delegated += 1;
            connection.commands_total += commands;
            let Core { context, store, waiting, pubsub, .. } = core;
            pubsub.in_transaction = publications;
            pubsub.publish_behind(context, store, waiting, &mut connection);
        }
        Delegated::NotRun | Delegated::Strayed(_) => {
            connection.replies.open_answer(head.ticket);
            connection.transaction = transaction;
            let mut needed =
                if let Delegated::Strayed(shards) = result { shards } else { ShardSet::new() };
            add_shard(&mut needed, head.shard);
            let reason = match head.period == core.replication.leadership.period() {
                true => Waiting::Trip { command, needed },
                false => Waiting::Release { command },
            };
            core.waiting.enter(&mut connection, reason);
        }
    }
    core.settle(connection);
}
