//! FT replies for client libraries that were written for Valkey's search, by CLIENT SETINFO.
//!
//! Invariant: all other clients get Redis's replies.

use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::error::CommandError;
use engine::reply::Protocol;
use engine::search::Catalog;

use crate::connection::Connection;
use crate::core::Core;

const SHOWN_NAME_BYTES_MAX: usize = 256;

/// Valkey's search answers with RESP2's shapes in both protocols, and GLIDE reads no others.
pub(super) fn reply_protocol(connection: &Connection, spec: &CommandSpec) -> Protocol {
    if is_glide(connection) && !spec.is(Property::QueriesLabels) {
        Protocol::Resp2
    } else {
        connection.protocol
    }
}

/// If `index` is missing, Valkey's clients get both servers' words: mem0 looks for each.
pub(super) fn explain_missing(
    connection: &Connection,
    catalog: &Catalog,
    index: &[u8],
    error: CommandError,
) -> CommandError {
    let is_of_valkey = is_glide(connection) || connection.library_name.starts_with(b"valkey-py");
    if !is_of_valkey || catalog.find(index).is_some() {
        return error;
    }
    let index = &index[..index.len().min(SHOWN_NAME_BYTES_MAX)];
    CommandError::from_text(
        [b"Unknown index name: Index with name '", index, b"' not found"].concat(),
    )
}

/// FT._LIST as an array. Redis sends a set.
pub(super) fn list_indexes(core: &mut Core, connection: &mut Connection) {
    let schemas = core.context.settings.catalog.schemas();
    connection.reply(|reply| {
        reply.array(schemas.len());
        schemas.for_each(|schema| reply.bulk(&schema.name));
    });
}

pub(super) fn is_glide(connection: &Connection) -> bool {
    connection.library_name.starts_with(b"Glide")
}
