//! Linearizability checker for multi-key operations on append-only objects: lists, and sets whose
//! contents reveal their history. An object's longest read gives the order of its writes, which
//! places every other read (Kingsbury and Alvaro, "Elle", 2020). A history is linearizable if and
//! only if its dependency graph has no cycle. A write precedes the next write to its object and the
//! reads that saw it, and follows the reads that did not. Each operation follows all operations
//! that completed before it was invoked.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

/// An append-only object: a key, or a pair of sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Object {
    List(u64),
    Account { bank: u64, number: u64 },
    Sets(u64),
    Copy(u64),
}

impl Object {
    /// Whether a read reveals the order of the writes.
    fn is_ordered(self) -> bool {
        matches!(self, Object::List(_))
    }
}

/// An observation of one object, taken from a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    All(Vec<u64>),
    /// The length after the operation's own append.
    Length(u64),
    Has(u64),
    Lacks(u64),
    /// The contents of `of` as seen by COPY `number`; empty if the copy does not exist.
    Copied {
        number: u64,
        of: Object,
        all: Vec<u64>,
    },
}

/// An operation's outcome: acknowledged, unanswered, or rejected without effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpStatus {
    Done { at_ns: u64 },
    Unknown,
    Refused,
}

/// One atomic client operation, with its writes and observations.
#[derive(Clone, Debug)]
pub struct ClientOp {
    /// Description for failure reports.
    pub name: String,
    pub asked_ns: u64,
    pub fate: OpStatus,
    /// Elements appended: at most one per object, each unique to this operation.
    pub puts: Vec<(Object, u64)>,
    /// Observations. Empty unless the operation took effect.
    pub sights: Vec<(Object, Observation)>,
}

impl ClientOp {
    fn put_to(&self, object: Object) -> Option<u64> {
        self.puts.iter().find(|(to, _)| *to == object).map(|(_, what)| *what)
    }

    fn reads(&self) -> impl Iterator<Item = (Object, &Vec<u64>)> {
        self.sights.iter().filter_map(|(object, sight)| match sight {
            Observation::All(all) => Some((*object, all)),
            _ => None,
        })
    }
}

pub fn check(mut ops: Vec<ClientOp>) -> Result<(), String> {
    let makers = makers_of(&ops);
    attribute_copies(&mut ops, &makers);
    let ops = &ops[..];
    let done = find_done(ops, &makers)?;
    let mut graph = Graph { edges: vec![Vec::new(); ops.len()] };
    let objects: BTreeSet<Object> = makers.keys().map(|(object, _)| *object).collect();
    let read = ops.iter().flat_map(|op| op.reads().map(|(object, _)| object));
    for object in objects.into_iter().chain(read).collect::<BTreeSet<_>>() {
        let steps = Steps::of(object, ops)?;
        graph.add_object(object, &steps, ops, &done, &makers);
    }
    graph.add_glimpses(ops, &done, &makers);
    graph.add_time(ops, &done);
    match graph.shortest_cycle(ops.len()) {
        Some(cycle) => Err(tell(&cycle, ops)),
        None => Ok(()),
    }
}

fn makers_of(ops: &[ClientOp]) -> BTreeMap<(Object, u64), usize> {
    let numbered = ops.iter().enumerate();
    numbered.flat_map(|(number, op)| op.puts.iter().map(move |put| (*put, number))).collect()
}

/// Treats a copy's contents as a read of the source by the COPY that made it.
fn attribute_copies(ops: &mut [ClientOp], makers: &BTreeMap<(Object, u64), usize>) {
    let mut attributed = BTreeSet::new();
    for reader in 0..ops.len() {
        for place in 0..ops[reader].sights.len() {
            let (object, sight) = &mut ops[reader].sights[place];
            let Observation::Copied { number, of, all } = sight else { continue };
            let (object, number, of, all) = (*object, *number, *of, std::mem::take(all));
            let seen = if all.is_empty() { Vec::new() } else { vec![number] };
            *sight = Observation::All(seen);
            let maker = makers.get(&(object, number)).filter(|_| !all.is_empty());
            if let Some(maker) = maker
                && attributed.insert((object, all.clone()))
            {
                ops[*maker].sights.push((of, Observation::All(all)));
            }
        }
    }
}

/// Marks the operations that took effect: those acknowledged, or with an observed write.
fn find_done(
    ops: &[ClientOp],
    makers: &BTreeMap<(Object, u64), usize>,
) -> Result<Vec<bool>, String> {
    let mut done: Vec<bool> =
        ops.iter().map(|op| matches!(op.fate, OpStatus::Done { .. })).collect();
    for op in ops {
        for (object, sight) in &op.sights {
            let seen = match sight {
                Observation::All(all) => &all[..],
                Observation::Has(what) => std::slice::from_ref(what),
                _ => continue,
            };
            for what in seen {
                let maker = makers.get(&(*object, *what)).copied();
                let maker = maker.ok_or_else(|| {
                    format!("{what} is in {object:?}, which nobody put there: {}", op.name)
                })?;
                if ops[maker].fate == OpStatus::Refused {
                    let (who, refused) = (&op.name, &ops[maker].name);
                    return Err(format!("{who} saw in {object:?} what was refused: {refused}"));
                }
                done[maker] = true;
            }
            if seen.iter().collect::<BTreeSet<_>>().len() < seen.len() {
                return Err(format!("something is twice in {object:?}: {seen:?}: {}", op.name));
            }
        }
    }
    Ok(done)
}

