//! The PUBSUB command, answered from this core's copy of the node's subscriptions.

use engine::args::Args;
use engine::command::table::unknown_or_arity;
use engine::limits::PREFETCHED_KEYS_MAX;

use super::Pubsub;
use super::directory::Topic;
use crate::connection::Connection;
use crate::connection::subscriptions::Kind;

/// The RESP framing overhead of a bulk string of up to 999 bytes.
const SHORT_FRAME_BYTES: usize = 8;

impl Pubsub {
    pub(crate) fn pubsub_command(
        &self,
        connection: &mut Connection,
        subcommand: &str,
        args: Args<'_>,
    ) {
        match subcommand {
            "channels" => self.list_channels(connection, Kind::Channel, args),
            "shardchannels" => self.list_channels(connection, Kind::Shard, args),
            "numsub" => self.count_subscribers(connection, Kind::Channel, args),
            "shardnumsub" => self.count_subscribers(connection, Kind::Shard, args),
            _ => {
                let count = self.directory.pattern_count();
                connection.reply(|reply| reply.count(count));
            }
        }
    }

    fn list_channels(&self, connection: &mut Connection, kind: Kind, args: Args<'_>) {
        if args.len() > 3 {
            let error = unknown_or_arity(args);
            return connection.reply(|reply| reply.error(&error.0));
        }
        let names: Vec<_> = self.directory.channels_like(kind, args.get(2));
        connection.reply(|reply| {
            reply.array(names.len());
            reply.make_room(
                names.iter().map(|name| name.len() + SHORT_FRAME_BYTES).sum::<usize>() + 32,
            );
            for chunk in names.chunks(PREFETCHED_KEYS_MAX) {
                // Prefetch the names, so that their cache misses overlap.
                std::hint::black_box(chunk.iter().filter_map(|name| name.first()).max());
                chunk.iter().for_each(|name| reply.bulk(name));
            }
        });
    }

    /// Replies with each channel's subscriber count, excluding pattern subscriptions.
    fn count_subscribers(&self, connection: &mut Connection, kind: Kind, args: Args<'_>) {
        let count = |name: &[u8]| self.directory.topic(kind, name).map_or(0, Topic::count);
        let counts: Vec<_> = args.iter_from(2).map(|name| (name, count(name))).collect();
        connection.reply(|reply| {
            reply.array(2 * counts.len());
            for (name, count) in counts {
                reply.bulk(name);
                reply.integer(count as i64);
            }
        });
    }
}
