//! Tests what Redis Cluster accepts: patterns within one tag, and commands sent to every master.

use harness::cases::converse;
use harness::cluster::STEADY_MS;

use super::nodes::{Nodes, key_of};

#[test]
fn pattern_with_a_tag_counts_as_a_key() {
    let nodes = Nodes::start_spread(3, STEADY_MS, 3);
    nodes.order("balance off");
    for shard in [1, 2, 3] {
        nodes.move_lead(shard, 2);
    }
    let (tag, other) = (key_of(3, ""), key_of(1, ""));
    let client = &mut nodes.client(2);
    client.await_reply(&format!("MSET {tag}wa 2 {tag}wb 1"), "OK").unwrap();
    let script = [
        "RPUSH @l a b => 2",
        "SORT @l BY @w* GET # GET @w* => b 1 a 2",
        "SORT @l BY @w* STORE @s => 2",
        "SCAN 0 MATCH @wa* => 0 @wa",
        "EVAL return(redis.call('keys',KEYS[1]..'wa*')) 1 @ => @wa",
        "EVAL return(redis.call('scan',0,'match',KEYS[1]..'wb*')) 1 @ => 0 @wb",
        "MULTI; GET @wa; KEYS @l*; SCAN 0 MATCH @s*; SORT @l BY @w*; EXEC => 2 @l 0 @s b a",
    ];
    converse(client, &script.join("; ").replace('@', &tag));
    for (commands, error) in [
        ("SORT @l BY w*", "different slots"),
        ("SORT @l BY %w*", "different slots"),
        ("EVAL return(redis.call('keys','*')) 1 @", "not allowed from script"),
        ("EVAL redis.call('get',KEYS[1])return(redis.call('keys','%*')) 1 @", "same slot"),
        ("MULTI; KEYS *", "not allowed inside a transaction"),
        ("MULTI; GET @wa; KEYS %*; EXEC", "CROSSSLOT"),
    ] {
        let client = &mut nodes.client(2);
        let commands = commands.replace('@', &tag).replace('%', &other);
        let reply = commands.split("; ").map(|it| client.run(it).unwrap().flat()).last().unwrap();
        assert!(reply.contains(error), "{commands}: {reply}");
    }
    // Clients send these to every master.
    converse(&mut nodes.client(1), &format!("KEYS {tag}* => ; SCAN 0 MATCH {tag}* => 0 "));
}

#[test]
fn each_master_accepts_the_removal_of_a_password() {
    let nodes = Nodes::start_spread(3, STEADY_MS, 3);
    assert_eq!(nodes.router().repeat("ACL SETUSER app on >old >new"), "OK");
    (1..=3).for_each(|node| assert_eq!(nodes.ask(node, "ACL SETUSER app <old"), "OK"));
    assert!(nodes.ask(1, "AUTH app old").starts_with("WRONGPASS"));
    assert!(nodes.ask(2, "ACL SETUSER app <mistyped").contains("does not exist"));
}
