//! The cluster section of `quoring-ctl status`: the node's leader and the state of its peers.

use base::refusal::RefusalKind;

use std::collections::HashMap;

type Fields = HashMap<String, String>;

/// A node's role and health in its cluster.
pub struct Standing {
    pub lines: Vec<(&'static str, String)>,
    /// A leader is known, and if it is this node, a majority is linked with it. Where leaders are
    /// spread, each shard of this node has a leader too.
    pub is_well: bool,
}

/// `None` for a standalone server.
pub(crate) fn standing(info: &Fields) -> Option<Standing> {
    let field = |name: &str| info.get(name).map(String::as_str);
    let (local_node, leader) = (field("quoring_node")?, field("quoring_leader")?);
    let peers: Vec<Fields> = (0..)
        .map_while(|index| info.get(&format!("quoring_peer{index}")))
        .map(|line| parse_fields(line))
        .collect();
    let voters = peers.iter().filter(|peer| !is_learner(peer));
    let linked = voters.clone().filter(|peer| is_linked(peer)).count();
    let is_leader = local_node == leader;
    let has_majority = (linked + 1) * 2 > voters.count() + 1;
    let is_removed = field("quoring_waits_for").is_some_and(|why| RefusalKind::Removed.is_in(why));
    let role = match leader {
        _ if is_removed => "REMOVED FROM THE CLUSTER".to_owned(),
        "0" if is_spread(info) => "KNOWS OF NO LEADER OF SHARD 0".to_owned(),
        _ if is_spread(info) && (!is_leader || has_majority) => {
            let count = |name| field(name).unwrap_or("?");
            let (led, held) = (count("quoring_shards_led"), count("quoring_shards_held"));
            format!("leads {led} of its {held} shards; node {leader} leads shard 0")
        }
        "0" => "KNOWS OF NO LEADER".to_owned(),
        _ if is_leader && !has_majority => "leads, BUT HAS NO MAJORITY: writes wait".to_owned(),
        _ if is_leader => "leads".to_owned(),
        leader => format!("follows node {leader}"),
    };
    let mut lines = vec![("node", format!("{local_node}, {role}"))];
    let leaderless = if is_spread(info) { leaderless_count(info) } else { 0 };
    if leaderless > 0 {
        lines.push(("shards", format!("{leaderless} WITHOUT A LEADER")));
    }
    lines.extend(peers.iter().map(|peer| ("other node", describe_peer(peer))));
    if let Some((version, applied)) =
        field("quoring_cluster_version").zip(field("quoring_applied_versions"))
    {
        lines.push(("cluster version", format!("{version}; this program applies {applied}")));
    }
    let is_well = leader != "0" && (!is_leader || has_majority) && leaderless == 0;
    Some(Standing { lines, is_well })
}

/// Whether each shard has a leader of its own.
pub fn is_spread(info: &Fields) -> bool {
    info.get("quoring_leaders").is_some_and(|leaders| leaders == "spread")
}

/// Counts leaderless shards. The node's own replicas show a missing leader sooner than
/// `quoring_shards_down` does, so the larger count is used.
fn leaderless_count(info: &Fields) -> usize {
    let shards = info.iter().filter(|(name, _)| name.starts_with("quoring_shard"));
    let held =
        shards.filter(|(_, line)| parse_fields(line).get("leader").is_some_and(|node| node == "0"));
    held.count().max(info.get("quoring_shards_down").and_then(|it| it.parse().ok()).unwrap_or(0))
}

fn is_linked(peer: &Fields) -> bool {
    peer.get("link").is_some_and(|link| link == "up")
}

fn is_learner(peer: &Fields) -> bool {
    peer.get("role").is_some_and(|role| role == "learner")
}

fn describe_peer(peer: &Fields) -> String {
    let node = peer.get("node").map_or("?", String::as_str);
    let link = if is_linked(peer) { "linked" } else { "NOT LINKED" };
    let role = if is_learner(peer) { ", learner" } else { "" };
    let behind = peer.get("behind").map(|count| format!(", {count} entries behind"));
    let catch_up = peer.get("catch_up").filter(|source| *source != "none" && is_linked(peer));
    let catch_up = catch_up.map(|source| format!(", catching up from {source}"));
    format!("{node}, {link}{role}{}{}", behind.unwrap_or_default(), catch_up.unwrap_or_default())
}

/// `a=1,b=2`.
fn parse_fields(line: &str) -> Fields {
    let parts = line.split(',').filter_map(|part| part.split_once('='));
    parts.map(|(name, value)| (name.into(), value.into())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(leader: &str, links: [&str; 2]) -> Standing {
        let peer = |node: u64, link: &str| {
            format!("node={node},link={link},applies=1-2,matched=5,behind=3,catch_up=log")
        };
        let fields = [
            ("quoring_node", "1".to_owned()),
            ("quoring_leader", leader.to_owned()),
            ("quoring_peer0", peer(2, links[0])),
            ("quoring_peer1", peer(3, links[1])),
            ("quoring_cluster_version", "2".to_owned()),
            ("quoring_applied_versions", "1-2".to_owned()),
        ];
        let fields = fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        standing(&fields).unwrap()
    }

    #[test]
    fn healthy_if_leader_has_majority() {
        assert!(standing(&Fields::new()).is_none(), "a node alone");
        let leading = seen("1", ["up", "down"]);
        assert!(leading.is_well);
        assert_eq!(leading.lines[0].1, "1, leads");
        assert_eq!(leading.lines[1].1, "2, linked, 3 entries behind, catching up from log");
        assert_eq!(leading.lines[2].1, "3, NOT LINKED, 3 entries behind");
        assert!(!seen("1", ["down", "down"]).is_well);
        assert!(seen("2", ["up", "down"]).is_well);
        assert_eq!(seen("2", ["up", "up"]).lines[0].1, "1, follows node 2");
        assert!(!seen("0", ["up", "up"]).is_well);
    }

    #[test]
    fn learners_do_not_count_towards_a_majority() {
        assert!(!seen("1", ["down", "up,role=learner"]).is_well);
        assert!(seen("1", ["down,role=learner", "down,role=learner"]).is_well);
    }

    #[test]
    fn spread_node_is_healthy_if_all_shards_have_leaders() {
        let seen = |leader: u64| {
            let text = format!(
                "quoring_node:1 quoring_leader:2 quoring_leaders:spread quoring_shards_led:0 \
                 quoring_shards_held:2 quoring_shard0:leader=2 quoring_shard5:leader={leader}"
            );
            let fields = text.split(' ').filter_map(|field| field.split_once(':'));
            standing(&fields.map(|(name, value)| (name.into(), value.into())).collect()).unwrap()
        };
        assert_eq!(seen(3).lines[0].1, "1, leads 0 of its 2 shards; node 2 leads shard 0");
        assert!(seen(3).is_well && !seen(0).is_well);
    }
}
