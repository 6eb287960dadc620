//! Lists the built-in modules.

use engine::command::modules::Module;
use engine::reply::Reply;

use crate::context::Context;
use crate::metrics::snapshot::Snapshot;

/// The list in the replies of MODULE LIST and HELLO.
pub(crate) fn write_modules(reply: &mut Reply<'_>) {
    reply.array(Module::all().count());
    for Module { name, version, .. } in Module::all() {
        reply.map(4);
        ["name", name, "ver"].iter().for_each(|text| reply.bulk(text.as_bytes()));
        reply.integer(version.into());
        ["path", "", "args"].iter().for_each(|text| reply.bulk(text.as_bytes()));
        reply.array(0);
    }
}

/// The section of INFO.
pub(super) fn info() -> String {
    const CONSTANT: &str = "api=1,filters=0,usedby=[],using=[],options=[]";
    Module::all().fold("# Modules\r\n".into(), |text, Module { name, version, .. }| {
        format!("{text}module:name={name},ver={version},{CONSTANT}\r\n")
    })
}

/// The search section of INFO, with the names of MemoryDB and Valkey.
pub(crate) fn info_search(context: &Context, totals: &Snapshot) -> String {
    let (count, bytes) = (context.settings.catalog.schemas().len(), totals.index_bytes);
    let status = if totals.is_backfilling { "IN_PROGRESS" } else { "NO_ACTIVITY" };
    let temporary = context.settings.catalog.schemas().filter(|it| it.idle_ms.is_some()).count();
    format!(
        "# Search\r\nsearch_number_of_indexes:{count}\r\nsearch_used_memory_bytes:{bytes}\r\n\
         search_background_indexing_status:{status}\r\nsearch_shard_queries:{}\r\n\
         search_temporary_indexes:{temporary}\r\n",
        totals.search_tasks
    )
}
