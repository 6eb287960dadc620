//! Refuses a write that cannot fit into a log entry as soon as its length is known.

use base::resp::parser::ProtocolError;
use engine::command::call::Run;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::WRITE;
use engine::command::table;
use engine::error::CommandError;

use crate::connection::{Connection, ReplyMode};
use crate::core::Core;

/// A command below this size is received completely, and then checked as usual.
pub(super) const EARLY_REFUSAL_BYTES_MIN: usize = 1 << 20;

impl Core {
    /// Returns whether the incomplete command at the start of `input` was refused.
    #[cold]
    pub(super) fn refuse_oversized(&mut self, connection: &mut Connection, input: &[u8]) -> bool {
        let name = connection.parser.ranges.first();
        let name = name.and_then(|it| input.get(it.start as usize..)?.get(..it.len as usize));
        let is_write = |spec: &&CommandSpec| spec.has(WRITE) && matches!(spec.run, Run::Engine(_));
        let Some(spec) = name.and_then(table::find).filter(is_write) else { return false };
        // The log counts each argument twice.
        let log_bytes = 2 * connection.parser.bytes_wanted();
        let Err(CommandError(text)) = self.context.settings.entry.check_words(log_bytes) else {
            return false;
        };
        if connection.reply_mode != ReplyMode::On
            || connection.is_tunnel_busy()
            || connection.is_tunnelled()
            || !self.may_continue(connection)
        {
            return false;
        }
        connection.skipper = Some(Box::new(connection.parser.abandon()));
        connection.count_commands(1);
        connection.replies.check.adjust(1);
        connection.fail_queueing(&text);
        self.context.count_rejected(spec, &text);
        connection.reply(|reply| reply.error(text));
        true
    }
}

/// Discards the input of a refused command, and returns the number of bytes consumed. The
/// connection keeps its skipper until the whole command has arrived.
#[cold]
pub(super) fn skip_refused(connection: &mut Connection, input: &[u8]) -> usize {
    let Some(skipper) = &mut connection.skipper else { return 0 };
    let skipped = skipper.skip(input).unwrap_or_else(|ProtocolError(_)| {
        connection.closing = true;
        input.len()
    });
    connection.skipper.take_if(|skipper| skipper.is_done());
    connection.needs_bytes = connection.skipper.is_some();
    skipped
}
