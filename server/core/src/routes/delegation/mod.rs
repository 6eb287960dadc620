//! A whole operation runs on another core (ADR 69): at the owner of its only shard, or in a trip of
//! core 0, which `pool` shares among the clients of all cores. `link` orders an operation on one
//! shard after its client's earlier writes.
//!
//! Gain: scripts on different shards run in parallel. In the model, 16 cores serve 7 times as many.
//!
//! That core makes one attempt. If it needs another shard, more time or the client's connection, it
//! is undone, and takes a trip from the client's core. The client's next command waits until then.

pub(crate) mod link;
pub(crate) mod pool;
pub(crate) mod state;

use std::sync::Arc;

use base::limits::SCRIPT_SLICE_NS_MAX;
use base::placement::{ShardSet, add_shard};
use engine::args::{Args, OwnedArgs};
use engine::command::call::Run;
use engine::command::spec::CommandSpec;
use engine::command::table::find_command;
use engine::reply::Reply;
use faults::Fault;

use crate::clients::waiting_room::QueuedWork;
use crate::connection::replies::take_long_body;
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, Transaction};
use crate::context::COORDINATOR;
use crate::context::Context;
use crate::context::counting::LoggedClient;
use crate::core::Core;
use crate::dispatch::admission::checks::{Operation, can_serve, check};
use crate::dispatch::completion::HeldReply;
use crate::dispatch::order::{is_writer, may_write};
use crate::long_jobs::job::Job;
use crate::mesh::routing::delegation::{Delegation, DelegationResult};
use crate::mesh::routing::forward::ForwardedHead;
use crate::metrics::counters::Counter;
use crate::routes::job::slice::{Halt, JobClient, JobSlice};

/// The way of a delegated operation.
#[derive(Clone, Copy)]
pub(crate) enum Way {
    /// To the owner of its only shard.
    Owner,
    /// To the owner of this shard, after a round that links it with the other needed ones.
    Linked(u16),
    /// To the coordinator's next trip.
    Pooled,
}

/// `needed` includes the shards of the client's earlier writes. `None`: the client's own trip.
pub(crate) fn choose_way(
    core: &mut Core,
    connection: &Connection,
    spec: &CommandSpec,
    args: Args<'_>,
    needed: &[u16],
) -> Option<Way> {
    let earlier = if may_write(connection, spec) { core.earlier_writes(connection) } else { &[] };
    let way = match needed {
        _ if needed.iter().all(|shard| core.context.owns_shard((*shard).into())) => return None,
        [_] if earlier.is_empty() || earlier == needed => Way::Owner,
        _ if core.replication.leadership.routes_by_slot() => return None,
        // Trips of different cores exclude each other, so a contended node pools them.
        _ if earlier.is_empty() => {
            (core.context.now.mono_ns < core.delegations.pools_until_ns).then_some(Way::Pooled)?
        }
        _ => match core.own_shards(connection, spec, args)[..] {
            [shard] if earlier.iter().chain([&shard]).all(|it| needed.contains(it)) => {
                Way::Linked(shard)
            }
            _ => return None,
        },
    };
    can_run_without_client(core, connection, spec, args).then_some(way)
}

fn can_run_without_client(
    core: &mut Core,
    connection: &Connection,
    spec: &CommandSpec,
    args: Args<'_>,
) -> bool {
    match &connection.transaction {
        // A delegation carries the user's rights, but not the bar of an incomplete database.
        _ if crate::admin::bars::is_kept_out(connection) => false,
        None if spec.is_script() => {
            core.scripts.mark_used(spec, args).is_some_and(|it| it.allows_delegation())
        }
        None => spec.names_keys() && args.span_bytes() < core.context.settings.shared_bytes_min,
        Some(transaction) => {
            let is_long = transaction.is_long(core.context.config.large.command_elements);
            let allows = |(spec, args)| {
                core.scripts.mark_used(spec, args).is_some_and(|it| it.allows_delegation())
            };
            transaction.can_run_as_job()
                && transaction.db.is_none()
                && !is_long
                && scripts_of(transaction).all(allows)
        }
    }
}

fn scripts_of(transaction: &Transaction) -> impl Iterator<Item = (&'static CommandSpec, Args<'_>)> {
    let commands = if transaction.has_script { transaction.commands() } else { &[] };
    commands.iter().map(OwnedArgs::as_args).filter_map(|args| {
        find_command(args).ok().filter(|spec| spec.is_script()).map(|spec| (spec, args))
    })
}

