//! The replies of a server that is starting. A library's handshake succeeds, as at a Redis server
//! that is loading, and other commands get `LOADING`, which libraries retry.
//!
//! Settings of a connection are acknowledged but not stored, since the connection will be closed.

use std::time::{Duration, Instant};

use base::config::discovery::Discovery;
use engine::command::slots::NO_CLUSTER;
use engine::reply::{Protocol, Reply};
use runtime::signals;
use server_core::admin::hello::{Hello, hello_early};
use storage::progress;

/// StackExchange.Redis ends its handshake with ECHO, and holds its commands until the reply, for up
/// to 5 s. An error would make it give up at once, and a prompt reply would make its commands fail.
const ECHO_DELAY: Duration = Duration::from_secs(3);

pub(super) struct EarlyServer {
    pub(super) discovery: Discovery,
    pub(super) is_node: bool,
}

#[derive(Default)]
pub(crate) struct EarlyClient {
    protocol: Protocol,
    subscription_count: i64,
    /// The last reply must not be sent before this time.
    pub(super) reply_due_at: Option<Instant>,
}

impl EarlyServer {
    /// `why` says what the server is waiting for.
    pub(super) fn reply(&self, client: &mut EarlyClient, args: &[&[u8]], why: &str) -> Vec<u8> {
        let lowercase = Vec::from_iter(args.iter().map(|arg| arg.to_ascii_lowercase()));
        let words = Vec::from_iter(lowercase.iter().map(Vec::as_slice));
        let has = |word: &[u8]| words.contains(&word);
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, client.protocol);
        match words[..] {
            [b"info", ..] => reply.bulk(self.info(why).as_bytes()),
            [b"hello", ..] => reply.raw(self.hello(client, args).as_bytes()),
            [b"select", _] | [b"readonly" | b"readwrite"] => reply.ok(),
            [b"client", b"setname" | b"setinfo" | b"no-evict" | b"no-touch" | b"capa", ..] => {
                reply.ok()
            }
            // Only with these options can a client cache values that it has not read here.
            [b"client", b"tracking", ..] if !has(b"bcast") && !has(b"redirect") => reply.ok(),
            [b"client", b"id"] => reply.integer(0),
            // Libraries probe with these commands, and go on only after these errors.
            [b"client", b"maint_notifications", ..] if !self.discovery.has_move_notices => {
                reply.error([b"ERR unknown subcommand '", args[1], b"'. Try CLIENT HELP."].concat())
            }
            [b"cluster", ..] if !self.discovery.cluster_enabled => reply.error(NO_CLUSTER.0),
            // At a node, the error makes a library with several addresses choose another one.
            [b"echo", _] if !self.is_node => {
                client.reply_due_at = Some(Instant::now() + ECHO_DELAY);
                reply.bulk(args[1]);
            }
            // The subscriber of a node would miss the messages that other nodes take meanwhile.
            [kind @ (b"subscribe" | b"psubscribe" | b"ssubscribe"), _, ..] if !self.is_node => {
                for name in &args[1..] {
                    client.subscription_count += 1;
                    reply.push(3);
                    reply.bulk(kind);
                    reply.bulk(name);
                    reply.integer(client.subscription_count);
                }
            }
            _ => {
                if words[0] == b"shutdown" {
                    // The signal thread ends the process, which closes this connection.
                    signals::ask_for_end();
                }
                reply.error(format!("LOADING {why}"))
            }
        }
        out
    }

    /// A node cannot be the leader before it is ready.
    fn is_replica(&self) -> bool {
        self.is_node && !self.discovery.follower_acts_as_master()
    }

    fn hello(&self, client: &mut EarlyClient, args: &[&[u8]]) -> String {
        let protocol = Hello::parse(args).ok().and_then(|hello| hello.protocol);
        client.protocol = protocol.unwrap_or(client.protocol);
        let role = if self.is_replica() { "replica" } else { "master" };
        let (mode, version) = (self.discovery.mode(), self.discovery.version_text());
        hello_early(client.protocol, role, mode, &version) + "\r\n"
    }

    fn info(&self, why: &str) -> String {
        let role = if self.is_replica() { "slave" } else { "master" };
        let (mode, version) = (self.discovery.mode(), self.discovery.version_text());
        format!(
            "# Server\r\nredis_version:{version}\r\nquoring_version:{}\r\n\
             redis_mode:{mode}\r\nprocess_id:{}\r\nquoring_ready:0\r\nquoring_waits_for:{why}\r\n\
             \r\n# Replication\r\nrole:{role}\r\n\r\n# Persistence\r\nloading:1\r\n{}",
            env!("CARGO_PKG_VERSION"),
            std::process::id(),
            progress::info(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starting_node_promises_no_message_and_no_invalidation() {
        let server = EarlyServer { discovery: Discovery::default(), is_node: true };
        for command in ["CLIENT TRACKING ON BCAST", "CLIENT TRACKING ON REDIRECT 1", "SUBSCRIBE a"]
        {
            let args = Vec::from_iter(command.split(' ').map(str::as_bytes));
            let reply = server.reply(&mut EarlyClient::default(), &args, "data");
            assert_eq!(reply, b"-LOADING data\r\n", "{command}");
        }
    }
}
