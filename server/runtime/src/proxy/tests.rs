use base::proxy::ProxyNetworks;

use base::placement::ActiveCores;
use replication::link::channel::Channel;

use super::*;

/// Records what reaches it.
#[derive(Default)]
struct Recorder(Vec<String>);

impl Machine for Recorder {
    type Message = ();
    type LogDone = ();
    type LogOperation = ();

    fn on_input(&mut self, input: Input<'_, (), ()>) {
        self.0.push(match input {
            Input::Accepted { peer, .. } => peer.to_string(),
            Input::Received { bytes, .. } => bytes.escape_ascii().to_string(),
            _ => "other".into(),
        });
    }

    fn end_turn(&mut self, _: &mut Outputs<Self>) -> Option<u64> {
        None
    }

    fn begin_turn(&mut self, _: Now, _: &[u32]) {}
    fn on_end_ahead(&mut self, _: ConnId) {}
    fn on_certified(&mut self, _: ConnId, _: &[Vec<u8>]) {}
    fn on_client_moved(&mut self, _: ConnId, _: u64) {}
    fn on_secured(&mut self, _: ConnId, _: Channel) {}
    fn on_thread_changed(&mut self, _: u16) {}

    fn has_blocked_clients(&self) -> bool {
        false
    }

    fn cores_for_clients(&self) -> Option<ActiveCores> {
        None
    }

    fn awaits_long_word(&mut self, _: ConnId) -> bool {
        false
    }

    fn lend_buffer(&mut self, _: ConnId) -> Option<(Vec<u8>, usize)> {
        None
    }

    fn awaited_poll_ns(&self) -> u64 {
        0
    }

    fn next_request_due_ns(&self) -> Option<u64> {
        None
    }

    fn is_light(&self, _: &()) -> bool {
        false
    }
}

const HEADER: &[u8] = b"PROXY TCP4 192.0.2.1 10.0.0.1 7 6379\r\n";

fn layer() -> ProxyLayer<Recorder> {
    let node = Node::default();
    node.set_proxy_networks(&ProxyNetworks::parse("10.0.0.9").unwrap());
    ProxyLayer::new(Recorder::default(), Arc::new(node), 2)
}

fn accept(layer: &mut ProxyLayer<Recorder>, index: u32, port: Port, peer: &str) -> ConnId {
    let (conn, peer) = (ConnId { index, generation: 1 }, peer.parse().unwrap());
    layer.on_input(Input::Accepted { conn, port, peer, local: peer });
    conn
}

/// Ends a turn at this time. Returns the closed connections, and the time of the next turn.
fn end_turn(layer: &mut ProxyLayer<Recorder>, mono_ns: u64) -> (Vec<u32>, Option<u64>) {
    let mut outputs = Vec::new();
    layer.begin_turn(Now { mono_ns, ..Now::default() }, &[]);
    let wake_ns = layer.end_turn(&mut outputs);
    let index = |output| if let Output::Close { conn } = output { conn.index } else { panic!() };
    (outputs.into_iter().map(index).collect(), wake_ns)
}

#[test]
fn header_split_anywhere_names_the_client_and_leaves_its_bytes() {
    let input = [HEADER, b"PING"].concat();
    for at in 1..=HEADER.len() {
        let layer = &mut layer();
        let conn = accept(layer, 0, Port::Client, "10.0.0.9:1");
        layer.on_input(Input::Received { conn, bytes: &input[..at] });
        layer.on_input(Input::Received { conn, bytes: &input[at..] });
        assert_eq!(layer.machine.0, ["192.0.2.1:7", "PING"]);
        assert_eq!(end_turn(layer, 1), (vec![], None));
    }
}

#[test]
fn other_networks_and_the_peer_port_are_not_searched_for_a_header() {
    for (port, peer) in [(Port::Client, "10.0.0.8:1"), (Port::Peer, "10.0.0.9:1")] {
        let layer = &mut layer();
        let conn = accept(layer, 0, port, peer);
        layer.on_input(Input::Received { conn, bytes: HEADER });
        assert_eq!(layer.machine.0, [peer, &HEADER.escape_ascii().to_string()]);
    }
}

#[test]
fn invalid_ended_excess_and_silent_connections_are_closed_unseen() {
    let layer = &mut layer();
    let conns = [0, 1, 2, 3, 4].map(|index| accept(layer, index, Port::Client, "10.0.0.9:1"));
    layer.on_input(Input::Received { conn: conns[3], bytes: b"*1\r\n" });
    layer.on_input(Input::Received { conn: conns[3], bytes: HEADER });
    layer.on_input(Input::ReceiveEnded { conn: conns[4], error: None });
    assert_eq!(end_turn(layer, 1), (vec![3, 4, 0], Some(PROXY_HEADER_TIMEOUT_NS)));
    assert_eq!(end_turn(layer, PROXY_HEADER_TIMEOUT_NS), (vec![1, 2], None));
    assert!(layer.machine.0.is_empty());
}
