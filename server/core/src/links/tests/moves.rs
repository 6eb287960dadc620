//! Nodes that come back at another address.

use super::*;

/// Where this node connects to now, and by which attempt.
fn dial(links: &mut Links) -> (u64, SocketAddr) {
    let dials = end_turn(links).into_iter().filter_map(|output| match output {
        Output::Connect { attempt, address } => Some((attempt, address)),
        _ => None,
    });
    let dials: Vec<_> = dials.collect();
    assert_eq!(dials.len(), 1, "{dials:?}");
    dials[0]
}

fn refuse(links: &mut Links, attempt: u64) {
    links.on_connected(attempt, Err(OsError(libc::ECONNREFUSED)));
}

/// A node that knows of nodes 1 and 2 alone, at this time.
fn one_of_two(node: u64) -> Links {
    let known_peers = Arc::new(InMemoryPeers::new(directory_of(node)));
    let mut links = Links::new(place(node, 0, 1), known_peers, Incarnation(1), 5);
    links.begin_turn(2 * LINK_HELLO_NS_MAX);
    links.set_peers(&[1, 2].map(|node| (NodeId(node), address_of(node))));
    links
}

fn hello(from: u64, to: u64) -> Hello {
    let hello = Hello::new(CLUSTER, (from, 0, 1), (to, 0), 0, 78, 7, (directory_of(from), None));
    Hello { election_timeout_ms: 300, ..hello }
}

fn receive(links: &mut Links, conn: ConnId, hello: &Hello) {
    let incoming = links.on_received(conn, &hello.encode());
    if let Some(incoming) = incoming {
        links.on_read(incoming);
    }
}

fn elsewhere(node: u64) -> SocketAddr {
    SocketAddr::from(([10, 9, 8, 7], address_of(node).port()))
}

/// The moved node is not the dialler and its address is unknown, so it calls in.
#[test]
fn a_node_that_asks_is_looked_for_where_it_asked_from() {
    let mut links = one_of_two(1);
    let (attempt, address) = dial(&mut links);
    assert_eq!(address, address_of(2));
    refuse(&mut links, attempt);
    let (attempt, address) = dial(&mut links);
    assert_eq!(address, address_of(2), "there is no other");
    refuse(&mut links, attempt);
    // From another port than it listens on.
    links.on_accepted(conn(7), SocketAddr::from(([10, 9, 8, 7], 5)));
    receive(&mut links, conn(7), &hello(2, 1));
    let (attempt, address) = dial(&mut links);
    assert_eq!(address, address_of(2));
    refuse(&mut links, attempt);
    let (attempt, address) = dial(&mut links);
    assert_eq!(address, elsewhere(2));
    links.on_connected(attempt, Ok(conn(8)));
    receive(&mut links, conn(8), &hello(2, 1));
    assert!(links.is_linked(NodeId(2)));
    assert_eq!(links.take_reached(), [(NodeId(2), elsewhere(2))]);
    assert_eq!(links.address_of(NodeId(2)), Some(elsewhere(2)));
}

/// The peer dials from a new address, which other nodes need to learn.
#[test]
fn a_node_that_connects_from_elsewhere_is_tried_there_if_it_has_left() {
    for has_left in [false, true] {
        let mut links = one_of_two(2);
        links.on_accepted(conn(7), SocketAddr::from(([10, 9, 8, 7], 5)));
        receive(&mut links, conn(7), &hello(1, 2));
        assert!(links.is_linked(NodeId(1)) && links.take_reached().is_empty());
        let (mut attempt, mut address) = dial(&mut links);
        assert_eq!(address, address_of(1));
        if has_left {
            refuse(&mut links, attempt);
            (attempt, address) = dial(&mut links);
            assert_eq!(address, elsewhere(1));
        }
        links.on_connected(attempt, Ok(conn(8)));
        receive(&mut links, conn(8), &hello(1, 2));
        assert_eq!(links.take_reached(), [(NodeId(1), address)]);
        assert_eq!(links.address_of(NodeId(1)), Some(address));
        assert!(links.has(conn(7)) && !links.has(conn(8)), "the link stays");
    }
}

/// The link is established, so nothing else would trigger a retry.
#[test]
fn a_linked_node_that_is_not_found_is_tried_until_it_is_no_more_linked() {
    let mut links = one_of_two(2);
    links.on_accepted(conn(7), SocketAddr::from(([10, 9, 8, 7], 5)));
    receive(&mut links, conn(7), &hello(1, 2));
    for round in 1..=5 {
        for expected in [address_of(1), elsewhere(1)] {
            let (attempt, address) = dial(&mut links);
            assert_eq!(address, expected);
            refuse(&mut links, attempt);
        }
        // The longest back-off is a second and a half.
        links.begin_turn(2 * LINK_HELLO_NS_MAX + round * 1_500_000_000);
    }
    let (attempt, _) = dial(&mut links);
    links.on_ended(conn(7));
    refuse(&mut links, attempt);
    // Also much later.
    links.begin_turn(4 * LINK_HELLO_NS_MAX);
    let connects = |output: &Out| matches!(output, Output::Connect { .. });
    assert!(!end_turn(&mut links).iter().any(connects));
}

