//! Links inside TLS: proofs hold for one session, keys are pinned, and plain links are refused.

use replication::group::roster::Roster;
use replication::link::channel::{Binding, Channel, Credential};
use replication::link::proof::{Caller, Greeting, Kind, Step};

use super::proofs::answer;
use super::*;

const KEY: Key = Key([5; 32]);
const PINNED: Fingerprint = Fingerprint([1; 32]);
const OLDER: Versions = Versions { least: Version(1), most: Version(4) };

/// Node 2. Node 1 connects to it, and it to node 3.
fn node(key: Option<Key>) -> Links {
    let (keys, applied) = (key.map(Into::into), Versions::OWN);
    let place = LocalIdentity { keys, applied, encrypts: true, ..place(2, 0, 1) };
    let known_peers = Arc::new(InMemoryPeers::new(directory_of(2)));
    let mut links = Links::new(place, known_peers, Incarnation(1), 5);
    links.key_of_hashed_id = Some(KEY);
    links.set_peers(&[1, 3].map(|node| (NodeId(node), address_of(node))));
    links.begin_turn(2 * LINK_HELLO_NS_MAX);
    links.set_pins(&pinning(PINNED));
    links
}

fn pinning(key: Fingerprint) -> Roster {
    let mut roster = Roster::default();
    (1..=2).for_each(|node| _ = roster.add(address_of(node), directory_of(node)));
    roster.nodes[0].key = Some(key);
    roster
}

fn channel(secret: u8, key: Fingerprint) -> Option<Channel> {
    Some(Channel { binding: Binding([secret; 32]), peer: Credential::Key(key) })
}

/// Dials as node 1, and returns the final response. `ends`: each side's view of the session.
fn call(
    links: &mut Links,
    ends: [Option<Channel>; 2],
    encrypts: bool,
    message: &[u8],
) -> Result<Vec<u8>, LinkError> {
    let greeting = Greeting { kind: Kind::Token, encrypts, node: 1, to_node: 2, nonce: [3; 32] };
    let mut caller = Caller::new(KEY.into(), greeting, message.to_vec());
    links.on_accepted(conn(0), address_of(1));
    if let Some(channel) = ends[0] {
        caller.bind(channel.binding);
    }
    if let Some(channel) = ends[1] {
        links.on_secured(conn(0), channel);
    }
    let mut said = caller.call();
    loop {
        let mut heard = answer(links, 0, &said);
        match caller.read(&mut heard)? {
            Step::Say(next) => said = next,
            Step::Trusted(_) => return Ok(heard),
            Step::Wait => panic!("the node says nothing"),
        }
    }
}

fn hello(applied: Versions) -> [u8; HELLO_BYTES] {
    Hello { applied, ..hello_of(1) }.encode()
}

#[test]
fn proof_that_is_relayed_from_another_session_is_refused() {
    let own = channel(1, PINNED);
    for key in [Some(KEY), None] {
        for (other, holds) in [(own, true), (channel(2, PINNED), false), (None, false)] {
            let mut links = node(key);
            let heard = call(&mut links, [other, own], false, &hello(Versions::OWN));
            assert_eq!((heard.is_ok(), links.is_linked(NodeId(1))), (holds, holds));
            let error = LinkError::OtherToken { node: Some(1) };
            assert_eq!(links.stats.last_error(), (!holds).then_some(&error));
        }
    }
}

#[test]
fn id_alone_proves_nothing_inside_tls() {
    let mut links = node(None);
    links.on_accepted(conn(0), address_of(1));
    links.on_secured(conn(0), channel(1, PINNED).unwrap());
    answer(&mut links, 0, &hello(Versions::OWN));
    assert_eq!(links.stats.last_error(), Some(&LinkError::Unproven { node: Some(1) }));
}

#[test]
fn token_with_another_key_gets_neither_link_nor_tunnel_and_hears_why() {
    for purpose in [Purpose::Link, Purpose::Client] {
        let mut links = node(Some(KEY));
        let own = Hello { purpose, applied: Versions::OWN, ..hello_of(1) };
        let heard = call(&mut links, [channel(1, Fingerprint([2; 32])); 2], true, &own.encode());
        assert_eq!(links.stats.last_error(), Some(&LinkError::OtherKey { node: 1 }));
        assert!(!links.is_linked(NodeId(1)) && links.take_arrival().is_none());
        let told = Hello { purpose, ..Hello::read(&heard.unwrap()).unwrap().unwrap() };
        assert_eq!(own.agree(&told), Err(LinkError::KnownByOtherKey { node: 2 }));
    }
}

#[test]
fn link_ends_when_a_later_pin_contradicts_it() {
    let mut links = node(Some(KEY));
    call(&mut links, [channel(1, PINNED); 2], true, &hello(Versions::OWN)).unwrap();
    for (key, statuses) in [(PINNED, true), (Fingerprint([2; 32]), false)] {
        links.set_pins(&pinning(key));
        assert_eq!(links.is_linked(NodeId(1)), statuses);
    }
}

#[test]
fn release_that_cannot_encrypt_is_refused_with_the_remedy() {
    let mut links = node(Some(KEY));
    call(&mut links, [None; 2], false, &hello(OLDER)).unwrap();
    assert!(links.stats.last_error().unwrap().to_string().contains("Stop all nodes"));
    assert!(!links.is_linked(NodeId(1)));
}

#[test]
fn programs_that_encrypt_never_speak_plain() {
    let heard = call(&mut node(Some(KEY)), [None; 2], true, &hello(Versions::OWN));
    assert_eq!(heard, Err(LinkError::Plain { node: Some(2) }));
    let mut links = node(None);
    links.on_accepted(conn(0), address_of(1));
    assert!(answer(&mut links, 0, &hello(Versions::OWN)).is_empty());
    assert_eq!(links.stats.last_error(), Some(&LinkError::Plain { node: Some(1) }));
    let heard = call(&mut node(Some(KEY)), [None; 2], false, &ONLY_ASKS);
    assert!(matches!(JoinResponse::decode(&heard.unwrap()), Some(JoinResponse::Wait(_))));
}
