//! The reasons for which a client's next command does not run yet.

use base::placement::ShardSet;
use engine::args::{Args, OwnedArgs};
use engine::command::call::ServedBy;
use engine::keyspace::waiters::{Awaited, Reading};
use replication::group::NodeId;

use super::tunnel::TunnelWait;

/// Why a connection's next command does not run yet.
#[derive(Debug, Default)]
pub enum Waiting {
    #[default]
    Nothing,
    /// Its command needs a local shard that is lent out or being reloaded.
    Shard { command: OwnedArgs, shard: u16 },
    /// Its command waits until its shards are borrowed from their cores.
    Trip { command: OwnedArgs, needed: ShardSet },
    /// Its command, and perhaps the next ones, were split by key and sent to the owning cores.
    Scatter { command: OwnedArgs, needed: ShardSet },
    /// Its whole operation was sent to another core to run there.
    Delegation,
    /// Its command waits until its forwarded commands have run at another shard. The ticket
    /// identifies the question that was sent behind them.
    Order { command: OwnedArgs, ticket: u64 },
    /// With per-shard leaders: its command waits until the shard has a serving leader.
    Lead { command: OwnedArgs },
    /// Its command waits until cold values have been read.
    Load { command: OwnedArgs },
    /// A blocking command waits for a key.
    Key(BlockedCommand),
    /// WAIT waits until nodes have what it wrote.
    Nodes(NodeWait),
    /// Its command waits until the client's earlier commands are released: safe from any failover.
    Release { command: OwnedArgs },
    /// Its command waits until CLIENT PAUSE is over.
    Pause { command: OwnedArgs },
    /// Its login waits, after failures from its address, or for the check of its token.
    /// SYNC schedules its commands this way too.
    Login { command: OwnedArgs, until_ns: u64 },
    /// Its command waits because of its user's `maxrate`, which was `rate` then.
    Rate { command: OwnedArgs, until_ns: u64, rate: u32 },
    /// Its next command waits until its messages are published, and subscribers have no backlog.
    Publishing,
    /// It waits for the connection that proxies it to the leader.
    Tunnel { command: Option<OwnedArgs>, until: TunnelWait },
    /// Its script or large command runs over several event loop iterations.
    Script,
    /// Its search query, which has this id, runs on all shards.
    Search(u64),
    /// An answer of another core must arrive before anything else may run.
    Answer,
}

impl Waiting {
    pub(crate) fn for_release(args: Args<'_>) -> Waiting {
        Waiting::Release { command: OwnedArgs::copy_of(args) }
    }

    /// This command waits for the tunnel.
    pub(crate) fn for_tunnel(args: Args<'_>, until: TunnelWait) -> Waiting {
        Waiting::Tunnel { command: Some(OwnedArgs::copy_of(args)), until }
    }

    /// The next command waits for the tunnel.
    pub(crate) fn next_for_tunnel(until: TunnelWait) -> Waiting {
        Waiting::Tunnel { command: None, until }
    }

    /// Whether the command has begun, and goes on even if the wait ends.
    pub(crate) fn is_running(&self) -> bool {
        use Waiting::{Answer, Delegation, Publishing, Scatter, Script};
        matches!(self, Script | Scatter { .. } | Delegation | Publishing | Answer)
    }

    /// A command that has not begun, and is admitted again after its wait.
    pub(crate) fn postponed_command(&self) -> Option<&OwnedArgs> {
        match self {
            Waiting::Pause { command }
            | Waiting::Login { command, .. }
            | Waiting::Rate { command, .. }
            | Waiting::Release { command } => Some(command),
            _ => None,
        }
    }

    /// Whether it waits for a key or for nodes.
    pub fn is_blocked(&self) -> bool {
        matches!(self, Waiting::Key(_) | Waiting::Nodes(_))
    }

    /// The memory of the command that waits.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        match self {
            Waiting::Shard { command, .. }
            | Waiting::Trip { command, .. }
            | Waiting::Scatter { command, .. }
            | Waiting::Key(BlockedCommand { command, .. })
            | Waiting::Order { command, .. }
            | Waiting::Lead { command }
            | Waiting::Load { command }
            | Waiting::Release { command }
            | Waiting::Pause { command }
            | Waiting::Login { command, .. }
            | Waiting::Rate { command, .. }
            | Waiting::Tunnel { command: Some(command), .. } => command.memory_bytes(),
            _ => 0,
        }
    }
}

/// A command such as BLPOP that found nothing.
#[derive(Debug)]
pub struct BlockedCommand {
    pub command: OwnedArgs,
    /// Identifies this client in the wait queues of its keys.
    pub ticket: u64,
    /// Positions of its keys in `command`.
    pub keys: Vec<usize>,
    pub awaited: Awaited,
    /// One for each key, if they are streams.
    pub readings: Vec<Reading>,
    pub served_by: ServedBy,
    /// Monotonic nanoseconds; `None` waits for ever.
    pub deadline_ns: Option<u64>,
    /// It was woken and its command is on the way to the shards.
    pub retrying: bool,
}

/// The arguments of WAIT or WAITAOF.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitArgs {
    /// WAITAOF, which waits for this node's log too.
    pub(crate) aof: bool,
    pub(crate) nodes: i64,
    /// 0: for ever.
    pub(crate) timeout_ms: u64,
}

/// A client that is blocked in WAIT or WAITAOF.
#[derive(Debug)]
pub struct NodeWait {
    /// Kept to resend after a leader change.
    pub command: OwnedArgs,
    pub ticket: u64,
    /// Monotonic nanoseconds; `None` waits for ever.
    pub deadline_ns: Option<u64>,
    pub(crate) args: WaitArgs,
    /// The cores that are asked.
    pub(crate) cores: usize,
    pub(crate) acks: AckCounts,
}

impl NodeWait {
    /// Whether it waits for other nodes, which may never catch up.
    pub(crate) fn is_for_others(&self) -> bool {
        self.args.nodes > 0
    }
}

/// The cores' reports of which nodes have the awaited entries.
#[derive(Debug, Default)]
pub struct AckCounts {
    /// Cores that have reported at least once.
    pub(crate) cores: usize,
    /// Per node: how many cores report it as caught up.
    nodes: Vec<(NodeId, usize)>,
}

impl AckCounts {
    pub(crate) fn record(&mut self, nodes: &[NodeId], is_first_report: bool) {
        self.cores += usize::from(is_first_report);
        for node in nodes {
            match self.nodes.iter_mut().find(|(listed, _)| listed == node) {
                Some((_, cores)) => *cores += 1,
                None => self.nodes.push((*node, 1)),
            }
        }
    }

    /// Whether all `cores` report this node as caught up, and for how many other nodes they do.
    pub(crate) fn count(&self, local_node: NodeId, cores: usize) -> (bool, i64) {
        let caught_up = self.nodes.iter().filter(|(_, core_count)| *core_count == cores);
        let (local, others): (Vec<NodeId>, Vec<NodeId>) =
            caught_up.map(|(node, _)| *node).partition(|node| *node == local_node);
        (!local.is_empty(), others.len() as i64)
    }
}
