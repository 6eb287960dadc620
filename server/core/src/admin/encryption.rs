//! ENCRYPTION and its subcommands, which inspect and rotate the keys for encryption at rest. They
//! take no key as an argument: a client must not choose one.

use base::directory::orders::{KeysOrder, StorageOperation};
use base::machine::io::Output;
use engine::args::Args;

use super::audit::audit_admin_command;
use crate::connection::Connection;
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse, Requester};

pub(crate) fn encryption_command(
    context: &Context,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    args: Args<'_>,
) {
    if !context.config.encryption.keyring.is_on() {
        return connection
            .reply(|reply| reply.error("ERR This node encrypts no files: see --encryption-key"));
    }
    if args.is(1, "status") {
        return fan_outs.ask(CoreRequest::KeyStatus, ReplyKind::Text);
    }
    audit_admin_command(context, connection, args.iter_from(0));
    fan_outs.ask(CoreRequest::Encryption { rotates: args.is(1, "rotate") }, ReplyKind::Outcome);
}

/// On core 0, queries the key source in the background. Other cores do nothing.
pub(crate) fn handle_key_status(context: &mut Context, requester: Requester) -> CoreResponse {
    if !context.is_coordinator() {
        return CoreResponse::Done;
    }
    let settings = Box::new(context.config.encryption.clone());
    context.outputs.push(Output::Log(StorageOperation::InspectKeys(
        settings,
        (requester.core, requester.ticket),
    )));
    CoreResponse::Later
}

/// On core 0, starts the key change in the background. Other cores do nothing.
pub(crate) fn handle_key_change(
    context: &mut Context,
    owner: archive::Result<archive::node::Owner>,
    rotates: bool,
    requester: Requester,
) -> CoreResponse {
    if !context.is_coordinator() {
        return CoreResponse::Done;
    }
    let request = KeysOrder {
        rotates,
        directory: context.config.dir.clone(),
        encryption: context.config.encryption.clone(),
        archive: context.config.archive.clone(),
        owner,
        asker: (requester.core, requester.ticket),
    };
    context.outputs.push(Output::Log(StorageOperation::Keys(Box::new(request))));
    CoreResponse::Later
}
