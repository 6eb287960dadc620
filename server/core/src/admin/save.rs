//! BGSAVE, SAVE and LASTSAVE: checkpoints of every core's shards.

use engine::args::Args;
use engine::command::spec::CommandSpec;
use replication::log::Lack;

use crate::checkpoint::Checkpoints;
use crate::connection::Connection;
use crate::context::Context;
use crate::crossing::inquiries::{Inquiries, Purpose};
use crate::mesh::question::{Answer, Asker, Question};
use crate::metrics::snapshot::Snapshot;
use crate::store::Store;

const NO_DIRECTORY: &str =
    "ERR there is no data directory to save to: the server runs with --durability none";

/// BGSAVE [SCHEDULE | CANCEL] and BGREWRITEAOF. A checkpoint in progress is not restarted; another
/// follows if its shard has changed.
pub(crate) fn bgsave(
    store: &Store,
    inquiries: &mut Inquiries,
    connection: &mut Connection,
    spec: &CommandSpec,
    args: Args<'_>,
) {
    if args.len() == 2 && args.is(1, "cancel") {
        return inquiries.ask(Question::CancelSave, Purpose::CancelSave);
    }
    let known = args.len() == 1 || args.len() == 2 && args.is(1, "schedule");
    if !known {
        return connection.reply(|reply| reply.error("ERR syntax error"));
    }
    if store.log.is_none() {
        return connection.reply(|reply| reply.error(NO_DIRECTORY));
    }
    let purpose = match spec.name {
        "bgrewriteaof" => Purpose::Started("Background append only file rewriting started"),
        _ => Purpose::Started("Background saving started"),
    };
    inquiries.ask(Question::Checkpoint { wait: false }, purpose);
}

/// SAVE: replies once the checkpoints are complete. Other clients are not blocked.
pub(crate) fn save(store: &Store, inquiries: &mut Inquiries, connection: &mut Connection) {
    if store.log.is_none() {
        return connection.reply(|reply| reply.error(NO_DIRECTORY));
    }
    inquiries.ask(Question::Checkpoint { wait: true }, Purpose::Save);
}

pub(crate) fn lastsave(inquiries: &mut Inquiries) {
    inquiries.ask(Question::Snapshot, Purpose::LastSave);
}

/// The time of the last completed checkpoint, or of server start.
pub(crate) fn last_save_unix_s(context: &Context, sum: &Snapshot) -> i64 {
    match sum.checkpoints.last_unix_s {
        0 => context.config.started.unix_us / 1_000_000,
        unix_s => unix_s,
    }
}

pub(crate) fn answer_checkpoint(
    context: &Context,
    store: &Store,
    checkpoints: &mut Checkpoints,
    wait: bool,
    asker: Asker,
) -> Answer {
    if !wait {
        checkpoints.begin_background_save(context, store);
    } else if checkpoints.ask_checkpoints(context, store, Some(asker)) {
        return Answer::Later;
    }
    Answer::Count(0)
}

pub(crate) fn info_checkpoints(context: &Context, sum: &Snapshot) -> String {
    let checkpoints = &sum.checkpoints;
    format!(
        "rdb_bgsave_in_progress:{}\r\nrdb_last_save_time:{}\r\nrdb_last_bgsave_status:{}\r\n\
         rdb_last_bgsave_time_sec:-1\r\nrdb_current_bgsave_time_sec:-1\r\n\
         rdb_last_cow_size:0\r\n\
         current_save_keys_processed:{}\r\ncurrent_save_keys_total:{}\r\n\
         rdb_saves:{}\r\ncheckpoints_failed:{}\r\ncheckpoint_bytes_written:{}\r\n\
         log_segment_bytes_on_disk:{}\r\naof_last_write_status:{}\r\nwrites_refused:{}\r\n",
        u8::from(checkpoints.in_progress > 0),
        last_save_unix_s(context, sum),
        if checkpoints.last_failed { "err" } else { "ok" },
        checkpoints.keys_taken,
        checkpoints.keys_total,
        checkpoints.done,
        checkpoints.failed,
        checkpoints.bytes,
        checkpoints.log_bytes,
        if checkpoints.refused_for.is_some() { "err" } else { "ok" },
        match checkpoints.refused_for {
            None if checkpoints.disk_hangs => "disk_hangs",
            None => "no",
            Some(Lack::Space) => "disk_full",
            Some(Lack::Descriptors) => "too_many_files",
            Some(Lack::File) => "log_removed",
        },
    )
}
