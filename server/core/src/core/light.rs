//! Decides which messages are light enough for the sender to run a sleeping core's turn (ADR 107).
//!
//! A light message needs little work, and its turn probably ends without I/O. A wrong guess only
//! costs time, because the runtime then wakes the receiver to do the I/O.

use base::limits::{LIGHT_BYTES_MAX, LIGHT_COMMANDS_MAX, LIGHT_DELEGATIONS_MAX};
use engine::args::Args;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::WRITE;

use super::Core;
use crate::connection::CostClass;
use crate::mesh::message::Message;
use crate::mesh::routing::delegation::Delegation;
use crate::mesh::routing::scatter::Scatter;
use crate::mesh::routing::trip::Grant;

/// `core` may be either the sender or the receiver of the message.
pub(super) fn is_light(core: &Core, message: &Message) -> bool {
    // A write is light only if the receiver needs no I/O to log it, and it wakes no blocked client.
    let may_write = !core.replication.replicas.is_grouped()
        && core.store.scheduler.may_use_journal()
        && core.waiting.blocked_count() == 0;
    match message {
        Message::Parcel(messages) => messages.iter().all(|it| is_light(core, it)),
        Message::Run(commands) => {
            commands.heads.len() <= LIGHT_COMMANDS_MAX
                && commands.words.bytes() <= LIGHT_BYTES_MAX
                && commands.heads.iter().all(|head| {
                    (may_write || !head.spec.has(WRITE))
                        && is_small(head.spec, commands.words.get(head.words.0, head.words.1))
                })
        }
        Message::Scatter(scatter) => are_light_scatters([&**scatter].into_iter()),
        Message::Round(round) => {
            may_write && are_light_scatters(round.scatters.iter().map(|it| &**it))
        }
        Message::Delegations(delegations) => {
            may_write
                && delegations.len() <= LIGHT_DELEGATIONS_MAX
                && delegations.iter().all(|it| is_light_delegation(core, it))
        }
        Message::Linked(request, _) => may_write && is_light_delegation(core, &request.delegation),
        Message::ShardsReturned { .. } => may_write,
        Message::ForRound(_)
        | Message::ForLink(_)
        | Message::OrderCheck(_)
        | Message::Claim { .. }
        | Message::Grant { grant: Grant::Reserved { .. }, .. }
        | Message::Journaled(_)
        | Message::Reports(_)
        | Message::Unwatch(_)
        | Message::Memory { .. } => true,
        _ => false,
    }
}

fn are_light_scatters<'a>(mut scatters: impl Iterator<Item = &'a Scatter>) -> bool {
    let (mut parts, mut bytes) = (0, 0);
    scatters.all(|scatter| {
        parts += scatter.parts.len();
        bytes += scatter.args.bytes();
        parts <= LIGHT_COMMANDS_MAX
            && bytes <= LIGHT_BYTES_MAX
            && scatter.parts.iter().all(|part| {
                part.share_arg_count > 0
                    || is_small(part.spec, scatter.args.get(part.args_ref.0, part.args_ref.1))
            })
    })
}

/// A result is never light, since the client's core must write it to a socket. A slow script stops
/// after one slice, but loading a script cannot stop. Only the owner knows if the script is loaded.
fn is_light_delegation(core: &Core, delegation: &Delegation) -> bool {
    let (head, args) = (&delegation.head, delegation.command.as_args());
    let needs_loading = || {
        head.spec.is_script()
            && core.context.owns_shard(head.shard.into())
            && !core.scripts.is_loaded(head.spec, args)
    };
    delegation.result.is_none()
        && delegation.command.bytes() <= LIGHT_BYTES_MAX
        && is_small(head.spec, args)
        && !needs_loading()
        && delegation.transaction.as_ref().is_none_or(|transaction| {
            transaction.cost_class == CostClass::Small
                && !transaction.has_script
                && transaction.commands().len() <= LIGHT_COMMANDS_MAX
                && transaction.bytes <= LIGHT_BYTES_MAX
        })
}

fn is_small(spec: &CommandSpec, args: Args<'_>) -> bool {
    CostClass::of(spec, args) == CostClass::Small
}
