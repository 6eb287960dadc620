//! Tests CLIENT KILL on clients of a follower that the leader knows partly or not at all.

use harness::cases::converse;

use super::{assert_closed, await_that, client, field, start, text};

#[test]
fn kill_at_a_follower_counts_each_client_of_a_user_once() {
    let (cluster, leader, follower) = start();
    let mut admin = client(&cluster, follower);
    converse(&mut admin, "ACL SETUSER u on >p ~* &* +@all => OK");
    let mut victims = [
        (follower, "AUTH u p => OK; PING"),
        (follower, "AUTH u p => OK; READONLY; GET k"),
        (follower, "AUTH u p => OK; GET k"),
        (follower, "GET k; AUTH u p => OK"),
        (leader, "AUTH u p => OK"),
        ((leader + 2) % 3, "AUTH u p => OK; GET k"),
    ]
    .map(|(place, script)| {
        let mut victim = client(&cluster, place);
        converse(&mut victim, script);
        victim
    });
    let mut other = client(&cluster, follower);
    converse(&mut other, "AUTH u p => OK; GET k; RESET");
    converse(&mut admin, "CLIENT KILL USER u => 6; INCR n => 1");
    victims.iter_mut().for_each(assert_closed);
    let line = text(other.run("CLIENT INFO").unwrap());
    converse(&mut admin, &format!("CLIENT KILL {} => OK", field(&line, "addr")));
    assert_closed(&mut other);
}

#[test]
fn kill_ignores_the_stale_view_of_the_leader() {
    let (cluster, leader, follower) = start();
    let [mut busy, mut here, mut there] =
        [follower, follower, leader].map(|at| client(&cluster, at));
    converse(&mut busy, "CLIENT SETNAME old; CLIENT CAPA other redirect => OK; GET k");
    let id = busy.run("CLIENT ID").unwrap().flat();
    await_that("the leader considers it idle", || {
        converse(&mut busy, "CLIENT SETNAME new; SELECT 2");
        text(there.run("CLIENT LIST CAPA r IDLE 1").unwrap()).contains("name=old")
    });
    converse(&mut there, &format!("CLIENT KILL ID {id} IDLE 1 => 0"));
    for filter in ["NAME old", "DB 0", "NOT-NAME new", "NOT-CAPA r"] {
        for admin in [&mut here, &mut there] {
            converse(admin, &format!("CLIENT KILL ID {id} {filter} => 0"));
        }
    }
    converse(&mut here, "CLIENT KILL NAME new DB 2 CAPA r => 1");
    assert_closed(&mut busy);
}

#[test]
fn kill_at_a_follower_combines_its_own_state_with_the_leader_s_flags() {
    let (cluster, _, follower) = start();
    let [mut admin, mut plain, mut blocked, mut tracking] =
        [(); 4].map(|()| client(&cluster, follower));
    converse(&mut plain, "CLIENT SETNAME app; GET k");
    converse(&mut tracking, "HELLO 3; CLIENT SETNAME app; CLIENT TRACKING on BCAST => OK");
    converse(&mut blocked, "CLIENT SETNAME app");
    blocked.send(&["BLPOP", "jobs", "0"]).unwrap();
    admin.await_reply("CLIENT LIST", "flags=b").unwrap();
    for (flags, victim) in [("N", &mut plain), ("tB", &mut tracking), ("b", &mut blocked)] {
        converse(&mut admin, &format!("CLIENT KILL NAME app FLAGS {flags} => 1"));
        assert_closed(victim);
    }
}

#[test]
fn kill_by_user_reaches_the_clients_of_all_nodes_from_any_node() {
    let (cluster, leader, follower) = start();
    converse(&mut client(&cluster, leader), "ACL SETUSER u on >p ~* +@all => OK");
    for (place, script) in [
        (leader, "CLIENT KILL USER u => 9"),
        (follower, "CLIENT KILL USER u => 9"),
        (follower, "READONLY; CLIENT KILL USER u => 9"),
        (follower, "MULTI; CLIENT KILL USER u; EXEC => 9"),
    ] {
        let mut victims = Vec::new();
        let logins =
            ["AUTH u p => OK; READONLY; GET k", "AUTH u p => OK; GET k", "GET k; AUTH u p => OK"];
        for (place, login) in (0..3).flat_map(|place| logins.map(|it| (place, it))) {
            victims.push(client(&cluster, place));
            converse(victims.last_mut().unwrap(), login);
        }
        converse(&mut client(&cluster, place), script);
        victims.iter_mut().for_each(assert_closed);
    }
}