/// An object's version order. Each block holds the elements added between two known states.
struct Steps {
    blocks: Vec<Vec<u64>>,
    /// Maps an element count to the index of that state.
    states: BTreeMap<usize, usize>,
}

impl Steps {
    fn of(object: Object, ops: &[ClientOp]) -> Result<Steps, String> {
        let mut seen: Vec<(Vec<u64>, &ClientOp)> = Vec::new();
        for op in ops {
            for (_, all) in op.reads().filter(|(of, _)| *of == object) {
                // A read that includes its own write also reveals the state before it.
                let before = without_own(object, op, all)?;
                seen.extend((before.len() < all.len()).then_some((before, op)));
                seen.push((all.clone(), op));
            }
        }
        seen.sort_by_key(|(all, _)| all.len());
        let (mut blocks, mut states) = (Vec::new(), BTreeMap::from([(0, 0)]));
        let mut last: Option<(&[u64], &ClientOp)> = None;
        for (all, op) in &seen {
            let (less, other) = last.unwrap_or((&[], op));
            let more: Vec<u64> = all.iter().copied().filter(|what| !less.contains(what)).collect();
            let is_longer = less.len() + more.len() == all.len();
            if !is_longer || object.is_ordered() && !all.starts_with(less) {
                return Err(format!(
                    "{object:?} was {less:?} and {all:?}, of which neither can become the other: \
                     {} and {}",
                    other.name, op.name
                ));
            }
            last = Some((all, op));
            let parts = if object.is_ordered() { 1 } else { more.len().max(1) };
            for part in more.chunks(parts) {
                blocks.push(part.to_vec());
                let so_far = blocks.iter().map(Vec::len).sum();
                states.insert(so_far, blocks.len());
            }
        }
        let steps = Steps { blocks, states };
        if object.is_ordered() {
            steps.check_lengths(object, ops)?;
        }
        Ok(steps)
    }

    /// Checks that each element is at the position that its push returned.
    fn check_lengths(&self, object: Object, ops: &[ClientOp]) -> Result<(), String> {
        let all = self.blocks.concat();
        for op in ops {
            for (of, sight) in &op.sights {
                let (Observation::Length(length), Some(put)) = (sight, op.put_to(object)) else {
                    continue;
                };
                let place = all.iter().position(|what| *what == put);
                let told = *length as usize;
                let right = place.map_or(told > all.len(), |place| place + 1 == told);
                if *of == object && !right {
                    let name = &op.name;
                    return Err(format!("{object:?} was to be {told} long, but {all:?}: {name}"));
                }
            }
        }
        Ok(())
    }
}

/// Returns `all` without the operation's own write.
fn without_own(object: Object, op: &ClientOp, all: &[u64]) -> Result<Vec<u64>, String> {
    let own = op.put_to(object);
    let before: Vec<u64> = all.iter().copied().filter(|what| Some(*what) != own).collect();
    if object.is_ordered() && !all.starts_with(&before) {
        return Err(format!("something came behind its own in {object:?}: {all:?}: {}", op.name));
    }
    Ok(before)
}

/// The kind of a dependency edge.
#[derive(Clone, Copy, Debug)]
enum Why {
    Seen(Object),
    Unseen(Object),
    Next(Object),
    Time,
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Why::Seen(object) => write!(f, "what that put in {object:?} was seen by"),
            Why::Unseen(object) => write!(f, "that had not seen what was put in {object:?} by"),
            Why::Next(object) => write!(f, "in {object:?} comes behind it"),
            Why::Time => write!(f, "it was answered before there was asked for"),
        }
    }
}

/// The dependency graph. The first nodes are the operations. The rest are object states and points
/// in time, which stand in for many-to-many edges.
struct Graph {
    edges: Vec<Vec<(usize, Why)>>,
}

impl Graph {
    fn add(&mut self, from: usize, to: usize, why: Why) {
        self.edges[from].push((to, why));
    }

    fn add_node(&mut self) -> usize {
        self.edges.push(Vec::new());
        self.edges.len() - 1
    }

