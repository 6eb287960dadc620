//! Link tests: nodes on a network that drops, delays and fragments, and unauthorized peers.

mod moves;
mod net;
mod proofs;
mod protection;

use base::limits::{GOSSIP_NS, LINK_HELLO_NS_MAX, LINK_SILENCE_NS_MAX};
use base::machine::io::OsError;
use base::machine::known_peers::InMemoryPeers;
use net::{Net, address_of};
use replication::ids::ShardId;
use replication::link::LINK_BYTES_MAX;
use replication::link::frame::{Frame, FrameWriter};
use replication::link::hello::{DirectoryId, Notice};
use replication::link::join_protocol::JoinResponse;
use replication::link::start::StartId;
use replication::version::{UnsupportedVersion, Version, Versions};

use super::*;

const CLUSTER: [u8; 16] = [9; 16];

fn place(node: u64, core: u16, cores: u16) -> LocalIdentity {
    LocalIdentity {
        cluster: CLUSTER,
        keys: None,
        node: NodeId(node),
        core,
        cores,
        shard_count: 7,
        epoch: 0,
        election_timeout_ms: 300,
        founded: Version(1),
        applied: Versions { least: Version(1), most: Version(13) },
        encrypts: false,
    }
}

fn directory_of(node: u64) -> DirectoryId {
    DirectoryId([0x40 | node as u8; 16])
}

/// A core of a node that knows of nodes 1 to 3.
fn links(node: u64, core: u16, cores: u16) -> Links {
    let known_peers = Arc::new(InMemoryPeers::new(directory_of(node)));
    let mut links = Links::new(place(node, core, cores), known_peers, Incarnation(1), 5);
    links.set_peers(&[1, 2, 3].map(|node| (NodeId(node), address_of(node))));
    links
}

type Out = Output<(), ()>;

fn end_turn(links: &mut Links) -> Vec<Out> {
    let mut outputs = Vec::new();
    links.end_turn(&mut outputs);
    outputs
}

fn conn(index: u32) -> ConnId {
    ConnId { index, generation: 0 }
}

/// Accepts a connection, delivers `hello`, and returns the outputs.
fn greeted(links: &mut Links, index: u32, hello: &Hello) -> Vec<Out> {
    links.on_accepted(conn(index), address_of(1));
    if let Some(incoming) = links.on_received(conn(index), &hello.encode()) {
        links.on_read(incoming);
    }
    end_turn(links)
}

fn hello_of(node: u64) -> Hello {
    let hello = Hello::new(CLUSTER, (node, 0, 1), (2, 0), 0, 77, 7, (directory_of(node), None));
    Hello { election_timeout_ms: 300, ..hello }
}

#[test]
fn strangers_are_closed() {
    let strangers = [
        (Hello { to_node: 5, ..hello_of(1) }, LinkError::NotForMe { wanted: 5 }),
        (Hello { link: 1, ..hello_of(1) }, LinkError::OtherLink { link: 1 }),
        (hello_of(0), LinkError::UnknownNode { node: 0 }),
        (hello_of(2), LinkError::SameNode { node: 2 }),
    ];
    for (hello, error) in strangers {
        let mut links = links(2, 0, 1);
        let outputs = greeted(&mut links, 7, &hello);
        let closed = |output: &Out| matches!(output, Output::Close { conn: id } if *id == conn(7));
        assert!(outputs.iter().any(closed), "{error:?}");
        assert!(!outputs.iter().any(|output| matches!(output, Output::Send { .. })), "{error:?}");
        assert_eq!(links.stats.last_error(), Some(&error));
        assert!(!links.has(conn(7)) && !links.is_linked(NodeId(1)));
    }
}

