//! The reasons for which a client's next command does not run yet.

use base::placement::ShardSet;
use engine::args::{Args, OwnedArgs};
use engine::command::call::ServedBy;
use engine::keyspace::waiters::{Awaited, Reading};
use replication::group::NodeId;

use super::publication::Publication;
use super::tunnel::Until;

/// Why a connection's next command does not run yet.
#[derive(Debug, Default)]
pub enum Waiting {
    #[default]
    Nothing,
    /// Its command waits for a shard of this core that is away.
    Shard { command: OwnedArgs, shard: u16 },
    /// Its command waits for a trip that collects its shards.
    Trip { command: OwnedArgs, needed: ShardSet },
    /// Its command, and perhaps the next ones, are in a scatter.
    Scatter { command: OwnedArgs, needed: ShardSet },
    /// Its script or transaction is at the owner of its shard.
    Delegation,
    /// Leaders are spread, and its command waits until a shard has one that serves.
    Lead { command: OwnedArgs },
    /// A blocking command waits for a key.
    Key(BlockedCommand),
    /// WAIT waits until nodes have what it wrote.
    Nodes(NodeWait),
    /// Its command waits until everything before it is released.
    Release { command: OwnedArgs },
    /// Its command waits until CLIENT PAUSE is over.
    Pause { command: OwnedArgs },
    /// Its login waits, after failures from its address, or for the check of its token.
    /// SYNC schedules its commands this way too.
    Login { command: OwnedArgs, until_ns: u64 },
    /// The transaction's publications wait until all earlier writes are released.
    Publishing(Vec<Publication>),
    /// Its command, if there is one, waits for something between this node and the leader.
    Tunnel { command: Option<OwnedArgs>, until: Until },
    /// Its script or large command goes on over several turns.
    Script,
    /// Its search query, which has this id, runs on all shards.
    Search(u64),
    /// An answer of another core must arrive before anything else may run.
    Answer,
}

impl Waiting {
    pub fn for_release(args: Args<'_>) -> Waiting {
        Waiting::Release { command: OwnedArgs::copy_of(args) }
    }

    /// This command waits for the tunnel.
    pub fn for_tunnel(args: Args<'_>, until: Until) -> Waiting {
        Waiting::Tunnel { command: Some(OwnedArgs::copy_of(args)), until }
    }

    /// The next command waits for the tunnel.
    pub fn next_for_tunnel(until: Until) -> Waiting {
        Waiting::Tunnel { command: None, until }
    }

    /// A command that waits before it is known which node runs it.
    pub fn postponed(&self) -> Option<&OwnedArgs> {
        match self {
            Waiting::Pause { command } | Waiting::Login { command, .. } => Some(command),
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
            | Waiting::Lead { command }
            | Waiting::Release { command }
            | Waiting::Pause { command }
            | Waiting::Login { command, .. }
            | Waiting::Tunnel { command: Some(command), .. } => command.memory_bytes(),
            _ => 0,
        }
    }
}

/// A command such as BLPOP that found nothing.
#[derive(Debug)]
pub struct BlockedCommand {
    pub command: OwnedArgs,
    /// Under which it is registered with the shards of its keys.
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
pub(crate) struct Wanted {
    /// WAITAOF, which waits for this node's log too.
    pub(crate) aof: bool,
    pub(crate) nodes: i64,
    /// 0: for ever.
    pub(crate) timeout_ms: u64,
}

/// A client's wait.
#[derive(Debug)]
pub struct NodeWait {
    /// For when another node comes to lead.
    pub command: OwnedArgs,
    pub ticket: u64,
    /// Monotonic nanoseconds; `None` waits for ever.
    pub deadline_ns: Option<u64>,
    pub(crate) wanted: Wanted,
    /// The cores that are asked.
    pub(crate) cores: usize,
    pub(crate) heard: Heard,
}

impl NodeWait {
    /// For other nodes, which may never have what is waited for.
    pub fn is_for_others(&self) -> bool {
        self.wanted.nodes > 0
    }
}

/// The cores' reports of which nodes have the awaited entries.
#[derive(Debug, Default)]
pub struct Heard {
    /// Cores that have said anything.
    pub(crate) cores: usize,
    /// Per node: how many cores report it as caught up.
    nodes: Vec<(NodeId, usize)>,
}

impl Heard {
    pub(crate) fn note(&mut self, nodes: &[NodeId], first: bool) {
        self.cores += usize::from(first);
        for node in nodes {
            match self.nodes.iter_mut().find(|(known, _)| known == node) {
                Some((_, cores)) => *cores += 1,
                None => self.nodes.push((*node, 1)),
            }
        }
    }

    /// Whether this node has all on so many cores, and how many others have.
    pub(crate) fn count(&self, own: NodeId, cores: usize) -> (bool, i64) {
        let whole = self.nodes.iter().filter(|(_, on)| *on == cores);
        let (local, others): (Vec<NodeId>, Vec<NodeId>) =
            whole.map(|(node, _)| *node).partition(|node| *node == own);
        (!local.is_empty(), others.len() as i64)
    }
}