    fn add_object(
        &mut self,
        object: Object,
        steps: &Steps,
        ops: &[ClientOp],
        done: &[bool],
        makers: &BTreeMap<(Object, u64), usize>,
    ) {
        let states: Vec<usize> = (0..=steps.blocks.len()).map(|_| self.add_node()).collect();
        let seen: BTreeSet<u64> = steps.blocks.iter().flatten().copied().collect();
        // Writes that no read observed come after all reads.
        let rest = makers
            .iter()
            .filter(|((of, what), maker)| *of == object && done[**maker] && !seen.contains(what));
        let rest: Vec<usize> = rest.map(|(_, maker)| *maker).collect();
        let named = |block: &Vec<u64>| block.iter().map(|what| makers[&(object, *what)]).collect();
        let mut blocks: Vec<Vec<usize>> = steps.blocks.iter().map(named).collect();
        blocks.push(rest);
        for (place, block) in blocks.iter().enumerate() {
            for maker in block {
                self.add(states[place], *maker, Why::Next(object));
                if let Some(next) = states.get(place + 1) {
                    self.add(*maker, *next, Why::Next(object));
                }
            }
        }
        for (number, op) in ops.iter().enumerate() {
            for (_, all) in op.reads().filter(|(of, _)| *of == object) {
                let own = op.put_to(object).filter(|own| all.contains(own));
                let place = steps.states[&(all.len() - usize::from(own.is_some()))];
                self.add(states[place], number, Why::Seen(object));
                for maker in blocks[place].iter().filter(|maker| **maker != number) {
                    self.add(number, *maker, Why::Unseen(object));
                }
            }
        }
    }

    /// Adds edges for replies that show one element as present or absent.
    fn add_glimpses(
        &mut self,
        ops: &[ClientOp],
        done: &[bool],
        makers: &BTreeMap<(Object, u64), usize>,
    ) {
        for (number, op) in ops.iter().enumerate() {
            for (object, sight) in &op.sights {
                let maker = |what| makers.get(&(*object, what)).filter(|maker| done[**maker]);
                match sight {
                    Observation::Has(what) => {
                        let maker = maker(*what).expect("what was seen was done");
                        self.add(*maker, number, Why::Seen(*object));
                    }
                    Observation::Lacks(what) => {
                        if let Some(maker) = maker(*what) {
                            self.add(number, *maker, Why::Unseen(*object));
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    /// Adds real-time edges: replies form a chain, and each precedes all later requests.
    fn add_time(&mut self, ops: &[ClientOp], done: &[bool]) {
        let answers = ops.iter().enumerate().filter_map(|(number, op)| match op.fate {
            OpStatus::Done { at_ns } => Some((at_ns, number)),
            _ => None,
        });
        let mut answers: Vec<(u64, usize)> = answers.collect();
        answers.sort_unstable();
        let moments: Vec<usize> = answers.iter().map(|_| self.add_node()).collect();
        for (place, (_, number)) in answers.iter().enumerate() {
            self.add(*number, moments[place], Why::Time);
            if place > 0 {
                self.add(moments[place - 1], moments[place], Why::Time);
            }
        }
        for (number, op) in ops.iter().enumerate().filter(|(number, _)| done[*number]) {
            let before = answers.partition_point(|(at_ns, _)| *at_ns < op.asked_ns);
            if before > 0 {
                self.add(moments[before - 1], number, Why::Time);
            }
        }
    }

    /// Marks the nodes in a cycle or reachable from one.
    fn knotted(&self) -> Vec<bool> {
        let mut before = vec![0; self.edges.len()];
        self.edges.iter().flatten().for_each(|(to, _)| before[*to] += 1);
        let mut free: Vec<usize> = (0..before.len()).filter(|node| before[*node] == 0).collect();
        while let Some(node) = free.pop() {
            for (to, _) in &self.edges[node] {
                before[*to] -= 1;
                free.extend((before[*to] == 0).then_some(*to));
            }
        }
        before.into_iter().map(|left| left > 0).collect()
    }

    /// Returns a cycle's operations, each with its incoming edge. Every cycle has an operation:
    /// states connect only through operations, and points in time only lead forward.
    fn shortest_cycle(&self, ops: usize) -> Option<Vec<(usize, Why)>> {
        let knotted = self.knotted();
        let begins = (0..ops).filter(|op| knotted[*op]);
        let cycles = begins.filter_map(|op| self.way_back(op, &knotted));
        let cycles = cycles.map(|mut cycle| {
            cycle.retain(|(node, _)| *node < ops);
            cycle
        });
        cycles.min_by_key(Vec::len)
    }

    fn way_back(&self, begin: usize, knotted: &[bool]) -> Option<Vec<(usize, Why)>> {
        let mut from: BTreeMap<usize, (usize, Why)> = BTreeMap::new();
        let mut next = VecDeque::from([begin]);
        while let Some(node) = next.pop_front() {
            for (to, why) in self.edges[node].iter().filter(|(to, _)| knotted[*to]) {
                if !from.contains_key(to) {
                    from.insert(*to, (node, *why));
                    next.push_back(*to);
                }
            }
            if let Some(&(mut node, why)) = from.get(&begin) {
                let mut way = vec![(begin, why)];
                while node != begin {
                    let (before, why) = from[&node];
                    way.push((node, why));
                    node = before;
                }
                way.reverse();
                return Some(way);
            }
        }
        None
    }
}

fn tell(cycle: &[(usize, Why)], ops: &[ClientOp]) -> String {
    let (first, _) = cycle[cycle.len() - 1];
    let mut told = format!("no order is possible:\n    {}", ops[first].name);
    for (number, why) in cycle {
        told += &format!("\n  {why}\n    {}", ops[*number].name);
    }
    told
}

// Released under these names.
#[doc(hidden)]
pub use self::{ClientOp as Deed, Observation as Sight, OpStatus as Fate};

#[cfg(test)]
mod tests;