/// Both sides can log the rejection, and nothing about the token is disclosed.
#[test]
fn one_with_another_token_is_told_who_refuses_it() {
    let mut links = links(2, 0, 1);
    links.begin_turn(2 * LINK_HELLO_NS_MAX);
    let stranger = Hello { cluster: [8; 16], ..hello_of(1) };
    let outputs = greeted(&mut links, 7, &stranger);
    assert_eq!(links.stats.last_error(), Some(&LinkError::OtherCluster { node: Some(1) }));
    let said = outputs.iter().find_map(|output| match output {
        Output::Send { bytes, .. } => Some(bytes.clone()),
        _ => None,
    });
    let said = said.expect("an answer");
    let holds = |secret: &[u8]| said.windows(16).any(|part| part == secret);
    assert!(!holds(&CLUSTER) && !holds(&directory_of(2).0), "{said:?}");
    let answer = Hello::read(&said).unwrap().unwrap();
    assert_eq!(stranger.agree(&answer), Err(LinkError::OtherCluster { node: Some(2) }));
    links.on_sent(conn(7), said);
    assert!(!links.has(conn(7)) && !links.is_linked(NodeId(1)));
}

/// A joining machine gets the rejection too, from any core.
#[test]
fn who_asks_with_another_token_is_told_so() {
    for core in 0..2 {
        let mut links = links(2, core, 2);
        links.begin_turn(2 * LINK_HELLO_NS_MAX);
        let question = JoinRequest {
            capabilities: Default::default(),
            cluster: [8; 16],
            directory: directory_of(4),
            shards: 0,
            address: address_of(4),
            election_timeout_ms: 300,
            applied: Versions::OWN,
        };
        links.on_accepted(conn(1), address_of(4));
        assert!(links.on_received(conn(1), &question.encode()).is_none());
        assert!(links.take_question().is_none());
        let said = end_turn(&mut links).into_iter().find_map(|output| match output {
            Output::Send { bytes, .. } => Some(bytes),
            _ => None,
        });
        let Some(JoinResponse::Wait(why)) = JoinResponse::decode(&said.unwrap()) else {
            panic!("no reason")
        };
        assert!(why.starts_with("node 2 was started with another --cluster-token"), "{why}");
        assert_eq!(links.stats.last_error(), Some(&LinkError::OtherCluster { node: None }));
    }
}

/// A wiped node gets the reason, the original is readmitted, and a node with the wrong directory is
/// never treated as a member.
#[test]
fn whose_operator_has_to_do_something_is_told_and_closed() {
    let mut links = links(2, 0, 1);
    // The handshake timeout must count from the connect, not from time zero.
    links.begin_turn(2 * LINK_HELLO_NS_MAX);
    greeted(&mut links, 0, &hello_of(1));
    assert!(links.is_linked(NodeId(1)));
    links.on_ended(conn(0));
    end_turn(&mut links);
    let wiped = Hello { directory: DirectoryId([9; 16]), ..hello_of(1) };
    let other = Hello { known_by: Some(DirectoryId([8; 16])), ..hello_of(1) };
    let cases = [
        (1, wiped, LinkError::OtherDirectory { node: 1 }),
        (2, other, LinkError::KnownByOther { node: 1 }),
        (
            3,
            Hello { shards: 8, ..hello_of(1) },
            LinkError::OtherShards { node: 1, shards: 8, own: 7 },
        ),
        (
            5,
            Hello { election_timeout_ms: 100, ..hello_of(1) },
            LinkError::OtherTimeout { node: 1, timeout_ms: 100, own_ms: 300 },
        ),
        (
            6,
            Hello { versions: (8, 9), ..hello_of(1) },
            LinkError::NoCommonVersion { least: 8, most: 9 },
        ),
    ];
    for (index, hello, error) in cases {
        let outputs = greeted(&mut links, index, &hello);
        let said = outputs.into_iter().find_map(|output| match output {
            Output::Send { conn: id, bytes, .. } if id == conn(index) => Some(bytes),
            _ => None,
        });
        let said = said.expect("an answer");
        let answer = Hello::decode(said.first_chunk().unwrap()).unwrap();
        assert_eq!((said.len(), answer.known_by), (HELLO_BYTES, Some(directory_of(1))));
        assert_eq!(links.stats.last_error(), Some(&error));
        assert!(!links.is_linked(NodeId(1)) && !links.send(NodeId(1), ShardId(0), b"x"));
        // Further input is ignored.
        assert!(links.on_received(conn(index), b"more").is_none());
        links.on_sent(conn(index), said);
        let closed = |o: &Out| matches!(o, Output::Close { conn: id } if *id == conn(index));
        assert!(end_turn(&mut links).iter().any(closed));
    }
    greeted(&mut links, 4, &hello_of(1));
    assert!(links.is_linked(NodeId(1)), "the one that is known");
}

