//! Tests export and import with spread (per-shard) leaders, during leader transfers.

use harness::cluster::{SHARDS, STEADY_MS};

use super::nodes::{Nodes, key_of};

/// Enough for a transfer at 1 MB/s to take over a second.
const KEYS: usize = 60;
const VALUE_BYTES: usize = 20_000;

const LIBRARY: &str = "#!lua name=kept\nredis.register_function('kept', function() return 1 end)";

#[test]
fn an_export_and_an_import_have_each_key_once_while_leads_move() {
    let nodes = &Nodes::start_spread(3, STEADY_MS, 3);
    let (folder, router) = (tempfile::tempdir().unwrap(), &mut nodes.router());
    let file = folder.path().join("dump.rdb").display().to_string();
    // Node 1 receives the command, and leads no shard.
    (0..SHARDS).for_each(|shard| nodes.move_lead(shard, 2 + shard % 2));
    let value = |number: usize| format!("{number:0VALUE_BYTES$}");
    (0..KEYS).for_each(|at| assert_eq!(router.run(&format!("SET k{at} {}", value(at))), "OK"));
    let (other, client) = (key_of(1, "other"), &mut nodes.client(3));
    client.send(&["FUNCTION", "LOAD", LIBRARY]).unwrap();
    assert_eq!(client.read().unwrap().flat(), "kept");
    client.run("SELECT 5").unwrap();
    client.await_reply(&format!("SET {other} five"), "OK").unwrap();

    let exported = format!("exported {} keys", KEYS + 1);
    let (is_done, said) = nodes.ctl(&format!("export {file}"));
    assert!(is_done && said.contains(&exported), "{said}");
    let said = run_while_lead_moves(nodes, &format!("export {file}"), "exportread", 2, 3);
    assert!(said.contains(&exported), "{said}");

    nodes.refuses(&format!("import {file}"), "the server has keys");
    (1..=3).for_each(|node| assert_eq!(nodes.ask(node, "FLUSHALL"), "OK"));
    assert_eq!(nodes.ask(1, "FUNCTION FLUSH"), "OK");
    nodes.refuses(&format!("migrate --from {}", nodes.address(2)), "needs leaders together");
    let said = run_while_lead_moves(nodes, &format!("import {file}"), "set", 3, 1);
    assert!(said.contains(&format!("imported {0} keys of {0}", KEYS + 1)), "{said}");
    (0..KEYS).for_each(|at| assert!(router.run(&format!("GET k{at}")) == value(at), "k{at}"));
    assert_eq!(client.run(&format!("GET {other}")).unwrap().flat(), "five");
    nodes.await_reply(1, "FUNCTION LIST", "kept");
}

/// Runs a slow transfer. Shard 2 gets another leader once its present one has seen the command.
fn run_while_lead_moves(nodes: &Nodes, words: &str, seen: &str, from: usize, to: usize) -> String {
    assert_eq!(nodes.ask(from, "CONFIG RESETSTAT"), "OK");
    std::thread::scope(|scope| {
        let transfer = scope.spawn(|| nodes.ctl(&format!("{words} --rate 1")));
        nodes.await_reply(from, "INFO commandstats", &format!("cmdstat_{seen}:"));
        nodes.move_lead(2, to);
        let (is_done, said) = transfer.join().unwrap();
        eprintln!("{said}");
        assert!(is_done, "{said}");
        said
    })
}
