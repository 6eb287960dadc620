//! Runs a whole operation on another core (ADR 69): at the owner of its only shard, or in a *pooled
//! trip* at the coordinator, which borrows the shards once for the clients of all cores.
//!
//! That core makes one attempt. If it needs another shard or more time, it is undone, and the
//! operation takes a trip from its client's core. The client's next command waits until then.

use std::sync::Arc;

use base::limits::SCRIPT_SLICE_NS_MAX;
use base::placement::{ShardSet, add_shard};
use engine::args::{Args, OwnedArgs};
use engine::command::call::Run;
use engine::command::spec::CommandSpec;
use engine::reply::Reply;
use replication::fault::{Fault, is_planted};

use super::slice::{Halt, Slice};
use crate::clients::waiting_room::Parked;
use crate::connection::login::Login;
use crate::connection::replies::take_long_body;
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, GUEST};
use crate::context::COORDINATOR;
use crate::core::Core;
use crate::jobs::job::Job;
use crate::jobs::timer::Timer;
use crate::mesh::delegation::{Delegated, Delegation};
use crate::mesh::message::{ForwardedHead, Gather};

pub(super) fn is_possible(
    core: &mut Core,
    connection: &Connection,
    (spec, args): (&CommandSpec, Args<'_>),
    needed: &[u16],
) -> bool {
    match &connection.transaction {
        _ if needed.iter().all(|shard| core.context.is_home((*shard).into())) => false,
        _ if needed.len() > 1 && core.replication.leadership.routes_by_slot() => false,
        None if spec.is_script() => core.scripts.note_use(spec, args).is_some_and(|it| !it.is_long),
        None => spec.names_keys() && args.span_bytes() < core.context.settings.shared_bytes_min,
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
    needed: ShardSet,
) {
    let (shard, follows_commands) = (needed[0], connection.replies.awaited_of_cores() > 0);
    let to = if needed.len() > 1 { COORDINATOR } else { core.context.home_of(shard) };
    let head = ForwardedHead { reads_replica: false, ..core.head_of(connection, spec, shard) };
    connection.expect_forwarded(head.ticket, false, command.bytes());
    let delegation = Delegation {
        origin: core.context.id,
        head,
        needed,
        follows_commands,
        command,
        transaction: connection.transaction.take(),
        user: Arc::clone(connection.login.user()),
        revision: core.context.system.released.revision(),
        client_id: connection.client_id,
        addresses: (connection.peer, connection.local),
        name: connection.name.clone(),
        result: None,
    };
    core.scatters.delegated += 1;
    core.context.outbox.add_delegation(to, Box::new(delegation));
}

impl Core {
    pub(crate) fn on_delegations(&mut self, delegations: Vec<Box<Delegation>>) {
        for delegation in delegations {
            let shard = delegation.head.shard;
            if delegation.result.is_some() {
                on_return(self, *delegation);
            } else if !is_served(self, &delegation.head) {
                decline(self, delegation);
            } else if delegation.needed.len() > 1 {
                self.scatters.pooled.push(delegation);
                self.scatters.is_active = true;
            } else {
                self.waiting.park(shard, Parked::Delegated(delegation));
                self.run_parked(shard);
            }
            self.run_ready();
        }
    }
}

fn is_served(core: &Core, head: &ForwardedHead) -> bool {
    head.period == core.replication.leadership.period()
        && !core.replication.must_refuse(&core.context, head)
}

pub(super) fn decline(core: &mut Core, mut delegation: Box<Delegation>) {
    delegation.result = Some(Delegated::NotRun);
    core.context.outbox.add_delegation(delegation.origin, delegation);
}

pub(super) fn start_pooled_trip(core: &mut Core) {
    let Core { context, scatters, gatherings, replication, .. } = core;
    if !scatters.needs_pooled_trip() {
        return;
    }
    let mut wanted = ShardSet::new();
    for delegation in &scatters.pooled {
        if wanted.len() == context.shard_count() {
            break;
        }
        delegation.needed.iter().for_each(|shard| add_shard(&mut wanted, *shard));
    }
    gatherings.last_id += 1;
    scatters.pooled_trip = Some((gatherings.last_id, scatters.pooled.len()));
    let gather = Gather::new(
        context.id,
        gatherings.last_id,
        wanted.to_vec(),
        replication.leadership.period(),
    );
    core.start_trip(gather);
}

/// `claimed` operations were queued when the trip began.
pub(super) fn run_pooled_trip(core: &mut Core, gather: Gather, claimed: usize) {
    let pooled = std::mem::take(&mut core.scatters.pooled);
    if !core.may_run(&gather) || gather.has_skipped {
        gather.collected.into_iter().for_each(|shard| core.return_unused(shard));
        return pooled.into_iter().for_each(|delegation| decline(core, delegation));
    }
    let held: ShardSet = gather.collected.iter().map(|shard| shard.id()).collect();
    core.take_in_hand(gather.collected);
    let mut goes_on = !core.store.owes_waiters(&held);
    for (place, delegation) in pooled.into_iter().enumerate() {
        let has_shards = || {
            held.len() == core.context.shard_count()
                || delegation.needed.iter().all(|shard| held.binary_search(shard).is_ok())
        };
        if goes_on && (place < claimed || !delegation.follows_commands) && has_shards() {
            run(core, delegation, &held);
            core.serve_keys();
            goes_on = core.context.budget.has_room_for_others()
                && !core.waiting.has_deferred_keys()
                && !core.store.holds_large_entry(&core.context, &held);
        } else {
            core.scatters.pooled.push(delegation);
        }
    }
    core.send_home(gather.id, &held);
}

/// Runs an operation on the `held` shards, and returns it to its origin.
pub(super) fn run(core: &mut Core, mut delegation: Box<Delegation>, held: &[u16]) {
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
    let is_refused = !is_served(core, &delegation.head)
        || delegation.revision != core.context.system.released.revision()
        || core.context.pause.is_on()
        || guest.transaction.as_ref().is_some_and(|it| core.refuse_transaction(it).is_some());
    delegation.result = Some(if is_refused {
        Delegated::NotRun
    } else {
        attempt(core, &mut guest, &delegation, held)
    });
    core.context.spend_forwarded(1);
    delegation.transaction = guest.transaction.take();
    core.scatters.guest =
        Some(guest).filter(|it| it.memory_bytes() <= base::limits::FORWARDED_BYTES_MAX);
    core.context.outbox.add_delegation(delegation.origin, delegation);
}

fn attempt(
    core: &mut Core,
    guest: &mut Connection,
    delegation: &Delegation,
    held: &[u16],
) -> Delegated {
    let (spec, args) = (delegation.head.spec, delegation.command.as_args());
    // An engine command is counted when it executes.
    let (is_counted, timer) = (matches!(spec.run, Run::Server(_)), Timer::new(SCRIPT_SLICE_NS_MAX));
    let timing = is_counted.then(|| core.context.start_timing(spec, args)).flatten();
    let mut job = core.new_job(guest);
    let slice =
        Slice { core, connection: guest, job: &mut job, held: Some(held), timer, halt: None };
    let result = match slice.run(spec, args) {
        // If the shard's leader changes, an error replaces the reply, but would not stop messages.
        Ok(()) if !job.publications.is_empty() && core.replication.leadership.routes_by_slot() => {
            Delegated::NotRun
        }
        Ok(()) => {
            if let Some(slow) =
                timing.and_then(|it| core.context.note_command(it, spec, args, job.replies.len()))
            {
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
        core.store.touch_changed(&core.context, held);
    }
    core.undo(&mut job, guest.db);
    if is_counted {
        core.context.uncount(spec);
    }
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
    let (origin, head, answer) = (delegation.origin, &delegation.head, (&reply[..], body.as_ref()));
    if core.gatherings.is_running() {
        core.store.link(&job.touched);
        for &shard in &job.touched {
            if let Some((index, _)) = core.store.fence_of(&core.context, shard)
                && !is_planted(Fault::PooledUnfenced)
            {
                core.gatherings.note_foreign(shard, index);
            }
        }
        core.gatherings.answers.entry(origin).or_default().push(head.conn, head.ticket, answer);
        core.context.budget.spend_answer(reply.len() + body.as_ref().map_or(0, |body| body.len()));
    } else {
        core.hold_answer(origin, head, answer, &job.touched);
    }
    core.waiting.forwards.keep_buffer(reply);
    core.end_operation(&job.touched);
    let publications = std::mem::take(&mut job.publications);
    let touched = std::mem::take(&mut job.touched);
    core.scripts.keep(job);
    Delegated::Done { publications, commands: guest.commands_total, touched }
}

/// At the client's core.
fn on_return(core: &mut Core, delegation: Delegation) {
    let Delegation { head, mut needed, command, transaction, result: Some(result), .. } =
        delegation
    else {
        return;
    };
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
        Delegated::Done { publications, commands, touched } => {
            if needed.len() > 1 && head.spec.is_script() {
                let declared = core.store.shards_needed(head.spec, command.as_args());
                if let Some(habits) = core.scripts.note_use(head.spec, command.as_args()) {
                    habits.note_run(touched.iter().any(|shard| !declared.contains(shard)));
                }
            }
            core.context.stats.delegated += 1;
            connection.commands_total += commands;
            let Core { context, store, waiting, pubsub, .. } = core;
            pubsub.in_transaction = publications;
            pubsub.publish_behind(context, store, waiting, &mut connection);
        }
        _ if connection.closing => connection.replies.open_answer(head.ticket),
        Delegated::NotRun | Delegated::Strayed(_) => {
            connection.replies.open_answer(head.ticket);
            connection.transaction = transaction;
            if let Delegated::Strayed(shards) = result {
                shards.into_iter().for_each(|shard| add_shard(&mut needed, shard));
            }
            let reason = match head.period == core.replication.leadership.period() {
                true => Waiting::Trip { command, needed },
                false => Waiting::Release { command },
            };
            core.waiting.enter(&mut connection, reason);
        }
    }
    core.settle(connection);
}