/// A required version applies to both established and new links.
#[test]
fn who_does_not_apply_what_was_said_has_no_link() {
    let mut links = links(2, 0, 1);
    links.begin_turn(2 * LINK_HELLO_NS_MAX);
    let of = |most| Versions { least: Version(1), most: Version(most) };
    let program = |most| Hello { applied: of(most), ..hello_of(1) };
    greeted(&mut links, 0, &program(11));
    links.require(Version(11));
    assert_eq!(links.applied_by(NodeId(1)), Some(of(11)));
    links.require(Version(12));
    let lacks = UnsupportedVersion { version: Version(12), applied: of(11) };
    let refusal = LinkError::CannotApply { node: 1, error: lacks };
    assert_eq!(links.stats.last_error(), Some(&refusal));
    assert!(!links.is_linked(NodeId(1)) && !links.send(NodeId(1), ShardId(0), b"x"));
    let closed = |o: &Out| matches!(o, Output::Close { conn: id } if *id == conn(0));
    assert!(end_turn(&mut links).iter().any(closed));
    assert_eq!(links.applied_by(NodeId(1)), None, "it may come with another program");
    // The old peer retries and gets the reason; so does one that requires too new a version.
    let newer = Hello { version: Version(14), ..program(14) };
    let more = UnsupportedVersion { version: Version(14), applied: of(13) };
    let cases = [(program(11), refusal), (newer, LinkError::MustApply { node: 1, error: more })];
    for (index, (hello, error)) in (1..).zip(cases) {
        let outputs = greeted(&mut links, index, &hello);
        let said = outputs.into_iter().find_map(|output| match output {
            Output::Send { bytes, .. } => Some(bytes),
            _ => None,
        });
        let answer = Hello::decode(said.unwrap().first_chunk().unwrap()).unwrap();
        assert_eq!((answer.version, answer.applied), (Version(12), of(13)));
        assert_eq!(links.stats.last_error(), Some(&error));
        assert!(!links.is_linked(NodeId(1)));
    }
    greeted(&mut links, 5, &program(12));
    assert!(links.is_linked(NodeId(1)));
}

#[test]
fn a_newer_connection_takes_the_place_of_the_one_before() {
    let mut links = links(2, 0, 1);
    greeted(&mut links, 0, &hello_of(1));
    assert!(links.is_linked(NodeId(1)));
    let outputs = greeted(&mut links, 1, &Hello { number: 78, ..hello_of(1) });
    assert!(outputs.iter().any(|o| matches!(o, Output::Close { conn: id } if *id == conn(0))));
    assert_eq!((links.stats.standing, links.stats.replaced), (1, 1));
    // Closing the replaced connection has no effect.
    links.on_ended(conn(0));
    assert!(links.is_linked(NodeId(1)));
    links.on_ended(conn(1));
    assert!(!links.is_linked(NodeId(1)));
    assert_eq!(links.stats.standing, 0);
}

#[test]
fn a_link_counts_once_although_this_side_asked_meanwhile() {
    let mut links = links(2, 0, 1);
    links.ask_around();
    let asks = end_turn(&mut links).into_iter().find_map(|output| match output {
        Output::Connect { attempt, .. } => Some(attempt),
        _ => None,
    });
    links.on_connected(asks.unwrap(), Ok(conn(0)));
    greeted(&mut links, 1, &hello_of(1));
    assert_eq!(links.stats.standing, 1);
    links.on_ended(conn(1));
    assert_eq!((links.stats.standing, links.stats.broken), (0, 1));
}