/// The backoff ends when the peer calls in, or when another core connects to it.
#[test]
fn a_node_that_is_there_is_connected_to_at_once() {
    for asks in [false, true] {
        let mut links = one_of_two(1);
        for round in 1..=8 {
            let (attempt, _) = dial(&mut links);
            refuse(&mut links, attempt);
            links.begin_turn(2 * LINK_HELLO_NS_MAX + round * 1_500_000_000);
        }
        let (attempt, _) = dial(&mut links);
        refuse(&mut links, attempt);
        let connects = |output: &Out| matches!(output, Output::Connect { .. });
        assert!(!end_turn(&mut links).iter().any(connects), "it is tried later");
        if asks {
            links.on_accepted(conn(7), address_of(2));
            receive(&mut links, conn(7), &hello(2, 1));
        } else {
            links.on_reached_by_coordinator(NodeId(2));
        }
        assert_eq!(dial(&mut links).1, address_of(2));
    }
}

#[test]
fn nodes_are_looked_for_where_an_operator_has_named_some() {
    let mut links = one_of_two(1);
    links.set_named(vec![address_of(8), elsewhere(2)]);
    for expected in [address_of(2), address_of(8), elsewhere(2), address_of(2)] {
        let (attempt, address) = dial(&mut links);
        assert_eq!(address, expected);
        refuse(&mut links, attempt);
    }
}

#[test]
fn link_that_outlives_an_older_address_is_told_of_once_more() {
    let mut links = one_of_two(1);
    let (attempt, address) = dial(&mut links);
    links.on_connected(attempt, Ok(conn(8)));
    receive(&mut links, conn(8), &hello(2, 1));
    let there = [(NodeId(2), address)];
    assert_eq!(links.take_reached(), there);
    for (round, told) in [(3, &there[..]), (4, &[])] {
        links.set_peers(&there);
        links.set_peers(&[(NodeId(2), elsewhere(2))]);
        links.begin_turn(round * LINK_HELLO_NS_MAX);
        assert_eq!(links.take_reached(), [], "a silent link shows nothing");
        let incoming = links.on_received(conn(8), &[0]);
        if let Some(incoming) = incoming {
            links.on_read(incoming);
        }
        assert_eq!(links.take_reached(), told);
    }
}

#[test]
fn a_node_that_asks_is_not_sought_at_abandoned_addresses_first() {
    let mut links = links(1, 0, 1);
    links.set_peers(&[(NodeId(2), address_of(2))]);
    links.set_named(vec![address_of(8), address_of(9)]);
    let connect = |outputs: Vec<Out>| {
        outputs.into_iter().find_map(|output| match output {
            Output::Connect { attempt, address } => Some((attempt, address)),
            _ => None,
        })
    };
    let fail = |links: &mut Links, attempt| {
        links.on_connected(attempt, Err(OsError(libc::ECONNREFUSED)));
        connect(end_turn(links)).unwrap()
    };
    let ask = |links: &mut Links, index| {
        let hello = Hello::new(CLUSTER, (2, 0, 1), (1, 0), 0, 77, 7, (directory_of(2), None));
        links.on_accepted(conn(index), address_of(2));
        let hello = Hello { election_timeout_ms: 300, ..hello };
        assert!(links.on_received(conn(index), &hello.encode()).is_none());
        connect(end_turn(links))
    };
    let (first, _) = connect(end_turn(&mut links)).unwrap();
    assert_eq!(fail(&mut links, first).1, address_of(8));
    let (again, address) = ask(&mut links, 0).unwrap();
    assert_eq!(address, address_of(2));
    // The address rotation completes however often the peer calls in.
    let (second, _) = fail(&mut links, again);
    assert_eq!(ask(&mut links, 1), None);
    assert_eq!(fail(&mut links, second).1, address_of(9));
}

/// A restarted node calls only the coordinators of its peers. Their other cores used to go through
/// all abandoned addresses first, and the shards of those cores had no leader for that long.
#[test]
fn a_node_that_the_coordinator_reached_is_not_sought_elsewhere() {
    let mut links = one_of_two(1);
    links.set_named(vec![address_of(8), address_of(9)]);
    let (attempt, _) = dial(&mut links);
    refuse(&mut links, attempt);
    for _ in 0..3 {
        assert_eq!(dial(&mut links).1, address_of(8));
        links.on_reached_by_coordinator(NodeId(2));
        let (attempt, address) = dial(&mut links);
        assert_eq!(address, address_of(2));
        // This attempt began before the node was back.
        links.on_reached_by_coordinator(NodeId(2));
        refuse(&mut links, attempt);
        let (attempt, address) = dial(&mut links);
        assert_eq!(address, address_of(2));
        refuse(&mut links, attempt);
    }
}

#[test]
fn a_node_that_the_coordinator_reached_is_not_sought_at_stale_names_first() {
    let mut links = one_of_two(1);
    links.set_looked_up(vec![address_of(8), address_of(9)]);
    assert_eq!(dial(&mut links).1, address_of(8));
    links.on_reached_by_coordinator(NodeId(2));
    assert_eq!(dial(&mut links).1, address_of(2));
}
