//! Clients that check behaviour that must be the same at every node: atomic reads at followers,
//! cached scripts, and settings. One node's configuration differs from the others'.

use base::config::Config;
use engine::rng::Rng;

use super::plan::Plan;
use super::searches::{Role, Searches};
use super::world::World;
use crate::sim::client::Reply;

const ACCOUNTS: u64 = 6;
const SETTING: &str = "slowlog-max-len";
/// Values for CONFIG SET lie above those of the nodes' configurations.
const FIRST_VALUE: u64 = 1000;
const READ_ALL: &str =
    "local\tr={}for\ti=0,5\tdo\tr[i+1]=redis.call('GET','account'..i)end\treturn(r)";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// Moves amounts between accounts in different shards.
    Transfers,
    /// Reads all accounts after READONLY: their sum is 0.
    Sums,
    /// Loads a script, and calls it by its SHA for as long as its connection lasts.
    Script,
    /// Changes a setting at any node.
    SetsConfig,
    /// Reads that setting in a transaction with a write.
    ReadsConfig,
    Search(Role),
    /// Writes rising numbers to keys of different shards.
    WritesChain,
    /// Reads those keys after READONLY.
    ReadsChain,
}

impl Probe {
    pub(crate) const ALL: [Probe; 8] = {
        use Probe::{ReadsConfig, Script, SetsConfig, Sums, Transfers};
        [Transfers, Sums, Sums, Script, Script, SetsConfig, ReadsConfig, ReadsConfig]
    };

    pub(crate) fn of_searches() -> [Probe; 6] {
        use Role::{Changes, Compares, Increments, Queries};
        [Increments, Increments, Queries, Queries, Changes, Compares].map(Probe::Search)
    }

    pub(crate) fn think_ns_max(self) -> u64 {
        match self {
            Probe::SetsConfig => 1_500_000_000,
            Probe::WritesChain | Probe::ReadsChain => 30_000_000,
            _ => 120_000_000,
        }
    }
}

#[derive(Default)]
pub struct Probes {
    searches: Searches,
    pub(super) chains: super::chains::Chains,
    last_value_sent: u64,
    /// Ascending. An unanswered CONFIG SET may take effect at any later time.
    confirmed: Vec<u64>,
}

pub(crate) fn configure(config: &mut Config, plan: &Plan, machine: usize) {
    if plan.probes && plan.spreads {
        config.discovery.replica_port_offset = 9000;
    }
    if plan.probes && machine == 1 {
        config.slowlog_entries_max = 7;
    }
}

impl World {
    /// The next commands, and a number for their check.
    pub(crate) fn probe_commands(
        &mut self,
        probe: Probe,
        connection: u64,
        is_new: bool,
    ) -> (u64, Vec<String>) {
        let rng = &mut self.rng;
        let (number, text) = match probe {
            Probe::Transfers => {
                let [from, to, amount] = [ACCOUNTS, ACCOUNTS, 1_000_000].map(|end| rng.below(end));
                (0, format!("MULTI;DECRBY account{from} {amount};INCRBY account{to} {amount};EXEC"))
            }
            Probe::Search(role) => self.probes.searches.begin(role, rng, is_new),
            Probe::WritesChain => (0, self.extend_chain(connection)),
            Probe::ReadsChain => (connection, self.read_chain(connection)),
            Probe::Sums => (0, format!("READONLY;{}", read_accounts(rng))),
            Probe::Script => {
                let source = format!("return({connection})");
                let text = match rng.below(3) {
                    _ if !is_new => {
                        format!("EVALSHA {} 0", lua::sha_of(source.as_bytes()).escape_ascii())
                    }
                    0 => format!("SCRIPT LOAD {source}"),
                    1 => format!("EVAL {source} 0"),
                    _ => format!("MULTI;EVAL {source} 0;EXEC"),
                };
                (0, text)
            }
            // Lone servers have no cluster settings.
            Probe::SetsConfig if self.is_growing => (0, "PING".into()),
            Probe::SetsConfig => {
                self.probes.last_value_sent = FIRST_VALUE.max(self.probes.last_value_sent + 1);
                (
                    self.probes.last_value_sent,
                    format!("CONFIG SET {SETTING} {}", self.probes.last_value_sent),
                )
            }
            Probe::ReadsConfig => {
                let min_value = self.probes.confirmed.last().copied().unwrap_or(0);
                (
                    min_value,
                    format!("MULTI;SET probe{} 1;CONFIG GET {SETTING};EXEC", connection % 8),
                )
            }
        };
        (number, text.split(';').map(String::from).collect())
    }

    /// Checks the last reply. Returns whether the connection stays.
    pub(crate) fn check_probe(
        &mut self,
        probe: Probe,
        number: u64,
        sent_ns: u64,
        reply: &Reply,
    ) -> Result<bool, String> {
        match (probe, reply) {
            (_, Reply::Error(text)) if text.starts_with("NOSCRIPT") => {
                return Err("a connection has lost its script".into());
            }
            (_, Reply::Error(_)) => return Ok(false),
            (Probe::Sums, _) if sum(reply) != 0 => {
                return Err(format!("a read sees half a transaction: {reply:?}"));
            }
            (Probe::Search(role), _) => self.probes.searches.check(
                role,
                number,
                reply,
                sent_ns >= self.history.leases_hold_ns(),
                self.plan.features,
            )?,
            (Probe::SetsConfig, _) if number > 0 => self.probes.confirmed.push(number),
            (Probe::ReadsConfig, _) => {
                let value = sum(reply) as u64;
                let is_replaced = value < FIRST_VALUE || self.probes.confirmed.contains(&value);
                if value < number && is_replaced && sent_ns >= self.history.leases_hold_ns() {
                    return Err(format!("{SETTING} was set to {number}; a write ran with {value}"));
                }
            }
            _ => {}
        }
        self.outcome.probed += 1;
        Ok(matches!(probe, Probe::Script | Probe::WritesChain) || self.rng.below(10) > 0)
    }
}

fn read_accounts(rng: &mut Rng) -> String {
    let keys: Vec<_> = (0..ACCOUNTS).map(|account| format!("account{account}")).collect();
    match rng.below(3) {
        0 => format!("MGET {}", keys.join(" ")),
        1 => format!("MULTI;GET {};EXEC", keys.join(";GET ")),
        _ => format!("EVAL_RO {READ_ALL} 1 account0"),
    }
}

/// Sums the numeric strings in a reply.
fn sum(reply: &Reply) -> i64 {
    match reply {
        Reply::Bulk(text) => engine::number::parse_i64(text).unwrap_or(0),
        Reply::Array(parts) => parts.iter().map(sum).sum(),
        _ => 0,
    }
}