#[test]
fn who_says_nothing_and_who_are_too_many_are_closed() {
    let mut links = links(2, 0, 1);
    let began_ns = 1_000_000_000;
    links.begin_turn(began_ns);
    let newest = conn(LINK_HELLOS_MAX as u32);
    for index in 0..=newest.index {
        links.on_accepted(conn(index), address_of(9));
    }
    let closes = |outputs: &[Out]| {
        let closes = outputs.iter().filter(|output| matches!(output, Output::Close { .. }));
        closes.count()
    };
    assert_eq!(closes(&end_turn(&mut links)), 1, "the one too many");
    assert!(!links.has(conn(0)), "it has been silent for longest");
    // The newest connection sends a full hello, another only part of one.
    if let Some(incoming) = links.on_received(newest, &hello_of(1).encode()) {
        links.on_read(incoming);
    }
    assert!(links.on_received(conn(1), &hello_of(1).encode()[..HELLO_BYTES - 1]).is_none());
    end_turn(&mut links);
    links.begin_turn(began_ns + LINK_HELLO_NS_MAX - 1);
    assert_eq!(closes(&end_turn(&mut links)), 0);
    assert!(links.next_wake_ns() <= Some(began_ns + LINK_HELLO_NS_MAX));
    links.begin_turn(began_ns + LINK_HELLO_NS_MAX);
    assert_eq!(closes(&end_turn(&mut links)), LINK_HELLOS_MAX - 1);
    assert!(links.is_linked(NodeId(1)) && !links.has(conn(1)));
}

#[test]
fn a_silent_crowd_from_one_address_keeps_no_other_out() {
    let mut links = links(2, 0, 1);
    links.begin_turn(1_000_000_000);
    let from = |host: u8| SocketAddr::from(([10, 0, 0, host], 7000));
    links.on_accepted(conn(0), from(1));
    for index in 1..2 * LINK_HELLOS_MAX as u32 {
        links.on_accepted(conn(index), from(2));
    }
    assert!(links.has(conn(0)), "it is the only one of its address");
    assert!(!links.has(conn(1)) && links.has(conn(2 * LINK_HELLOS_MAX as u32 - 1)));
}

#[test]
fn messages_without_a_link_or_beyond_the_bound_are_dropped() {
    let mut links = links(2, 0, 1);
    assert!(!links.send(NodeId(1), ShardId(0), b"x"));
    assert!(!links.send(NodeId(99), ShardId(0), b"x"));
    assert_eq!(links.stats.dropped_unlinked, 2);
    greeted(&mut links, 0, &hello_of(1));
    let quarter = vec![7; LINK_BYTES_MAX / 4];
    let sent = (0..5).filter(|_| links.send(NodeId(1), ShardId(0), &quarter)).count();
    assert_eq!((sent, links.stats.dropped_full), (3, 2), "the heads need room too");
}

#[test]
fn damage_ends_a_link() {
    let mut links = links(2, 0, 1);
    greeted(&mut links, 0, &hello_of(1));
    let mut bytes = Vec::new();
    FrameWriter::new(1).write(Frame { shard: ShardId(0), payload: b"of another link" }, &mut bytes);
    let mut incoming = links.on_received(conn(0), &bytes).unwrap();
    assert!(incoming.next_frame().is_none());
    links.on_read(incoming);
    assert!(!links.has(conn(0)) && !links.is_linked(NodeId(1)));
    assert_eq!(links.stats.last_error(), Some(&LinkError::Damaged));
}

