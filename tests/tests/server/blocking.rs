//! Tests blocking commands across cores. The keys `k` and `x` are on different cores.

use harness::cases::with_cores;
use harness::{Client, Server};

/// Clients on all cores, blocked in this order.
pub(crate) fn blocked(server: &Server, commands: &[&str]) -> Vec<Client> {
    let mut asking = server.client().unwrap();
    let block = |(command, count): (&&str, usize)| {
        let mut client = server.client().unwrap();
        client.send(&command.split(' ').collect::<Vec<_>>()).unwrap();
        asking.await_reply("INFO clients", &format!("blocked_clients:{count}\r")).unwrap();
        client
    };
    commands.iter().zip(1..).map(block).collect()
}

pub(crate) fn run_all(client: &mut Client, commands: &str) -> String {
    commands.split("; ").fold(String::new(), |_, command| client.run(command).unwrap().flat())
}

/// Runs a test with three clients on every choice of cores, and the keys in both orders.
fn with_placements(test: impl Fn([&mut Client; 3], &str, &str)) {
    with_cores(&[], |server| {
        let connect = || {
            let mut client = server.client().unwrap();
            client.run("PING").unwrap();
            client
        };
        let [mut a, mut b, mut c] = [(); 3].map(|()| [connect(), connect()]);
        for bits in 0..16 {
            let (first, second) = if bits < 8 { ("k", "x") } else { ("x", "k") };
            test([&mut a[bits & 1], &mut b[bits >> 1 & 1], &mut c[bits >> 2 & 1]], first, second);
        }
    });
}

#[test]
fn woken_blmove_wakes_the_client_of_its_target() {
    with_placements(|[mover, popper, pusher], from, to| {
        mover.send(&["BLMOVE", from, to, "LEFT", "RIGHT", "0"]).unwrap();
        popper.send(&["BLPOP", to, "0"]).unwrap();
        pusher.await_reply("INFO clients", "blocked_clients:2\r").unwrap();
        pusher.run(&format!("RPUSH {from} job")).unwrap();
        assert_eq!(mover.read().unwrap().flat(), "job");
        assert_eq!(popper.read().unwrap().flat(), format!("{to} job"));
    });
}

#[test]
fn blmovem_waits_for_its_count_and_holds_up_nobody() {
    with_placements(|[mover, popper, pusher], from, to| {
        mover.send(&["BLMOVEM", from, to, "LEFT", "LEFT", "0", "EXACTLY", "3", "BULK"]).unwrap();
        pusher.await_reply("INFO clients", "blocked_clients:1\r").unwrap();
        popper.send(&["BLPOP", from, "0"]).unwrap();
        pusher.await_reply("INFO clients", "blocked_clients:2\r").unwrap();
        run_all(pusher, &format!("RPUSH {from} a b"));
        assert_eq!(popper.read().unwrap().flat(), format!("{from} a"));
        run_all(pusher, &format!("RPUSH {from} d; LINSERT {from} AFTER b c"));
        assert_eq!(mover.read().unwrap().flat(), "b c d");
        assert_eq!(run_all(pusher, &format!("LPOP {to} 9")), "b c d");
    });
}

#[test]
fn bzmove_waits_for_a_member_and_wakes_the_target_s_readers() {
    with_placements(|[mover, popper, pusher], from, to| {
        mover.send(&["BZMOVE", from, to, "MAX", "0", "COUNT", "2"]).unwrap();
        popper.send(&["BZPOPMIN", to, "0"]).unwrap();
        pusher.await_reply("INFO clients", "blocked_clients:2\r").unwrap();
        run_all(pusher, &format!("ZADD {from} 1 a 2 b 3 c"));
        assert_eq!(mover.read().unwrap().flat(), "c 3 b 2");
        assert_eq!(popper.read().unwrap().flat(), format!("{to} b 2"));
        assert_eq!(run_all(pusher, &format!("BZMOVE {from} {from} MIN 0")), "nil");
        assert_eq!(run_all(pusher, &format!("ZUNION 2 {from} {to}")), "a c");
        run_all(pusher, &format!("DEL {from} {to}"));
        assert_eq!(run_all(pusher, &format!("BZMOVE {from} {to} MIN 0.001")), "nil");
    });
}

#[test]
fn moves_of_several_elements_have_one_event_for_each_key() {
    with_cores(&["--notify-keyspace-events", "Elz"], |server| {
        let [mut client, mut subscriber] = [(); 2].map(|()| server.client().unwrap());
        run_all(&mut subscriber, "PSUBSCRIBE *");
        run_all(&mut client, "RPUSH k a b; BLMOVEM k {k}l RIGHT LEFT 0 COUNT 2 OBO");
        run_all(&mut client, "ZADD k 1 a 2 b; ZMOVE k {k}z MIN COUNT 2");
        for event in ["rpush k", "lpush {k}l", "rpop k", "zadd k", "zpopmin k", "zadd {k}z"] {
            let expected = format!("pmessage * __keyevent@0__:{event}");
            assert_eq!(subscriber.read().unwrap().flat(), expected);
        }
    });
}

#[test]
fn woken_blpop_takes_from_its_first_key() {
    with_placements(|[popper, pusher, _], high, low| {
        popper.send(&["BLPOP", high, low, "0"]).unwrap();
        pusher.await_reply("INFO clients", "blocked_clients:1\r").unwrap();
        run_all(pusher, &format!("MULTI; RPUSH {high} a; RPUSH {low} b; EXEC"));
        assert_eq!(popper.read().unwrap().flat(), format!("{high} a"));
        assert_eq!(run_all(pusher, &format!("LPOP {low}")), "b");
    });
}

#[test]
fn blocked_command_counts_as_client_memory() {
    with_cores(&[], |server| {
        let _waiting = blocked(server, &[&format!("BLPOP {} 0", "k".repeat(1_200_000))]);
        let operator = &mut server.client().unwrap();
        run_all(operator, "CONFIG SET maxmemory-clients 1mb");
        operator.await_reply("INFO stats", "evicted_clients:1\r").unwrap();
    });
}

#[test]
fn a_later_waiter_does_not_take_the_element_of_an_earlier_one() {
    with_cores(&["--shards", "4"], |server| {
        let mut others = Vec::new();
        for round in 0..48 {
            let tag = if round % 3 == 0 { format!("{{{round}}}") } else { String::new() };
            let [a, b, c] = [7, 11, 13].map(|it| format!("{tag}{it}:{}", it * round));
            let waits = [
                format!("BLMOVE {a} {c} LEFT LEFT 0"),
                format!("BLPOP {b} 0"),
                format!("BLPOP {b} {c} 0"),
            ];
            let mut clients = blocked(server, &waits.each_ref().map(String::as_str));
            let mut pusher = server.client().unwrap();
            run_all(&mut pusher, &format!("MULTI; RPUSH {a} x; RPUSH {b} y; EXEC"));
            assert_eq!(clients[2].read().unwrap().flat(), format!("{c} x"));
            assert_eq!(clients[1].read().unwrap().flat(), format!("{b} y"));
            // Varies the cores that the next clients get.
            others.push(clients.swap_remove(round % 3));
        }
    });
}
