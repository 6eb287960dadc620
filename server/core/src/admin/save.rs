//! BGSAVE, SAVE and LASTSAVE: checkpoints of every core's shards.

use engine::args::Args;
use engine::command::spec::CommandSpec;
use replication::log::Shortage;

use crate::checkpoint::Checkpoints;
use crate::connection::Connection;
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse, Requester};
use crate::metrics::snapshot::Snapshot;
use crate::store::Store;

const NO_DIRECTORY: &str =
    "ERR there is no data directory to save to: the server runs with --durability none";

/// BGSAVE with SCHEDULE or CANCEL, and BGREWRITEAOF. A checkpoint in progress is not restarted.
/// Another one follows if its shard has changed.
pub(crate) fn bgsave(
    store: &Store,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    spec: &CommandSpec,
    args: Args<'_>,
) {
    if args.len() == 2 && args.is(1, "cancel") {
        return fan_outs.ask(CoreRequest::CancelSave, ReplyKind::CancelSave);
    }
    let is_valid = args.len() == 1 || args.len() == 2 && args.is(1, "schedule");
    if !is_valid {
        return connection.reply(|reply| reply.error("ERR syntax error"));
    }
    if store.log.is_none() {
        return connection.reply(|reply| reply.error(NO_DIRECTORY));
    }
    let reply_kind = match spec.name {
        "bgrewriteaof" => ReplyKind::Started("Background append only file rewriting started"),
        _ => ReplyKind::Started("Background saving started"),
    };
    fan_outs.ask(CoreRequest::Checkpoint { wait: false }, reply_kind);
}

/// SAVE: replies once the checkpoints are complete. Other clients are not blocked.
pub(crate) fn save(store: &Store, fan_outs: &mut FanOuts, connection: &mut Connection) {
    if store.log.is_none() {
        return connection.reply(|reply| reply.error(NO_DIRECTORY));
    }
    fan_outs.ask(CoreRequest::Checkpoint { wait: true }, ReplyKind::Save);
}

pub(crate) fn lastsave(fan_outs: &mut FanOuts) {
    fan_outs.ask(CoreRequest::Snapshot, ReplyKind::LastSave);
}

/// The time of the last completed checkpoint, or of server start.
pub(crate) fn last_save_unix_s(context: &Context, totals: &Snapshot) -> i64 {
    match totals.checkpoints.last_unix_s {
        0 => context.started.unix_us / 1_000_000,
        unix_s => unix_s,
    }
}

pub(crate) fn handle_checkpoint_request(
    context: &Context,
    store: &Store,
    checkpoints: &mut Checkpoints,
    wait: bool,
    requester: Requester,
) -> CoreResponse {
    if !wait {
        checkpoints.begin_background_save(context, store);
    } else if checkpoints.request_all_checkpoints(context, store, Some(requester)) {
        return CoreResponse::Later;
    }
    CoreResponse::Count(0)
}

pub(crate) fn info_checkpoints(context: &Context, totals: &Snapshot) -> String {
    let checkpoints = &totals.checkpoints;
    let (in_progress, done) = (u8::from(checkpoints.in_progress > 0), checkpoints.done);
    let status = if checkpoints.last_failed { "err" } else { "ok" };
    format!(
        "aof_rewrite_in_progress:{in_progress}\r\naof_last_bgrewrite_status:{status}\r\n\
         aof_rewrites:{done}\r\nrdb_bgsave_in_progress:{in_progress}\r\n\
         rdb_last_save_time:{}\r\nrdb_last_bgsave_status:{status}\r\nrdb_last_cow_size:0\r\n\
         current_save_keys_processed:{}\r\ncurrent_save_keys_total:{}\r\n\
         rdb_saves:{done}\r\ncheckpoints_failed:{}\r\ncheckpoint_bytes_written:{}\r\n\
         log_segment_bytes_on_disk:{}\r\naof_last_write_status:{}\r\nwrites_refused:{}\r\n",
        last_save_unix_s(context, totals),
        checkpoints.keys_taken,
        checkpoints.keys_total,
        checkpoints.failed,
        checkpoints.bytes,
        checkpoints.log_bytes,
        if checkpoints.refused_for.is_some() { "err" } else { "ok" },
        match checkpoints.refused_for {
            None if checkpoints.disk_hangs => "disk_hangs",
            None => "no",
            Some(Shortage::Space) => "disk_full",
            Some(Shortage::Descriptors) => "too_many_files",
            Some(Shortage::File) => "log_removed",
        },
    )
}