pub(crate) fn send(
    core: &mut Core,
    connection: &mut Connection,
    (spec, command): (&'static CommandSpec, OwnedArgs),
    (way, needed): (Way, ShardSet),
) {
    let shard = if let Way::Linked(shard) = way { shard } else { needed[0] };
    let follows_commands = connection.replies.awaited_of_cores() > 0;
    let defers_messages = core.must_defer_messages(connection, spec);
    let header =
        ForwardedHead { reads_replica: false, ..core.forward_header(connection, spec, shard) };
    connection.expect_forwarded(header.ticket, false, command.bytes());
    let delegation = Box::new(Delegation {
        origin: core.context.id,
        head: header,
        needed_shards: needed,
        follows_commands,
        defers_messages,
        command,
        transaction: connection.transaction.take(),
        user: Arc::clone(connection.login.user()),
        acl_revision: core.context.system.released.revision(),
        client_id: connection.client_id,
        addresses: (connection.peer, connection.local),
        result: None,
    });
    core.delegations.sent += 1;
    match way {
        Way::Owner => core.context.outbox.add_delegation(core.context.owner_of(shard), delegation),
        Way::Linked(_) => link::send(core, delegation),
        Way::Pooled => core.context.outbox.add_delegation(COORDINATOR, delegation),
    }
}

impl Core {
    pub(crate) fn on_delegations(&mut self, delegations: Vec<Box<Delegation>>) {
        for delegation in delegations {
            if delegation.result.is_some() {
                on_result(self, *delegation);
            } else if !self.store.shards.may_have_cold_values {
                self.accept_delegation(delegation);
            } else if let Some(delegation) = super::cold::suspend_delegation(self, delegation) {
                self.accept_delegation(delegation);
            }
            self.run_ready();
        }
    }

    pub(crate) fn accept_delegation(&mut self, delegation: Box<Delegation>) {
        let shard = delegation.head.shard;
        if !can_serve(self, &delegation.head) {
            decline(&mut self.context, delegation);
        } else if delegation.needed_shards.len() > 1 {
            self.delegations.pooled.push(delegation);
            self.scatters.is_active = true;
        } else {
            self.waiting.park(shard, QueuedWork::Delegated(delegation));
            self.run_shard_queue(shard);
        }
    }
}

/// Returns an operation to its client's core without running it.
pub(crate) fn decline(context: &mut Context, mut delegation: Box<Delegation>) {
    delegation.result = Some(DelegationResult::NotRun);
    context.outbox.add_delegation(delegation.origin, delegation);
}

/// Runs an operation on the `held` shards, and returns it to its origin.
pub(crate) fn run(core: &mut Core, mut delegation: Box<Delegation>, held: &[u16]) {
    delegation.result = Some(match check(core, Operation::Delegated(&delegation)) {
        Ok(()) => try_execute(core, &delegation, held),
        Err(_) => DelegationResult::NotRun,
    });
    core.context.spend_forwarded(1);
    core.context.outbox.add_delegation(delegation.origin, delegation);
}

fn try_execute(core: &mut Core, delegation: &Delegation, held: &[u16]) -> DelegationResult {
    let (head, args) = (delegation.head, delegation.command.as_args());
    // An engine command is counted when it executes.
    let started = matches!(head.spec.run, Run::Server(_))
        .then(|| core.context.start_command(head.spec, args));
    let mut job = core.new_job(delegation.transaction.as_ref(), head.db);
    let client = JobClient::Remote { delegation, head, script_calls: 0 };
    let mut slice = JobSlice::new(core, client, &mut job, Some(held), SCRIPT_SLICE_NS_MAX);
    let (result, command_count) = (slice.run(head.spec, args), *slice.client.command_count());
    let result = match result {
        // With per-shard leaders, a leader change would replace the reply with an error but not
        // stop the Pub/Sub messages. So the client's core runs this operation itself.
        Ok(()) if !job.publications.is_empty() && core.replication.leadership.routes_by_slot() => {
            DelegationResult::NotRun
        }
        Ok(()) if job.logs_messages && delegation.defers_messages => DelegationResult::NotRun,
        Ok(()) => {
            if let Some(started) = started {
                let client = LoggedClient::remote(delegation.origin, &head);
                core.context.complete_command(started, head.spec, args, job.replies.len(), client);
            }
            core.drop_undo_logs(&job.touched);
            let logged_bytes = core.log_job_messages(&mut job);
            commit_and_reply(core, delegation, &mut job);
            let publications = std::mem::take(&mut job.publications);
            let touched_shards = std::mem::take(&mut job.touched);
            core.scripts.keep(job);
            return DelegationResult::Done {
                publications,
                logged_bytes,
                command_count,
                touched_shards,
            };
        }
        Err(Halt::NeedsShards { shards, .. }) => DelegationResult::NeedsOtherShards(shards),
        Err(Halt::OutOfTime | Halt::LargeCommand(_) | Halt::Failed(_)) => DelegationResult::NotRun,
    };
    if Fault::StrayKept.is_injected() {
        core.drop_undo_logs(&std::mem::take(&mut job.touched));
        core.store.touch_changed(&core.context, held);
    }
    core.undo_job(&mut job, head.db);
    result
}

fn commit_and_reply(core: &mut Core, delegation: &Delegation, job: &mut Job) {
    let (origin, head) = (delegation.origin, &delegation.head);
    let (mut buffer, mut body) = (std::mem::take(&mut core.waiting.forwards.reply_buffer), None);
    match delegation.transaction {
        Some(_) if job.rollback.is_some() => {}
        Some(_) => Reply::new(&mut buffer, head.protocol).array(job.ends.len()),
        None => body = take_long_body(&mut job.replies, core.context.settings.shared_bytes_min),
    }
    buffer.extend_from_slice(&job.replies);
    let answer = (&buffer[..], body.as_ref());
    let reply = match core.trips.is_running() {
        true => HeldReply::Pooled { core: origin, head, answer },
        false => HeldReply::Remote { core: origin, head, answer },
    };
    core.complete_operation(reply, &job.touched);
    core.waiting.forwards.recycle_buffer(buffer);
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
    core.delegations.sent -= 1;
    let Some(mut connection) = core.clients.connections.take(header.conn) else {
        if !matches!(result, DelegationResult::Done { .. }) {
            core.clients.connections.on_late_answer(header.conn);
        }
        return;
    };
    // A deposed leader's client has stopped waiting, and may have sent later commands.
    let is_awaited = matches!(connection.waiting, Waiting::Delegation)
        && connection.replies.origin.ticket() == header.ticket;
    if is_awaited {
        core.waiting.leave(&mut connection);
    }
    match result {
        _ if !is_awaited => {}
        DelegationResult::Done {
            publications,
            logged_bytes,
            command_count: commands,
            touched_shards: touched,
        } => {
            if needed.len() > 1 && header.spec.is_script() {
                let declared = core.store.shards_needed(header.spec, command.as_args());
                if let Some(hints) = core.scripts.mark_used(header.spec, command.as_args()) {
                    hints.record_run(touched.iter().any(|shard| !declared.contains(shard)));
                }
            }
            let mut queued = transaction.iter().flat_map(|it| &it.specs);
            if core.orders_writes() && (is_writer(header.spec) || queued.any(|it| is_writer(it))) {
                connection.replies.order.record_write(&touched);
            } else if core.orders_writes() && connection.replies.origin.keeps_replies {
                // A later write must not survive without this operation's outcome.
                touched.iter().for_each(|shard| connection.replies.order.record_outcome(*shard));
            }
            core.context.counters.add(Counter::Delegated, 1);
            connection.commands_total += commands;
            connection.replies.affinity.record_batch(connection.commands_total);
            let Core { context, store, waiting, pubsub, .. } = core;
            pubsub.transaction_messages = publications;
            pubsub.publish_after_commit(context, store, waiting, &mut connection);
            core.await_job_messages(&mut connection, logged_bytes);
        }
        _ if connection.closing => connection.replies.open_answer(header.ticket),
        DelegationResult::NotRun | DelegationResult::NeedsOtherShards(_) => {
            connection.replies.open_answer(header.ticket);
            connection.transaction = transaction;
            core.add_earlier_writes(&connection, header.spec, &mut needed);
            if let DelegationResult::NeedsOtherShards(shards) = result {
                // Without shards, it needs its connection or a thread, and probably will again.
                let own = header.spec.is_script().then(|| (header.spec, command.as_args()));
                let scripts = connection.transaction.iter().flat_map(scripts_of).chain(own);
                for (spec, args) in scripts.filter(|_| shards.is_empty()) {
                    if let Some(hints) = core.scripts.mark_used(spec, args) {
                        hints.record_failed_delegation();
                    }
                }
                for shard in shards {
                    add_shard(&mut needed, shard);
                }
            }
            let reason = match header.epoch == core.replication.leadership.epoch() {
                true => Waiting::Trip { command, needed },
                false => Waiting::Release { command },
            };
            core.waiting.enter(&mut connection, reason);
        }
    }
    core.reschedule_connection(connection);
}
