//! PUBSUB: who listens to what, on all cores. Each core knows.

use engine::args::Args;
use engine::command::table::unknown_or_arity;

use super::Pubsub;
use super::directory::Topic;
use crate::connection::Connection;
use crate::connection::subscriptions::Kind;

impl Pubsub {
    pub(crate) fn pubsub_command(&self, connection: &mut Connection, sub: &str, args: Args<'_>) {
        match sub {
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
        let names: Vec<_> = names.into_iter().cloned().collect();
        connection.reply(|reply| {
            reply.array(names.len());
            names.iter().for_each(|name| reply.bulk(name));
        });
    }

    /// Those who listen to the channel by its name.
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
