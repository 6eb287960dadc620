//! Runs a whole operation on another core (ADR 69): at the owner of its only shard, or in a *pooled
//! trip* at core 0, which borrows the shards once for the clients of all cores.
//!
//! That core makes one attempt. If it needs another shard or more time, it is undone, and the
//! client's core borrows the shards itself. The client's next command waits until then.

use std::sync::Arc;

use base::limits::SCRIPT_SLICE_NS_MAX;
use base::placement::{ShardSet, add_shard};
use engine::args::{Args, OwnedArgs};
use engine::command::call::Run;
use engine::command::spec::CommandSpec;
use engine::reply::Reply;
use replication::fault::{Fault, is_injected};

use super::slice::{Halt, JobSlice};
use crate::clients::waiting_room::QueuedWork;
use crate::connection::login::Login;
use crate::connection::replies::take_long_body;
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, STAND_IN_CONN};
use crate::context::COORDINATOR;
use crate::core::Core;
use crate::crossing::gatherings::Purpose;
use crate::jobs::job::Job;
use crate::jobs::timer::Timer;
use crate::mesh::delegation::{Delegation, DelegationResult};
use crate::mesh::message::{ForwardedHead, Gather};
use crate::store::custody::Loan;

pub(super) fn can_delegate(
    core: &mut Core,
    connection: &Connection,
    (spec, args): (&CommandSpec, Args<'_>),
    needed: &[u16],
) -> bool {
    match &connection.transaction {
        _ if needed.iter().all(|shard| core.context.owns_shard((*shard).into())) => false,
        _ if needed.len() > 1 && core.replication.leadership.routes_by_slot() => false,
        None if spec.is_script() => {
            core.scripts.mark_used(spec, args).is_some_and(|it| !it.is_long)
        }
        None => spec.names_keys() && args.span_bytes() < core.context.settings.shared_bytes_min,
        Some(transaction) => {
            let is_long = transaction.is_long(core.context.config.large.command_elements);
            transaction.can_run_as_job() && transaction.db.is_none() && !is_long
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
    let target_core = if needed.len() > 1 { COORDINATOR } else { core.context.owner_of(shard) };
    let header =
        ForwardedHead { reads_replica: false, ..core.forward_header(connection, spec, shard) };
    connection.expect_forwarded(header.ticket, false, command.bytes());
    let delegation = Delegation {
        origin: core.context.id,
        head: header,
        needed_shards: needed,
        follows_commands,
        command,
        transaction: connection.transaction.take(),
        user: Arc::clone(connection.login.user()),
        acl_revision: core.context.system.released.revision(),
        client_id: connection.client_id,
        addresses: (connection.peer, connection.local),
        client_name: connection.name.clone(),
        result: None,
    };
    core.scatters.delegated += 1;
    core.context.outbox.add_delegation(target_core, Box::new(delegation));
}

impl Core {
    /// Whether pooled operations wait, and no trip is under way for them.
    pub(crate) fn needs_pooled_trip(&self) -> bool {
        !self.scatters.pooled.is_empty()
            && !self.gatherings.has_request(|purpose| matches!(purpose, Purpose::Pool { .. }))
    }

    pub(crate) fn on_delegations(&mut self, delegations: Vec<Box<Delegation>>) {
        for delegation in delegations {
            let shard = delegation.head.shard;
            if delegation.result.is_some() {
                on_result(self, *delegation);
            } else if !can_serve(self, &delegation.head) {
                decline(self, delegation);
            } else if delegation.needed_shards.len() > 1 {
                self.scatters.pooled.push(delegation);
                self.scatters.is_active = true;
            } else {
                self.waiting.park(shard, QueuedWork::Delegated(delegation));
                self.run_shard_queue(shard);
            }
            self.run_ready();
        }
    }
}

fn can_serve(core: &Core, header: &ForwardedHead) -> bool {
    header.period == core.replication.leadership.epoch()
        && !core.replication.must_refuse(&core.context, header)
}

/// Returns an operation to its client's core without running it.
pub(super) fn decline(core: &mut Core, mut delegation: Box<Delegation>) {
    delegation.result = Some(DelegationResult::NotRun);
    core.context.outbox.add_delegation(delegation.origin, delegation);
}

pub(super) fn start_pooled_trip(core: &mut Core) {
    if !core.needs_pooled_trip() {
        return;
    }
    let mut wanted = ShardSet::new();
    for delegation in &core.scatters.pooled {
        if wanted.len() == core.context.shard_count() {
            break;
        }
        delegation.needed_shards.iter().for_each(|shard| add_shard(&mut wanted, *shard));
    }
    core.borrow(Purpose::Pool { claimed: core.scatters.pooled.len() }, &wanted, Loan::default());
}

/// Runs the pooled operations. The first `claimed` were queued when the trip began.
pub(super) fn run_pooled_trip(core: &mut Core, loan: Loan, gather: &Gather, claimed: usize) {
    let pooled = std::mem::take(&mut core.scatters.pooled);
    if gather.is_turned_back || gather.has_skipped {
        core.return_loan(loan);
        return pooled.into_iter().for_each(|delegation| decline(core, delegation));
    }
    core.run_trip(loan, |core, held| {
        let mut may_continue = !core.store.has_ready_waiters(held);
        for (index, delegation) in pooled.into_iter().enumerate() {
            let has_shards = || {
                held.len() == core.context.shard_count()
                    || delegation.needed_shards.iter().all(|it| held.binary_search(it).is_ok())
            };
            if may_continue && (index < claimed || !delegation.follows_commands) && has_shards() {
                run(core, delegation, held);
                core.serve_blocked_clients();
                may_continue = core.context.budget.has_room_for_others()
                    && !core.waiting.has_deferred_keys()
                    && !core.store.has_large_entry(&core.context, held);
            } else {
                core.scatters.pooled.push(delegation);
            }
        }
    });
}

/// Runs an operation on the `held` shards, and returns it to its origin.
pub(super) fn run(core: &mut Core, mut delegation: Box<Delegation>, held: &[u16]) {
    let Delegation { head: header, user, client_id, addresses: (peer, local), .. } = &*delegation;
    let mut stand_in = core.scatters.stand_in_client.take().unwrap_or_else(|| {
        Box::new(Connection::new(
            STAND_IN_CONN,
            0,
            *peer,
            *local,
            Login::new(user, true),
            core.context.now,
        ))
    });
    if !Arc::ptr_eq(stand_in.login.user(), user) {
        stand_in.login.set_user(user);
    }
    (stand_in.client_id, stand_in.peer, stand_in.local) = (*client_id, *peer, *local);
    (stand_in.db, stand_in.protocol, stand_in.no_touch) =
        (header.db, header.protocol, header.no_touch);
    (stand_in.last_command, stand_in.commands_total) = (Some(header.spec), 0);
    stand_in.name.clone_from(&delegation.client_name);
    stand_in.transaction = delegation.transaction.take();
    let is_refused = !can_serve(core, &delegation.head)
        || delegation.acl_revision != core.context.system.released.revision()
        || core.context.pause.is_on()
        || stand_in.transaction.as_ref().is_some_and(|it| core.exec_error(it).is_some());
    delegation.result = Some(if is_refused {
        DelegationResult::NotRun
    } else {
        try_execute(core, &mut stand_in, &delegation, held)
    });
    core.context.spend_forwarded(1);
    delegation.transaction = stand_in.transaction.take();
    core.scatters.stand_in_client =
        Some(stand_in).filter(|it| it.memory_bytes() <= base::limits::FORWARDED_BYTES_MAX);
    core.context.outbox.add_delegation(delegation.origin, delegation);
}

fn try_execute(
    core: &mut Core,
    stand_in: &mut Connection,
    delegation: &Delegation,
    held: &[u16],
) -> DelegationResult {
    let (spec, args) = (delegation.head.spec, delegation.command.as_args());
    // An engine command is counted when it executes.
    let (is_counted, timer) = (matches!(spec.run, Run::Server(_)), Timer::new(SCRIPT_SLICE_NS_MAX));
    let timing = is_counted.then(|| core.context.start_timing(spec, args)).flatten();
    let mut job = core.new_job(stand_in);
    let slice =
        JobSlice { core, connection: stand_in, job: &mut job, held: Some(held), timer, halt: None };
    let result = match slice.run(spec, args) {
        // With per-shard leaders, a leader change would replace the reply with an error but not
        // stop the Pub/Sub messages. So the client's core runs this operation itself.
        Ok(()) if !job.publications.is_empty() && core.replication.leadership.routes_by_slot() => {
            DelegationResult::NotRun
        }
        Ok(()) => {
            if let Some(slow) =
                timing.and_then(|it| core.context.record_command(it, spec, args, job.replies.len()))
            {
                core.context.log_slow(stand_in, slow);
            }
            return commit_and_reply(core, stand_in, delegation, job);
        }
        Err(Halt::NeedsShards { shards, .. }) => DelegationResult::NeedsOtherShards(shards),
        Err(Halt::LargeCommand(command)) => {
            core.context.uncount_command(command.spec);
            DelegationResult::NotRun
        }
        Err(Halt::OutOfTime | Halt::Failed(_)) => DelegationResult::NotRun,
    };
    if is_injected(Fault::StrayKept) {
        core.drop_undo_logs(&std::mem::take(&mut job.touched));
        core.store.touch_changed(&core.context, held);
    }
    core.undo_job(&mut job, stand_in.db);
    if is_counted {
        core.context.uncount_command(spec);
    }
    result
}

fn commit_and_reply(
    core: &mut Core,
    stand_in: &Connection,
    delegation: &Delegation,
    mut job: Box<Job>,
) -> DelegationResult {
    core.drop_undo_logs(&job.touched);
    let mut reply = std::mem::take(&mut core.waiting.forwards.reply_buffer);
    let mut body = None;
    match stand_in.transaction {
        Some(_) => Reply::new(&mut reply, stand_in.protocol).array(job.ends.len()),
        None => body = take_long_body(&mut job.replies, core.context.settings.shared_bytes_min),
    }
    reply.extend_from_slice(&job.replies);
    let (origin, header, answer) =
        (delegation.origin, &delegation.head, (&reply[..], body.as_ref()));
    if core.gatherings.is_running() {
        core.store.link_entries(&job.touched);
        for &shard in &job.touched {
            if let Some((index, _)) = core.store.fence_of(&core.context, shard)
                && !is_injected(Fault::PooledUnfenced)
            {
                core.gatherings.note_foreign(shard, index);
            }
        }
        core.gatherings.remote_replies.entry(origin).or_default().push(
            header.conn,
            header.ticket,
            answer,
        );
        core.context.budget.spend_answer(reply.len() + body.as_ref().map_or(0, |body| body.len()));
    } else {
        core.hold_remote_reply(origin, header, answer, &job.touched);
    }
    core.waiting.forwards.recycle_buffer(reply);
    core.end_operation(&job.touched);
    let publications = std::mem::take(&mut job.publications);
    let touched = std::mem::take(&mut job.touched);
    core.scripts.keep(job);
    DelegationResult::Done {
        publications,
        command_count: stand_in.commands_total,
        touched_shards: touched,
    }
}

/// Handles the result at the client's core. An operation that did not run is queued again.
fn on_result(core: &mut Core, delegation: Delegation) {
    let Delegation {
        head: header,
        needed_shards: mut needed,
        command,
        transaction,
        result: Some(result),
        ..
    } = delegation
    else {
        return;
    };
    core.scatters.delegated -= 1;
    let Some(mut connection) = core.clients.connections.take(header.conn) else {
        if !matches!(result, DelegationResult::Done { .. }) {
            core.clients.connections.on_late_answer(header.conn);
        }
        return;
    };
    let is_awaited = matches!(core.waiting.leave(&mut connection), Waiting::Delegation);
    match result {
        _ if !is_awaited => {}
        DelegationResult::Done {
            publications,
            command_count: commands,
            touched_shards: touched,
        } => {
            if needed.len() > 1 && header.spec.is_script() {
                let declared = core.store.shards_needed(header.spec, command.as_args());
                if let Some(hints) = core.scripts.mark_used(header.spec, command.as_args()) {
                    hints.record_run(touched.iter().any(|shard| !declared.contains(shard)));
                }
            }
            core.context.stats.delegated += 1;
            connection.commands_total += commands;
            let Core { context, store, waiting, pubsub, .. } = core;
            pubsub.transaction_messages = publications;
            pubsub.publish_after_commit(context, store, waiting, &mut connection);
        }
        _ if connection.closing => connection.replies.open_answer(header.ticket),
        DelegationResult::NotRun | DelegationResult::NeedsOtherShards(_) => {
            connection.replies.open_answer(header.ticket);
            connection.transaction = transaction;
            if let DelegationResult::NeedsOtherShards(shards) = result {
                shards.into_iter().for_each(|shard| add_shard(&mut needed, shard));
            }
            let reason = match header.period == core.replication.leadership.epoch() {
                true => Waiting::Trip { command, needed },
                false => Waiting::Release { command },
            };
            core.waiting.enter(&mut connection, reason);
        }
    }
    core.reschedule_connection(connection);
}
