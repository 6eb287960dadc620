//! The configuration file of a simulated cluster node.

use base::config::cluster::Cluster;
use base::config::discovery::Discovery;
use base::config::{Config, StaleReads};
use engine::rng::Rng;
use replication::group::NodeId;
use replication::link::proof::Key;
use replication::log::limits::SEGMENT_BYTES_MIN;

use super::machine::{address_of, name_of};
use super::plan::Plan;
use crate::features::Feature;
use crate::sim::hosts::Hosts;
use crate::sim::journal::Journal;

/// Log retained for followers: none, little, or all.
const CATCH_UP_LOG_BYTES: [u64; 4] = [0, 2 * SEGMENT_BYTES_MIN, 1 << 30, 1 << 30];

/// More than a run writes.
const LARGE_SEGMENT_BYTES: u64 = 8 << 20;

/// Cluster settings that only the deviating node's file has. The other nodes outvote it.
const DEVIATIONS: [(&str, &str); 8] = [
    ("ordered-writes", "yes"),
    ("maxmemory", "0"),
    ("event-stream-max-length", "7"),
    ("hash-max-listpack-entries", "1"),
    ("list-max-listpack-size", "2"),
    ("set-max-intset-entries", "1"),
    ("zset-max-listpack-entries", "1"),
    ("stream-node-max-entries", "2"),
];

/// `keeps_whole_log`: its log keeps everything, however many checkpoints there are.
pub(crate) fn of_node(
    number: usize,
    plan: &Plan,
    keeps_whole_log: bool,
    hosts: &Hosts,
    rng: &mut Rng,
) -> Config {
    let (count, shards) = (plan.nodes, usize::from(plan.shards));
    let nodes = (1..=count).map(|n| (NodeId(n), address_of(n, 0))).collect();
    let node = NodeId(number as u64 + 1);
    let mut cluster = Cluster::of(0x51 + u128::from(hosts.begins_as_standby), node, nodes);
    if plan.named {
        let named = cluster.nodes.iter().map(|(id, at)| (*id, name_of(*at)));
        cluster.names = named.collect();
        let address = address_of(node.0, 0);
        hosts.set(name_of(address), address);
        // A joining node is not among the founders.
        if node.0 > count {
            cluster.names.push((node, name_of(address)));
        }
    }
    // A separate generator, so that other draws are unaffected.
    let mut catch_up = Rng::new(plan.seed ^ (number as u64) << 32 ^ 0xca7c_00b5);
    let pick = |rng: &mut Rng, values: [u64; 4]| values[rng.below(4) as usize];
    let keys = authenticates(plan).then_some(Key([7; 32]).into());
    let config = Config {
        catch_up_log_bytes: pick(&mut catch_up, CATCH_UP_LOG_BYTES),
        catch_up_bytes_per_second: pick(&mut catch_up, [0, 1 << 20, 4 << 20, 64 << 20]),
        cores: 1,
        databases: super::sessions::database_count(plan),
        shards: Some(shards),
        log_segment_bytes: match keeps_whole_log {
            true => LARGE_SEGMENT_BYTES,
            false => SEGMENT_BYTES_MIN * (1 + rng.below(3)),
        },
        log_writes_in_flight: 1 + rng.below(3) as usize,
        checkpoint_log_bytes: 500 + rng.below(20_000),
        checkpoint_bytes_per_second: rng.below(2) * 100_000_000,
        catch_up_memory_bytes: 1_000 << rng.below(10),
        cluster: Some(Cluster { keys, ..cluster }),
        // MOVED names a machine by this port.
        port: number as u16 + 1,
        discovery: Discovery {
            cluster_enabled: plan.redirects,
            // The fourth machine has no per-core ports, for a mixed cluster.
            has_core_ports: plan.redirects && plan.seed % 2 == 1 && number != 3,
            zone: ["a", "b", "c"][number % 3].repeat((plan.spreads && plan.seed % 4 > 1).into()),
            healing: super::healing::settings(plan, number),
            port_step: super::talk::PORT_STEP,
            ..Discovery::default()
        },
        ..Config::default()
    };
    let mut config =
        if plan.forgetful { with_short_retention(config, &mut catch_up) } else { config };
    if plan.keeps_entries {
        config.catch_up_memory_bytes = Config::default().catch_up_memory_bytes;
    }
    let serves_stale_data = !plan.rights || plan.probes_leaders_only();
    config.stale_reads = if serves_stale_data { StaleReads::Yes } else { StaleReads::No };
    crate::sim::client_moves::configure(&mut config, plan.seed, plan.features);
    super::probes::configure(&mut config, plan, number);
    super::founder::configure(&mut config, plan, number);
    super::documents::configure(&mut config, plan);
    config.access.omits_events = !plan.events;
    if plan.has_large_commands && !plan.retimed {
        config.large.command_elements = 1;
    }
    if plan.all_huge {
        config.large.huge_elements_min = 1;
    }
    if plan.has_large_strings {
        config.large.string_bytes = 1;
    }
    configure_features(&mut config, plan, number);
    if plan.archives {
        config.archive = super::archives::settings(plan);
        config.archive.standby.location = "primary".repeat(hosts.begins_as_standby.into());
        super::standby::configure(&mut config, plan, hosts.begins_as_standby);
    }
    let lacks_keys = match plan.features.choice(Feature::MixedSettings) {
        Some(_) => deviates(number, plan) && Rng::new(plan.seed).below(2) == 0,
        None => (plan.seed ^ number as u64).is_multiple_of(4),
    };
    if harness::encryption::is_on() || plan.encrypts && !lacks_keys {
        crate::sim::encryption::configure(&mut config, plan.seed ^ (number as u64) << 32);
    }
    if plan.caches {
        crate::sim::cache::configure(&mut config, plan.seed);
    }
    config
}

pub(crate) fn authenticates(plan: &Plan) -> bool {
    plan.proves || harness::encryption::covers_links()
}

/// Whether this node's settings and disk differ from those of the others.
pub(crate) fn deviates(number: usize, plan: &Plan) -> bool {
    number == 1 && plan.features.has(Feature::MixedSettings)
}

pub(super) fn journal(number: usize, plan: &Plan) -> Journal {
    let seed = plan.seed.wrapping_add(number as u64 / 2);
    match deviates(number, plan) {
        true => Journal::new(!plan.features.has(Feature::Journal), seed),
        false => Journal::for_seed(seed, plan.features),
    }
}

fn configure_features(config: &mut Config, plan: &Plan, number: usize) {
    config.orders_writes = plan.features.choice(Feature::OrderedWrites).unwrap_or(true);
    super::feature_probes::configure(config, plan);
    for (name, value) in DEVIATIONS.into_iter().filter(|_| deviates(number, plan)) {
        // That workload counts its steps by the length of an event stream.
        if !(plan.documents && name == "event-stream-max-length") {
            config.set(name, value).expect("the value is valid");
        }
    }
}

/// Configures little log retention and frequent checkpoints.
fn with_short_retention(config: Config, rng: &mut Rng) -> Config {
    Config {
        catch_up_log_bytes: 0,
        catch_up_bytes_per_second: 4 << 20,
        catch_up_memory_bytes: 100 << rng.below(4),
        log_segment_bytes: SEGMENT_BYTES_MIN,
        // Equal on all nodes, so that their checkpoints often share an index.
        checkpoint_log_bytes: 1_000,
        ..config
    }
}
