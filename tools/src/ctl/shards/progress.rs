//! Pure functions that describe what a change still waits for; `None` once it is done.

use super::placement::{Placement, Shard, list};
use crate::ctl::status::Info;

/// Maximum shards listed in one line.
const LISTED_MAX: usize = 8;

pub(crate) fn pending_spread(placement: &Placement, replicas: Option<u8>) -> Option<String> {
    let is_applied = replicas.is_none_or(|count| usize::from(count) == placement.replicas);
    if placement.leaders != "spread" || !is_applied {
        return Some("the cluster changes over".into());
    }
    let is_misplaced = |shard: &Shard| {
        shard.leader.is_some() && shard.voters.len() != placement.replicas_of(shard)
    };
    let causes = [
        list_shards(placement, "shards that move", |shard| shard.goal.is_some()),
        list_shards(placement, "shards with another number of replicas", is_misplaced),
        list_shards(placement, "shards without a leader", |shard| shard.leader.is_none()),
    ];
    join(placement, causes)
}

pub(crate) fn pending_drain(placement: &Placement, node: u64) -> Option<String> {
    if placement.node(node)?.duty == "full" {
        return Some(format!("node {node} is not marked as drained"));
    }
    let may_lead =
        |other: &u64| placement.node(*other).is_some_and(|it| it.duty == "full" && it.is_up);
    let is_led = |shard: &Shard| shard.leader == Some(node);
    let is_stuck = |shard: &Shard| is_led(shard) && !shard.voters.iter().any(may_lead);
    // The node may still win the election of such a shard.
    let is_electing = |shard: &Shard| shard.leader.is_none() && shard.is_on(node);
    let causes = [
        list_shards(placement, &format!("shards that node {node} leads"), is_led),
        list_shards(placement, "of those, without another replica that may lead", is_stuck),
        list_shards(placement, "its shards without a leader", is_electing),
    ];
    join(placement, causes)
}

pub(crate) fn pending_removal(placement: &Placement, node: u64) -> Option<String> {
    if placement.node(node)?.duty != "leaving" {
        return Some(format!("node {node} is not marked as leaving"));
    }
    let is_remaining = |shard: &Shard| shard.number != 0 && shard.is_on(node);
    let causes = [
        list_shards(placement, &format!("shards that are still on node {node}"), is_remaining),
        list_shards(placement, "shards that move", |shard| shard.goal.is_some()),
        list_shards(placement, "shards without a leader", |shard| shard.leader.is_none()),
    ];
    join(placement, causes).or_else(|| Some(format!("node {node} leaves shard 0")))
}

/// Whether the replica has moved or, if `from` is `None`, the leadership.
pub(crate) fn has_moved(shard: &Shard, from: Option<u64>, to: u64) -> bool {
    match from {
        Some(from) => shard.voters.contains(&to) && !shard.is_on(from) && shard.leader.is_some(),
        None => shard.leader == Some(to),
    }
}

pub(crate) fn pending_move(shard: &Shard) -> String {
    let step = match shard.leader {
        Some(_) => shard.describe_move().unwrap_or("its report".into()),
        None => "no leader".into(),
    };
    format!("shard {}: {step}", shard.number)
}

/// A new replica waits until the archive has reached its log.
pub(crate) fn with_archive(causes: String, info: &Info) -> String {
    match info.text("archive_last_error") {
        Ok("") | Err(_) => causes,
        Ok(error) => format!("{causes}; moves of replicas wait for the archive: {error}"),
    }
}

fn list_shards(
    placement: &Placement,
    label: &str,
    is_match: impl Fn(&Shard) -> bool,
) -> Option<String> {
    let matching = placement.shards.iter().filter(|shard| is_match(shard));
    let numbers: Vec<u16> = matching.map(|shard| shard.number).collect();
    let first = list(numbers.iter().take(LISTED_MAX));
    match numbers.len() {
        0 => None,
        // A single number would read as a count.
        1 => Some(format!("{label}: shard {first}")),
        2..=LISTED_MAX => Some(format!("{label}: {first}")),
        count => Some(format!("{label}: {first} and {} more", count - LISTED_MAX)),
    }
}

/// Nodes that are down are named too, since they may hold the change up.
fn join(placement: &Placement, causes: [Option<String>; 3]) -> Option<String> {
    let causes = causes.into_iter().flatten().reduce(|all, cause| all + "; " + &cause)?;
    let down = list(placement.nodes.iter().filter(|node| !node.is_up).map(|node| node.number));
    Some(if down.is_empty() { causes } else { format!("{causes}; nodes that are down: {down}") })
}

#[cfg(test)]
mod tests {
    use super::super::placement::troubled;
    use super::*;

    #[test]
    fn a_failing_archive_is_named() {
        let with = |info| with_archive("moves".into(), &Info::parse(info));
        assert_eq!([with(""), with("archive_last_error:\r\n")], ["moves"; 2]);
        assert!(with("archive_last_error:no access\r\n").ends_with("the archive: no access"));
    }

    #[test]
    fn a_removal_names_all_that_it_waits_for() {
        let expected = "shards that are still on node 1: 1,2; shards that move: shard 1; shards \
                        without a leader: shard 2; nodes that are down: 3";
        assert_eq!(pending_removal(&troubled(), 1).unwrap(), expected);
        assert_eq!(pending_removal(&troubled(), 5), None);
    }

    #[test]
    fn a_drain_lasts_while_the_node_leads_any_shard() {
        let mut placement = troubled();
        placement.shards[0].leader = Some(4);
        assert_eq!(pending_drain(&placement, 2), None);
        placement.shards[1].leader = Some(2);
        assert!(pending_drain(&placement, 2).unwrap().contains("may lead: shard 1"));
        placement.shards[1].leader = None;
        assert!(pending_drain(&placement, 2).unwrap().contains("without a leader: shard 1"));
    }
}
