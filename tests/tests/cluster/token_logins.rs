//! Tests JWT logins at followers, across a failover, and before cluster version 5.

use harness::cases::{converse, hear};
use harness::cluster::{STEADY_MS, run_when_led};
use harness::issuer::{Files, SigningKey, await_disconnect, log_in_briefly};
use harness::{Client, Cluster};
use serde_json::json;

#[test]
fn a_followers_token_holds_across_a_failover_and_ends_at_the_leader_too() {
    let files = Files::create();
    let issuers = files.path("issuers.toml");
    let flags = ["--token-issuers-file", &issuers, "--user", "app on login=jwt:idp ~a +@all"];
    let mut cluster =
        Cluster::start_with(3, &[&flags[..], &["--election-timeout-ms", STEADY_MS]].concat())
            .unwrap();
    let (leader, addresses) = (cluster.leader().unwrap(), cluster.addresses());
    let followers = [1, 2].map(|next| addresses[(leader + next) % 3]);
    let token = SigningKey::new(1).token("app", json!({"groups": "g".repeat(12_000)}));
    let mut clients = followers.map(|address| Client::connect(address).unwrap());
    for client in &mut clients {
        converse(client, &format!("HELLO 3 AUTH app {token}"));
        client.await_reply("SETRANGE a 4320 x", "4321").unwrap();
    }
    cluster.kill(leader).unwrap();
    for client in &mut clients {
        client.await_reply("STRLEN a", "4321").unwrap();
        converse(client, &format!("AUTH app {token} => OK"));
        let reply = run_when_led(client, "EVAL return(redis.pcall('get','b')) 0").unwrap().flat();
        assert!(reply.contains("ACL failure"), "{reply}");
    }

    converse(&mut clients[0], "DEL a => 1");
    let mut blocked = followers.map(|at| log_in_briefly(at, "PING", &["BLPOP", "a", "0"]));
    // A login pipelined after the command does not lift its deadline, which may have passed.
    let _ = blocked[0].send(&["RESET"]);
    blocked.iter_mut().for_each(await_disconnect);
    for address in followers {
        let mut client = Client::connect(address).unwrap();
        client.await_reply("INFO clients", "blocked_clients:0").unwrap();
    }
    clients[0].send(&["ACL", "WHOAMI"]).unwrap();
    hear(&mut clients[0], "app");
}
