//! The thread that watches the cores of a cluster's node for long turns, and tells the peers of
//! them (`docs/adr/0108`). It sleeps for as long as the server is standalone.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use base::config::Config;
use base::machine::busy::TurnWatch;
use base::machine::node::Node;
use replication::link::busy::encode_notice;
use replication::link::proof::{Caller, GREETING_BYTES, Greeting, Keys, Step};
use runtime::tls::NodeTls;
use runtime::turn_marks::TurnMarks;

use super::call::Call;
use super::join_requests::random_nonce;

struct Watcher {
    node: Arc<Node>,
    tls: Arc<NodeTls>,
    /// By peer: the thread that sends its notice. An unreachable peer must not delay the others.
    senders: HashMap<u64, JoinHandle<()>>,
}

/// Without `tls` the server can have no peer that accepts notices.
pub(super) fn start(config: &Config, marks: TurnMarks, node: Arc<Node>, tls: Option<Arc<NodeTls>>) {
    let Some(tls) = tls else { return };
    let period = Duration::from_nanos(TurnWatch::sample_period_ns(config.election_timeout_ns()));
    let watcher = Watcher { node, tls, senders: HashMap::new() };
    let builder = thread::Builder::new().name("watcher".into());
    if let Err(error) = builder.spawn(move || watcher.run(&marks, period)) {
        tracing::warn!("cannot watch the cores, so a long turn may cause a failover: {error}");
    }
}

impl Watcher {
    fn run(mut self, marks: &TurnMarks, period: Duration) {
        self.node.busy_nodes.await_cluster();
        let mut watches = Vec::new();
        while let Some((now_ns, samples)) = marks.sample() {
            watches.resize(samples.len(), TurnWatch::default());
            let mut is_busy = false;
            for ((core, watch), sample) in (0..).zip(&mut watches).zip(samples) {
                if watch.is_busy(now_ns, sample) {
                    self.node.busy_nodes.record_long_turn(core, now_ns);
                    is_busy = true;
                }
            }
            self.senders.retain(|_, sender| !sender.is_finished());
            if is_busy {
                self.announce(now_ns);
            }
            thread::sleep(period);
        }
    }

    fn announce(&mut self, now_ns: u64) {
        let Some((greeting, keys)) = self.node.busy_nodes.credentials() else { return };
        self.node.busy_nodes.record_notice(greeting.node, now_ns);
        for (to_node, address) in self.node.busy_nodes.audience() {
            if self.senders.contains_key(&to_node) {
                continue;
            }
            let (tls, greeting) = (Arc::clone(&self.tls), Greeting { to_node, ..greeting });
            let send = move || {
                if let Err(error) = send_notice(address, &tls, greeting, keys) {
                    tracing::debug!(node = to_node, "cannot announce a long turn: {error}");
                }
            };
            // Without a thread, the next sample tries again.
            let sender = thread::Builder::new().name("busy-notice".into()).spawn(send);
            self.senders.extend(sender.map(|sender| (to_node, sender)));
        }
    }
}

fn send_notice(
    address: SocketAddr,
    tls: &NodeTls,
    greeting: Greeting,
    keys: Keys,
) -> io::Result<()> {
    let mut call = Call::connect(address)?;
    let binding = call.secure(tls)?;
    let greeting = Greeting { nonce: random_nonce().map_err(io::Error::other)?, ..greeting };
    let mut caller = Caller::new(keys, greeting, encode_notice(greeting.node).to_vec());
    caller.bind(binding);
    call.send(&caller.call())?;
    let mut response = call.read_next::<GREETING_BYTES>()?.to_vec();
    let step = caller.read(&mut response).map_err(|error| io::Error::other(error.to_string()))?;
    if let Step::Say(proofs_and_notice) = step {
        call.send(&proofs_and_notice)?;
    }
    call.read_rest().map(drop)
}
