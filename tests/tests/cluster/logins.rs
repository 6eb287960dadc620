//! Tests that a client stays logged in as its user across leader changes.

use harness::cases::{converse, hear};
use harness::server::ctl;
use harness::{Client, Cluster};

const READS_OTHER_KEY: &str = "EVAL return(redis.pcall('get','b')) 0 => ERR ACL failure in script: \
    No permissions to access a key";

/// Only the leader can check a script. No node knows the password any more.
#[test]
fn users_of_blocked_clients_survive_hand_overs() {
    let cluster = Cluster::start_steady(3).unwrap();
    let mut leader = cluster.leader().unwrap();
    let connect = |place: usize| Client::connect(cluster.addresses()[place]).unwrap();
    converse(&mut connect(leader), "ACL SETUSER u on >p ~a +@all => OK");
    let mut clients = [0, 1, 2].map(connect);
    clients.iter_mut().for_each(|client| converse(client, "AUTH u p => OK"));
    converse(&mut connect(leader), "ACL SETUSER u resetpass => OK");
    for _ in 0..2 {
        clients.iter_mut().for_each(|client| client.send(&["BLPOP", "a", "0"]).unwrap());
        connect(leader).await_reply("INFO clients", "blocked_clients:3").unwrap();
        leader = cluster.hand_over(leader, "FAILOVER").unwrap();
        converse(&mut connect(leader), "RPUSH a e e e => 3");
        for client in &mut clients {
            hear(client, "a e");
            converse(client, READS_OTHER_KEY);
        }
    }
}

#[test]
fn rescue_at_a_follower_repairs_all_nodes() {
    let mut cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    let follower = (leader + 1) % 3;
    let (_, said) = ctl(&["rescue".as_ref(), cluster.directory(follower).as_os_str()]).unwrap();
    cluster.stop(follower).unwrap();
    cluster.start_node(follower).unwrap();
    cluster.await_close(follower).unwrap();
    let connect = |place: usize| Client::connect(cluster.addresses()[place]).unwrap();
    converse(&mut connect(leader), "ACL SETUSER default off -@all => OK");
    let auth = said.lines().last().unwrap();
    assert!(connect(leader).run(auth).unwrap().flat().starts_with("WRONGPASS"));
    converse(&mut connect(follower), &format!("{auth} => OK; ACL SETUSER default on +@all => OK"));
    converse(&mut connect(leader), "SET k v => OK");
}
