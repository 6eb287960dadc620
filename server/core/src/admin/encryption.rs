//! ENCRYPTION and its subcommands. They name no key: a client must not choose one.

use base::directory::orders::{KeysOrder, StorageOperation};
use base::machine::io::Output;
use engine::args::Args;

use super::audit::audit_order;
use crate::connection::Connection;
use crate::context::Context;
use crate::crossing::inquiries::{Inquiries, Purpose};
use crate::mesh::question::{Answer, Asker, Question};

pub(crate) fn encryption_command(
    context: &Context,
    inquiries: &mut Inquiries,
    connection: &mut Connection,
    args: Args<'_>,
) {
    if !context.config.encryption.keyring.is_on() {
        return connection
            .reply(|reply| reply.error("ERR This node encrypts no files: see --encryption-key"));
    }
    if args.is(1, "status") {
        return inquiries.ask(Question::KeyStatus, Purpose::Text);
    }
    audit_order(context, connection, args.iter_from(0));
    inquiries.ask(Question::Encryption { rotates: args.is(1, "rotate") }, Purpose::Members);
}

/// The coordinator core asks the key source in the background.
pub(crate) fn answer_key_status(context: &mut Context, asker: Asker) -> Answer {
    if !context.is_coordinator() {
        return Answer::Done;
    }
    let settings = Box::new(context.config.encryption.clone());
    context
        .outputs
        .push(Output::Log(StorageOperation::InspectKeys(settings, (asker.core, asker.ticket))));
    Answer::Later
}

/// The coordinator core starts the key change in the background.
pub(crate) fn answer_encryption(
    context: &mut Context,
    owner: archive::Result<archive::node::Owner>,
    rotates: bool,
    asker: Asker,
) -> Answer {
    if !context.is_coordinator() {
        return Answer::Done;
    }
    let order = KeysOrder {
        rotates,
        directory: context.config.dir.clone(),
        encryption: context.config.encryption.clone(),
        archive: context.config.archive.clone(),
        owner,
        asker: (asker.core, asker.ticket),
    };
    context.outputs.push(Output::Log(StorageOperation::Keys(Box::new(order))));
    Answer::Later
}
