//! Token authentication: only peers that prove the cluster token are accepted.

use base::limits::LINK_HELLO_NS_MAX;
use replication::link::proof::{Caller, Greeting, Keys, Kind, Step};

use super::*;

const KEY: Key = Key([5; 32]);

/// Node 2, with one core.
fn node(keys: Keys) -> Links {
    let place = LocalIdentity { keys: Some(keys), ..place(2, 0, 1) };
    let known_peers = Arc::new(InMemoryPeers::new(directory_of(2)));
    let mut links = Links::new(place, known_peers, Incarnation(1), 5);
    links.set_peers(&[1, 3].map(|node| (NodeId(node), address_of(node))));
    links.begin_turn(2 * LINK_HELLO_NS_MAX);
    links
}

/// What the node answers to this.
pub(super) fn answer(links: &mut Links, index: u32, bytes: &[u8]) -> Vec<u8> {
    if let Some(incoming) = links.on_received(conn(index), bytes) {
        links.on_read(incoming);
    }
    let said = end_turn(links).into_iter().find_map(|output| match output {
        Output::Send { bytes, .. } => Some(bytes),
        _ => None,
    });
    let said = said.unwrap_or_default();
    links.on_sent(conn(index), said.clone());
    said
}

/// Dials as node 1. Returns the bytes received after the proof, and everything sent.
fn call(links: &mut Links, index: u32, key: Key) -> Result<(Vec<u8>, Vec<Vec<u8>>), LinkError> {
    call_with(links, index, key, &hello_of(1))
}

fn call_with(
    links: &mut Links,
    index: u32,
    key: Key,
    hello: &Hello,
) -> Result<(Vec<u8>, Vec<Vec<u8>>), LinkError> {
    let nonce = [index as u8; 32];
    let greeting = Greeting { kind: Kind::Token, encrypts: false, node: 1, to_node: 2, nonce };
    let mut caller = Caller::new(key.into(), greeting, hello.encode().to_vec());
    links.on_accepted(conn(index), address_of(1));
    let mut said = vec![caller.call()];
    loop {
        let mut heard = answer(links, index, &said[said.len() - 1]);
        match caller.read(&mut heard)? {
            Step::Say(next) => said.push(next),
            Step::Trusted(_) => return Ok((heard, said)),
            Step::Wait => panic!("the node says nothing"),
        }
    }
}

#[test]
fn who_has_the_token_is_linked_and_a_recording_of_it_is_not() {
    let mut links = node(KEY.into());
    let (heard, said) = call(&mut links, 0, KEY).unwrap();
    let hello = Hello::read(&heard).unwrap().unwrap();
    assert!(hello_of(1).agree(&hello).is_ok() && links.is_linked(NodeId(1)));
    links.on_ended(conn(0));
    assert!(!links.is_linked(NodeId(1)));
    links.on_accepted(conn(1), address_of(1));
    said.iter().for_each(|bytes| drop(answer(&mut links, 1, bytes)));
    assert_eq!(links.stats.last_error(), Some(&LinkError::OtherToken { node: Some(1) }));
    assert!(!links.is_linked(NodeId(1)) && !links.has(conn(1)));
}

#[test]
fn another_token_is_noticed_on_both_sides() {
    let mut links = node(KEY.into());
    let heard = call(&mut links, 0, Key([6; 32]));
    assert_eq!(heard.unwrap_err(), LinkError::OtherToken { node: Some(2) });
    assert_eq!(links.stats.last_error(), Some(&LinkError::OtherToken { node: Some(1) }));
    assert!(!links.is_linked(NodeId(1)) && !links.has(conn(0)));
}

#[test]
fn a_proof_that_begins_like_a_command_is_read_as_a_proof() {
    let mut links = node(KEY.into());
    let (_, said) = call(&mut links, 0, KEY).unwrap();
    links.on_accepted(conn(1), address_of(1));
    answer(&mut links, 1, &said[0]);
    let heard = answer(&mut links, 1, &[b"*1", &said[1][2..]].concat());
    assert_eq!(heard, replication::link::proof::REFUSAL);
}

/// This includes a caller that poses as another core of this node.
#[test]
fn who_proves_nothing_is_not_heard_and_learns_nothing() {
    let mut links = node(KEY.into());
    let question = JoinRequest {
        capabilities: Default::default(),
        cluster: CLUSTER,
        directory: directory_of(4),
        shards: 0,
        address: address_of(4),
        election_timeout_ms: 300,
        applied: Versions::OWN,
    };
    let sealed = [&b"QUORSEAL"[..], &[1; 64], &hello_of(1).encode()].concat();
    let cases = [
        (hello_of(1).encode().to_vec(), LinkError::Unproven { node: Some(1) }),
        (question.encode().to_vec(), LinkError::Unproven { node: None }),
        (sealed, LinkError::NoHello),
    ];
    for (index, (bytes, error)) in (0..).zip(cases) {
        links.on_accepted(conn(index), address_of(1));
        let said = answer(&mut links, index, &bytes);
        let holds = |secret: &[u8]| said.windows(16).any(|part| part == secret);
        assert!(!holds(&CLUSTER) && !holds(&directory_of(2).0), "{said:?}");
        assert_eq!(links.stats.last_error(), Some(&error));
        assert!(links.take_question().is_none() && links.take_arrival().is_none());
        assert!(!links.is_linked(NodeId(1)) && !links.has(conn(index)));
    }
}

/// The other cluster has the same token but was formed separately.
#[test]
fn another_cluster_with_the_same_token_is_named() {
    let mut links = node(KEY.into());
    let hello = Hello { cluster: [1; 16], ..hello_of(1) };
    call_with(&mut links, 0, KEY, &hello).unwrap();
    assert_eq!(links.stats.last_error(), Some(&LinkError::OtherFoundation { node: 1 }));
    assert!(!links.is_linked(NodeId(1)));
}

#[test]
fn the_token_of_before_holds_until_all_nodes_have_shown_the_newest() {
    let newest = Key([6; 32]);
    let mut links = node(Keys::from(KEY).replaced_by(newest).unwrap());
    links.set_peers(&[(NodeId(1), address_of(1))]);
    for (index, key) in [(0, KEY), (1, newest)] {
        call(&mut links, index, key).unwrap();
        assert!(links.is_linked(NodeId(1)));
    }
    let refused = call(&mut links, 2, KEY).unwrap_err();
    assert_eq!(refused, LinkError::OtherToken { node: Some(2) });
    call(&mut links, 3, newest).unwrap();
}