#[test]
fn a_node_that_is_no_member_any_more_is_let_go_and_one_that_moved_is_followed() {
    let mut links = links(1, 0, 1);
    let dials = |outputs: &[Out]| -> Vec<(u64, SocketAddr)> {
        let dial = |output: &Out| match output {
            Output::Connect { attempt, address } => Some((*attempt, *address)),
            _ => None,
        };
        outputs.iter().filter_map(dial).collect()
    };
    let first = dials(&end_turn(&mut links));
    assert_eq!(first.iter().map(|(_, at)| *at).collect::<Vec<_>>(), [2, 3].map(address_of));
    links.set_peers(&[(NodeId(1), address_of(1)), (NodeId(2), address_of(22))]);
    assert_eq!(
        dials(&end_turn(&mut links)).iter().map(|d| d.1).collect::<Vec<_>>(),
        [address_of(22)]
    );
    // Results of the earlier dials are discarded.
    links.on_connected(first[0].0, Ok(conn(0)));
    links.on_connected(first[1].0, Ok(conn(1)));
    let outputs = end_turn(&mut links);
    assert_eq!(outputs.len(), 2);
    assert!(outputs.iter().all(|output| matches!(output, Output::Close { .. })));
}

#[test]
fn every_core_has_its_links_through_cuts_and_restarts() {
    let (mut sum, mut tokens_replaced) = (LinkStats::default(), 0);
    for seed in 0..150 {
        // Shown where it fails.
        println!("seed {seed}");
        let mut net = Net::new(seed);
        net.run(1_500);
        net.settle();
        net.check_links();
        net.check_each_message_arrives();
        tokens_replaced += usize::from(net.check_tokens());
        net.add_stats(&mut sum);
    }
    // Make sure that the faults actually occurred.
    assert!(sum.broken > 100 && sum.unreachable > 100 && sum.handed_over > 100, "{sum:?}");
    assert!(sum.frames_received > 10_000 && sum.replaced > 0, "{sum:?}");
    assert!(tokens_replaced > 10, "{tokens_replaced} times all nodes had another one");
}

/// Any member may proxy a client, even the one with the higher ID, which dials no links.
#[test]
fn a_connection_of_a_client_is_no_link() {
    let mut links = links(2, 0, 1);
    let for_client = |node: u64| Hello { purpose: Purpose::Client, ..hello_of(node) };
    greeted(&mut links, 0, &for_client(3));
    assert!(links.take_arrival().is_none(), "a node that was never met");
    let known_peers = links.known_peers.clone();
    known_peers.meet(3, directory_of(3), StartId::UNSAID).unwrap();
    let strangers = [
        Hello { cluster: [8; 16], ..for_client(3) },
        Hello { directory: DirectoryId([9; 16]), ..for_client(3) },
        Hello { known_by: Some(DirectoryId([8; 16])), ..for_client(3) },
        Hello { to_node: 5, ..for_client(3) },
    ];
    for (index, stranger) in (1..).zip(strangers) {
        greeted(&mut links, index, &stranger);
        assert!(links.take_arrival().is_none(), "{stranger:?}");
    }
    links.on_accepted(conn(9), address_of(3));
    let bytes = [&for_client(3).encode()[..], b"more"].concat();
    assert!(links.on_received(conn(9), &bytes).is_none());
    let arrival = links.take_arrival().unwrap();
    assert_eq!((arrival.conn, &arrival.rest[..]), (conn(9), &b"more"[..]));
    let answer = Hello::decode(arrival.answer.first_chunk().unwrap()).unwrap();
    assert!(for_client(3).agree(&answer).is_ok());
    assert!(!links.has(conn(9)) && !links.is_linked(NodeId(3)) && links.take_arrival().is_none());
}

