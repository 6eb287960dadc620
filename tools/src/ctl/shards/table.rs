//! Prints shards, nodes and planned moves as tables.

use std::io::Write;

use anyhow::Result;

use super::placement::{Node, Placement, Shard, list};
use crate::ctl::status::bytes;

pub(crate) fn write_placement(placement: &Placement, out: &mut impl Write) -> Result<()> {
    let Placement { leaders, replicas, shards, nodes, .. } = placement;
    let balance = if placement.is_balanced { "on" } else { "off" };
    writeln!(out, "leaders {leaders}, replicas {replicas}, balance {balance}\n")?;
    let head = ["shard", "slots", "leader", "replicas", "keys", "bytes", "load", "notes"];
    write_table(head, shards.iter().map(|shard| shard_row(placement, shard)), out)?;
    writeln!(out)?;
    let head = ["node", "zone", "leads", "replicas", "bytes", "load", "notes"];
    write_table(head, nodes.iter().map(|node| node_row(shards, node)), out)?;
    let moving = shards.iter().filter(|shard| shard.goal.is_some()).count();
    writeln!(out, "\nmoves under way: {moving}")?;
    let troubled = shards.iter().filter(|shard| !placement.problems(shard).is_empty()).count();
    if troubled > 0 {
        writeln!(out, "SHARDS THAT LACK A LEADER OR A REPLICA: {troubled}")?;
    }
    Ok(())
}

pub(crate) fn write_plan(plan: &[Shard], out: &mut impl Write) -> Result<()> {
    if plan.is_empty() {
        return Ok(writeln!(out, "the balancer has nothing to move")?);
    }
    let row = |shard: &Shard| {
        let (size, steps) = (shard.bytes.map(bytes), shard.describe_move());
        let (number, leader) = (shard.number.to_string(), list(shard.leader));
        [number, leader, list(&shard.voters), size.unwrap_or_default(), steps.unwrap_or_default()]
    };
    write_table(["shard", "leader", "replicas", "bytes", "move"], plan.iter().map(row), out)
}

fn shard_row(placement: &Placement, shard: &Shard) -> [String; 8] {
    let mut notes = placement.problems(shard);
    notes.extend(shard.describe_move());
    let learners = shard.learners.iter().map(|node| format!("({node})"));
    [
        shard.number.to_string(),
        shard.slots.clone(),
        list(shard.leader),
        list(shard.voters.iter().map(u64::to_string).chain(learners)),
        list(shard.keys),
        list(shard.bytes.map(bytes)),
        list(shard.load),
        notes.join("; "),
    ]
}

/// Bytes count all of the node's replicas; load counts the shards that it leads.
fn node_row(shards: &[Shard], node: &Node) -> [String; 7] {
    let led = shards.iter().filter(|shard| shard.leader == Some(node.number));
    let held = shards.iter().filter(|shard| shard.voters.contains(&node.number));
    let duty = (node.duty != "full").then_some(node.duty.as_str());
    let notes: Vec<&str> = (!node.is_up).then_some("DOWN").into_iter().chain(duty).collect();
    [
        node.number.to_string(),
        node.zone.clone(),
        led.clone().count().to_string(),
        held.clone().count().to_string(),
        list(held.filter_map(|shard| shard.bytes).reduce(u64::saturating_add).map(bytes)),
        list(led.filter_map(|shard| shard.load).reduce(u64::saturating_add)),
        notes.join("; "),
    ]
}

/// An empty cell gets a dash, except in the last column.
fn write_table<const N: usize>(
    head: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
    out: &mut impl Write,
) -> Result<()> {
    let rows: Vec<[String; N]> = [head.map(String::from)].into_iter().chain(rows).collect();
    let widths: [usize; N] = std::array::from_fn(|at| {
        rows.iter().map(|row| row[at].chars().count()).fold(0, usize::max)
    });
    for row in &rows {
        let mut line = String::new();
        for (cell, width) in row[..N - 1].iter().zip(widths) {
            line += &format!("{:<width$}  ", if cell.is_empty() { "-" } else { cell });
        }
        writeln!(out, "{}", (line + &row[N - 1]).trim_end())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::placement::troubled;

    #[test]
    fn table_shows_problems_moves_and_node_totals() {
        let mut out = Vec::new();
        super::write_placement(&troubled(), &mut out).unwrap();
        let expected = "\
leaders spread, replicas 2, balance on

shard  slots        leader  replicas  keys  bytes      load  notes
0      0-5461       2       1,2,3,4   1     1.0 KiB    5
1      5462-10922   1       1,2,(4)   2     2.0 KiB    7     copy to 4, lead to 4, drop at 1
2      10923-16383  -       1,3       3     512 bytes  0     NO LEADER; ONLY 1 OF 2 REPLICAS

node  zone  leads  replicas  bytes    load  notes
1     a     1      3         3.5 KiB  7     leaving
2     b     1      2         3.0 KiB  5     drained
3     -     0      2         1.5 KiB  -     DOWN
4     a     0      1         1.0 KiB  -

moves under way: 1
SHARDS THAT LACK A LEADER OR A REPLICA: 1
";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}
