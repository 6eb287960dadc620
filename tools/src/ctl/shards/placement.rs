//! The nodes and shards of a cluster, from NODES and NODES SHARDS.

use anyhow::{Context, Result};

use crate::ctl::client::{Server, command};
use crate::ctl::nodes::READ_REPLICA;

pub(crate) struct Placement {
    /// `together`, `spreading` or `spread`.
    pub leaders: String,
    pub replicas: usize,
    pub is_balanced: bool,
    pub nodes: Vec<Node>,
    /// By number.
    pub shards: Vec<Shard>,
}

pub(crate) struct Node {
    pub number: u64,
    pub zone: String,
    /// `full`, `drained` or `leaving`.
    pub duty: String,
    pub is_up: bool,
}

#[derive(Default)]
pub(crate) struct Shard {
    pub number: u16,
    pub slots: String,
    pub leader: Option<u64>,
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    /// These three are known only where leaders are spread.
    pub keys: Option<u64>,
    pub bytes: Option<u64>,
    pub load: Option<u64>,
    pub goal: Option<Goal>,
}

/// The target state of a move.
pub(crate) struct Goal {
    pub voters: Vec<u64>,
    pub leader: Option<u64>,
}

impl Placement {
    pub(crate) fn fetch(server: &Server) -> Result<Placement> {
        let shards = command(server, &["NODES", "SHARDS"])?;
        Placement::parse(&shards, &command(server, &["NODES"])?)
    }

    pub(crate) fn parse(shards: &str, nodes: &str) -> Result<Placement> {
        let head = shards.lines().next().unwrap_or_default();
        let node = |line: &str| {
            let number = number(line, "node").with_context(|| unexpected(line))?;
            let own = nodes.lines().find(|line| self::number(line, "node") == Some(number));
            let own = |name| own.and_then(|line| field(line, name)).unwrap_or_default();
            let zone = line.split_once(" zone=").map_or("", |(_, zone)| zone).into();
            Ok(Node { number, zone, duty: own("duty").into(), is_up: own("link") == "up" })
        };
        let lines = |prefix: &'static str| shards.lines().filter(move |it| it.starts_with(prefix));
        Ok(Placement {
            leaders: field(head, "leaders").with_context(|| unexpected(head))?.into(),
            replicas: number(head, "replicas").with_context(|| unexpected(head))? as usize,
            is_balanced: field(head, "balance") == Some("on"),
            nodes: lines("node=").map(node).collect::<Result<_>>()?,
            shards: lines("shard=").map(Shard::parse).collect::<Result<_>>()?,
        })
    }

    pub(crate) fn node(&self, number: u64) -> Option<&Node> {
        self.nodes.iter().find(|node| node.number == number)
    }

    /// The voters that a shard is to have. Shard 0 is on every node.
    pub(crate) fn replicas_of(&self, shard: &Shard) -> usize {
        let is_voter = |node: &&Node| node.duty != "leaving" && node.duty != READ_REPLICA;
        let staying = self.nodes.iter().filter(is_voter).count();
        if shard.number == 0 { staying } else { self.replicas.min(staying) }
    }

    /// A shard's problems, in capitals to stand out.
    pub(crate) fn problems(&self, shard: &Shard) -> Vec<String> {
        let is_up = |number: &&u64| self.node(**number).is_some_and(|node| node.is_up);
        let (up, wanted) = (shard.voters.iter().filter(is_up).count(), self.replicas_of(shard));
        let leaderless = shard.leader.is_none().then(|| "NO LEADER".into());
        // A shard that has never reported has no known voters.
        let is_short = up < wanted && !shard.voters.is_empty();
        let short = is_short.then(|| format!("ONLY {up} OF {wanted} REPLICAS"));
        leaderless.into_iter().chain(short).collect()
    }
}

impl Shard {
    /// A line of NODES SHARDS, or of NODES BALANCE PLAN.
    pub(crate) fn parse(line: &str) -> Result<Shard> {
        let node = |name| number(line, name).filter(|node| *node != 0);
        let nodes = |name| -> Vec<u64> {
            let list = field(line, name).unwrap_or_default();
            list.split(',').filter_map(|node| node.parse().ok()).collect()
        };
        let own = field(line, "shard").and_then(|text| text.parse().ok());
        let goal = |_| Goal { voters: nodes("to_voters"), leader: node("to_leader") };
        Ok(Shard {
            number: own.with_context(|| unexpected(line))?,
            slots: field(line, "slots").unwrap_or_default().into(),
            leader: node("leader"),
            voters: nodes("voters"),
            learners: nodes("learners"),
            keys: number(line, "keys"),
            bytes: number(line, "bytes"),
            load: number(line, "load"),
            goal: field(line, "to_voters").map(goal),
        })
    }

    pub(crate) fn is_on(&self, node: u64) -> bool {
        self.voters.contains(&node) || self.learners.contains(&node)
    }

    /// Describes the remaining steps of the shard's move.
    pub(crate) fn describe_move(&self) -> Option<String> {
        let goal = self.goal.as_ref()?;
        let difference =
            |these: &[u64], those: &[u64]| list(these.iter().filter(|node| !those.contains(node)));
        let steps = [
            ("copy to", difference(&goal.voters, &self.voters)),
            ("lead to", list(goal.leader.filter(|node| self.leader != Some(*node)))),
            ("drop at", difference(&self.voters, &goal.voters)),
        ];
        let steps = steps.iter().filter(|(_, nodes)| !nodes.is_empty());
        let steps: Vec<_> = steps.map(|(step, nodes)| format!("{step} {nodes}")).collect();
        Some(if steps.is_empty() { "move ends".into() } else { steps.join(", ") })
    }
}

/// Joins the numbers with commas.
pub(crate) fn list(numbers: impl IntoIterator<Item = impl ToString>) -> String {
    numbers.into_iter().map(|number| number.to_string()).collect::<Vec<_>>().join(",")
}

pub(crate) fn field<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    line.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
}

pub(crate) fn number(line: &str, name: &str) -> Option<u64> {
    field(line, name)?.parse().ok()
}

fn unexpected(line: &str) -> String {
    format!("the server's reply has an unexpected line: {line:?}")
}

/// Node 3 is down, node 1 leaves, node 2 is drained. Shard 1 moves, and shard 2 has no leader.
#[cfg(test)]
pub(crate) fn troubled() -> Placement {
    let shards = "leaders=spread replicas=2 balance=on\r\n\
        node=1 zone=a\r\nnode=2 zone=b\r\nnode=3 zone=\r\nnode=4 zone=a\r\n\
        shard=0 slots=0-5461 leader=2 voters=1,2,3,4 learners= keys=1 bytes=1024 load=5\r\n\
        shard=1 slots=5462-10922 leader=1 voters=1,2 learners=4 keys=2 bytes=2048 load=7 \
        to_voters=2,4 to_leader=4\r\n\
        shard=2 slots=10923-16383 leader=0 voters=1,3 learners= keys=3 bytes=512 load=0\r\n";
    let nodes = "node=1 duty=leaving link=up\r\nnode=2 duty=drained link=up\r\n\
        node=3 duty=full link=down\r\nnode=4 duty=full link=up\r\ncluster version=6\r\n";
    Placement::parse(shards, nodes).unwrap()
}
