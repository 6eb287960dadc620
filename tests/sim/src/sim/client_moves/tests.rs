use engine::rng::Rng;
use engine::slot::{shard_of_slot, slot_of};
use faults::{Fault, plant};

use crate::sim::manual_node::{ManualDriver, client, config};
use crate::sim::node::QueuedInput;

const CORES: u16 = 3;
/// The client that moves from core 0 to core 1 has number 0 and id 1.
const ADMIN: u32 = 1;

fn far_key() -> String {
    let mut names = (0..).map(|number| format!("k{number}"));
    names.find(|name| shard_of_slot(slot_of(name.as_bytes()), CORES.into()) == 1).unwrap()
}

fn lines(commands: &str) -> Vec<u8> {
    (commands.replace("FAR", &far_key()).replace("; ", "\r\n") + "\r\n").into()
}

fn ask(driver: &mut ManualDriver, number: u32, commands: &str) -> String {
    driver.send(number, lines(commands));
    driver.settle();
    driver.text(number)
}

fn start(clients: u32) -> ManualDriver {
    let mut config = config(CORES.into());
    config.client_move_threshold = 2;
    ManualDriver::start(config, clients)
}

fn moves(driver: &mut ManualDriver) -> usize {
    let info = ask(driver, 0, "INFO stats");
    info.lines().find_map(|it| it.strip_prefix("quoring_moved_clients:")).unwrap().parse().unwrap()
}

/// Sends `command` from any core, at any stage of a move. Yields the node and the reply.
fn races(command: &str) -> impl Iterator<Item = (ManualDriver, String)> {
    (0..150).map(move |seed| {
        let (mut driver, mut rng) = (start(1), Rng::new(seed));
        let admin_core = seed as u16 % CORES;
        driver.node.add(admin_core, QueuedInput::Accepted(client(ADMIN)));
        ask(&mut driver, 0, "ACL SETUSER u on nopass ~* +@all; AUTH u x; GET FAR; GET FAR");
        let (move_at, command_at) = (rng.below(16), rng.below(16));
        for step in 0..40 {
            if step == move_at {
                driver.send(0, lines("GET FAR"));
            }
            if step == command_at {
                driver.node.add(admin_core, QueuedInput::Received(client(ADMIN), lines(command)));
            }
            for (core, operation) in std::mem::take(&mut driver.disk) {
                driver.node.finish_disk(core, operation);
            }
            driver.turn(rng.below(CORES.into()) as u16);
        }
        driver.settle();
        let reply = driver.text(ADMIN);
        (driver, reply)
    })
}

#[test]
fn a_moved_client_keeps_its_session_and_needs_no_messages() {
    for warm_up in ["INCR FAR; INCR FAR", "MULTI; INCRBY FAR 2; EXEC"] {
        let driver = &mut start(1);
        ask(driver, 0, &format!("HELLO 3 SETNAME n; SELECT 5; {warm_up}"));
        let replies = ask(driver, 0, "INCR FAR; CLIENT ID; CLIENT GETNAME; GET {FAR}x");
        assert_eq!(replies, ":3\r\n:1\r\n$1\r\nn\r\n_\r\n");
        assert_eq!(moves(driver), 1);
        assert_eq!(driver.node.core(1).see().forwarded(), 0);
    }
}

#[test]
fn a_client_stays_while_other_state_refers_to_it() {
    for (begin, end) in [
        ("WATCH FAR", "UNWATCH"),
        ("SUBSCRIBE c", "UNSUBSCRIBE"),
        ("CLIENT TRACKING ON", "CLIENT TRACKING OFF"),
    ] {
        let driver = &mut start(1);
        ask(driver, 0, &format!("HELLO 3; {begin}{}", "; GET FAR".repeat(20)));
        assert_eq!(moves(driver), 0, "{begin}");
        ask(driver, 0, end);
        assert_eq!(moves(driver), 1, "{end}");
    }
}

#[test]
fn a_hot_key_does_not_attract_every_client() {
    let driver = &mut start(90);
    for _ in 0..10 {
        (0..90).for_each(|number| driver.send(number, lines("INCR FAR")));
        driver.settle();
    }
    assert!((0..90).all(|number| driver.replies(number) == 10));
    assert_eq!(moves(driver), 30 + 20 + 8);
}

#[test]
fn requests_about_clients_find_a_moving_one_once() {
    for (mut driver, list) in races("CLIENT LIST") {
        assert_eq!((list.matches(" addr=").count(), moves(&mut driver)), (2, 1), "{list}");
    }
    for (driver, reply) in races("CLIENT KILL ID 1") {
        assert_eq!((&*reply, &driver.closed[..]), (":1\r\n", &[0][..]));
    }
    for (driver, reply) in races("CLIENT KILL TYPE normal SKIPME no") {
        assert_eq!((&*reply, driver.closed.len()), (":2\r\n", 2));
    }
    for (mut driver, reply) in races("CLIENT TRACKING ON BCAST REDIRECT 1") {
        assert_eq!(reply, "+OK\r\n");
        assert!(ask(&mut driver, 0, "HELLO 3; SET FAR 1").contains("invalidate"));
    }
}

#[test]
fn a_moving_client_loses_revoked_rights() {
    let is_always_enforced = || {
        races("ACL DELUSER u").all(|(driver, _)| driver.closed == [0])
            && races("ACL SETUSER u -set")
                .all(|(mut driver, _)| ask(&mut driver, 0, "SET FAR 1").contains("NOPERM"))
    };
    assert!(is_always_enforced());
    plant(Some(Fault::MovedClientUnchecked));
    assert!(!is_always_enforced());
    plant(None);
}

#[test]
fn client_kill_finds_all_while_clients_move_in_every_direction() {
    const CLIENTS: u32 = 12;
    let core_of = |number: u32| number as u16 % CORES;
    for seed in 0..300 {
        let (mut driver, mut rng) = (start(1), Rng::new(seed));
        let send = |driver: &mut ManualDriver, number, text: &str| {
            driver.node.add(core_of(number), QueuedInput::Received(client(number), lines(text)))
        };
        for number in 1..=CLIENTS {
            driver.node.add(core_of(number), QueuedInput::Accepted(client(number)));
            send(&mut driver, number, &format!("GET {0}; GET {0}", rng.below(100)));
        }
        driver.settle();
        for number in 1..=CLIENTS {
            send(&mut driver, number, "PING");
            if number == CLIENTS / 2 {
                send(&mut driver, 0, "CLIENT KILL TYPE normal");
            }
            driver.turn(rng.below(CORES.into()) as u16);
        }
        driver.settle();
        assert_eq!(driver.text(0), format!(":{CLIENTS}\r\n"), "seed {seed}");
    }
}