/// A restarted node may reconnect before its old link breaks; a duplicate process may not.
#[test]
fn a_second_process_of_a_node_is_refused_while_the_first_one_is_heard() {
    let mut links = links(2, 0, 1);
    let of_start = |count, chance| Hello { start: StartId { count, chance }, ..hello_of(1) };
    greeted(&mut links, 0, &of_start(5, 1));
    assert!(links.is_linked(NodeId(1)));
    let notice_of = |outputs: &[Out]| {
        let sent = outputs.iter().find_map(|output| match output {
            Output::Send { bytes, .. } => bytes.first_chunk().map(Hello::decode),
            _ => None,
        });
        sent.map(|hello| hello.unwrap().notice)
    };
    let (mut told, mut now_ns) = (Vec::new(), 0);
    for index in 1..=6 {
        now_ns += GOSSIP_NS;
        links.begin_turn(now_ns);
        let incoming = links.on_received(conn(0), b"");
        if let Some(incoming) = incoming {
            links.on_read(incoming);
        }
        told.push(notice_of(&greeted(&mut links, index, &of_start(6, 2))));
    }
    let refused = Some(Notice::OtherProcess);
    assert_eq!(
        told,
        [None, None, None, refused, refused, refused],
        "the second process is refused"
    );
    assert!(links.has(conn(0)));
    // The first process has died without closing its link.
    links.begin_turn(now_ns + LINK_SILENCE_NS_MAX + 1);
    assert_eq!(notice_of(&greeted(&mut links, 7, &of_start(6, 2))), Some(Notice::None));
    assert!(links.has(conn(7)) && !links.has(conn(0)));
    // The start ID is recorded at the first message, after the peer has seen this node's hello.
    assert_eq!(links.known_peers.known_start(1), StartId { count: 5, chance: 1 });
    let incoming = links.on_received(conn(7), b"a");
    if let Some(incoming) = incoming {
        links.on_read(incoming);
    }
    assert_eq!(links.known_peers.known_start(1), StartId { count: 6, chance: 2 });
    // An old copy of the directory stays outdated, however often it is started.
    for (index, (count, chance)) in (8..).zip([(5, 1), (6, 3), (2, 9)]) {
        greeted(&mut links, index, &of_start(count, chance));
        assert_eq!(links.stats.last_error(), Some(&LinkError::EarlierStart { node: 1 }));
    }
    // The peer knows a start of this node, earlier or later, that the local directory lacks.
    for (index, count) in (20..).zip([2, 4]) {
        let copy = (0..3).fold(InMemoryPeers::new(directory_of(2)), |copy, _| copy.begin(4));
        links.known_peers = Arc::new(copy);
        links.told_out = None;
        let known_start = StartId { count, chance: 9 }.into();
        greeted(&mut links, index, &Hello { known_start, ..of_start(6, 2) });
        assert_eq!(links.told_out, Some(crate::mesh::members::ExclusionReason::Outdated));
        assert!(links.known_peers.is_outdated());
    }
}

/// The peer's last traffic appears to be in the future.
#[test]
fn a_clock_that_is_set_back_makes_no_second_process() {
    let mut links = links(2, 0, 1);
    let of_start = |count| Hello { start: StartId { count, chance: 1 }, ..hello_of(1) };
    links.begin_turn(10 * GOSSIP_NS);
    greeted(&mut links, 0, &of_start(5));
    links.begin_turn(8 * GOSSIP_NS);
    for index in 1..=6 {
        greeted(&mut links, index, &of_start(6));
        assert_eq!(links.stats.last_error(), None);
    }
    links.begin_turn(10 * GOSSIP_NS + LINK_SILENCE_NS_MAX + 1);
    greeted(&mut links, 7, &of_start(6));
    assert!(links.has(conn(7)) && !links.has(conn(0)));
}

/// Otherwise a duplicate process could stop the nodes of a healthy cluster.
#[test]
fn a_process_that_takes_no_part_says_of_nobody_that_he_was_removed() {
    for forgets in [false, true] {
        let mut links = links(2, 0, 1);
        links.begin_turn(2 * LINK_HELLO_NS_MAX);
        links.set_last_node(3);
        match forgets {
            true => links.forget_all(),
            false => links.set_peers(&[(NodeId(3), address_of(3))]),
        }
        let said =
            greeted(&mut links, 0, &hello_of(1)).into_iter().find_map(|output| match output {
                Output::Send { bytes, .. } => bytes.first_chunk().map(Hello::decode),
                _ => None,
            });
        let notice = said.map(|hello| hello.unwrap().notice);
        assert_eq!(notice, (!forgets).then_some(Notice::Removed));
    }
}

#[test]
#[should_panic(expected = "the second process is refused")]
fn planted_acceptance_of_a_second_process_is_found() {
    faults::plant(Some(faults::Fault::TwinsTaken));
    a_second_process_of_a_node_is_refused_while_the_first_one_is_heard();
}
