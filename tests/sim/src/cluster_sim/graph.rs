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
pub(crate) enum OpStatus {
    Done { at_ns: u64 },
    Unknown,
    Refused,
}

/// One atomic client operation, with its writes and observations.
#[derive(Clone, Debug)]
pub(crate) struct ClientOp {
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
    fn appended_to(&self, object: Object) -> Option<u64> {
        self.puts.iter().find(|(to, _)| *to == object).map(|(_, element)| *element)
    }

    fn reads(&self) -> impl Iterator<Item = (Object, &Vec<u64>)> {
        self.sights.iter().filter_map(|(object, observation)| match observation {
            Observation::All(elements) => Some((*object, elements)),
            _ => None,
        })
    }
}

pub(crate) fn check(mut ops: Vec<ClientOp>) -> Result<(), String> {
    let writers = index_writers(&ops);
    attribute_copies(&mut ops, &writers);
    let ops = &ops[..];
    let applied = find_applied(ops, &writers)?;
    let mut graph = Graph { edges: vec![Vec::new(); ops.len()] };
    let objects: BTreeSet<Object> = writers.keys().map(|(object, _)| *object).collect();
    let read = ops.iter().flat_map(|op| op.reads().map(|(object, _)| object));
    for object in objects.into_iter().chain(read).collect::<BTreeSet<_>>() {
        let order = VersionOrder::of(object, ops)?;
        graph.add_object_edges(object, &order, ops, &applied, &writers);
    }
    graph.add_presence_edges(ops, &applied, &writers);
    graph.add_real_time_edges(ops, &applied);
    match graph.shortest_cycle(ops.len()) {
        Some(cycle) => Err(describe_cycle(&cycle, ops)),
        None => Ok(()),
    }
}

fn index_writers(ops: &[ClientOp]) -> BTreeMap<(Object, u64), usize> {
    let numbered = ops.iter().enumerate();
    numbered.flat_map(|(number, op)| op.puts.iter().map(move |put| (*put, number))).collect()
}

/// Treats a copy's contents as a read of the source by the COPY that made it.
fn attribute_copies(ops: &mut [ClientOp], writers: &BTreeMap<(Object, u64), usize>) {
    let mut attributed = BTreeSet::new();
    for reader in 0..ops.len() {
        for index in 0..ops[reader].sights.len() {
            let (object, observation) = &mut ops[reader].sights[index];
            let Observation::Copied { number, of, all: elements } = observation else { continue };
            let object = *object;
            let number = *number;
            let of = *of;
            let elements = std::mem::take(elements);
            let seen = if elements.is_empty() { Vec::new() } else { vec![number] };
            *observation = Observation::All(seen);
            let writer = writers.get(&(object, number)).filter(|_| !elements.is_empty());
            if let Some(writer) = writer
                && attributed.insert((object, elements.clone()))
            {
                ops[*writer].sights.push((of, Observation::All(elements)));
            }
        }
    }
}

/// Marks the operations that took effect: those acknowledged, or with an observed write.
fn find_applied(
    ops: &[ClientOp],
    writers: &BTreeMap<(Object, u64), usize>,
) -> Result<Vec<bool>, String> {
    let mut applied: Vec<bool> =
        ops.iter().map(|op| matches!(op.fate, OpStatus::Done { .. })).collect();
    for op in ops {
        for (object, observation) in &op.sights {
            let seen = match observation {
                Observation::All(elements) => &elements[..],
                Observation::Has(element) => std::slice::from_ref(element),
                _ => continue,
            };
            for element in seen {
                let writer = writers.get(&(*object, *element)).copied();
                let writer = writer.ok_or_else(|| {
                    format!("{element} is in {object:?}, which nobody put there: {}", op.name)
                })?;
                if ops[writer].fate == OpStatus::Refused {
                    let (reader, refused) = (&op.name, &ops[writer].name);
                    return Err(format!("{reader} saw in {object:?} what was refused: {refused}"));
                }
                applied[writer] = true;
            }
            if seen.iter().collect::<BTreeSet<_>>().len() < seen.len() {
                return Err(format!("something is twice in {object:?}: {seen:?}: {}", op.name));
            }
        }
    }
    Ok(applied)
}

/// An object's version order. Each block holds the elements added between two known states.
struct VersionOrder {
    blocks: Vec<Vec<u64>>,
    /// Maps an element count to the index of that state.
    states: BTreeMap<usize, usize>,
}

impl VersionOrder {
    fn of(object: Object, ops: &[ClientOp]) -> Result<VersionOrder, String> {
        let mut seen: Vec<(Vec<u64>, &ClientOp)> = Vec::new();
        for op in ops {
            for (_, elements) in op.reads().filter(|(of, _)| *of == object) {
                // A read that includes its own write also reveals the state before it.
                let before = without_own_write(object, op, elements)?;
                seen.extend((before.len() < elements.len()).then_some((before, op)));
                seen.push((elements.clone(), op));
            }
        }
        seen.sort_by_key(|(elements, _)| elements.len());
        let (mut blocks, mut states) = (Vec::new(), BTreeMap::from([(0, 0)]));
        let mut last: Option<(&[u64], &ClientOp)> = None;
        for (elements, op) in &seen {
            let (previous, other) = last.unwrap_or((&[], op));
            let added: Vec<u64> =
                elements.iter().copied().filter(|element| !previous.contains(element)).collect();
            let is_superset = previous.len() + added.len() == elements.len();
            if !is_superset || object.is_ordered() && !elements.starts_with(previous) {
                return Err(format!(
                    "{object:?} was {previous:?} and {elements:?}, of which neither can become the \
                     other: {} and {}",
                    other.name, op.name
                ));
            }
            last = Some((elements, op));
            let parts = if object.is_ordered() { 1 } else { added.len().max(1) };
            for part in added.chunks(parts) {
                blocks.push(part.to_vec());
                let so_far = blocks.iter().map(Vec::len).sum();
                states.insert(so_far, blocks.len());
            }
        }
        let order = VersionOrder { blocks, states };
        if object.is_ordered() {
            order.check_lengths(object, ops)?;
        }
        Ok(order)
    }

    /// Checks that each element is at the position that its push returned.
    fn check_lengths(&self, object: Object, ops: &[ClientOp]) -> Result<(), String> {
        let elements = self.blocks.concat();
        for op in ops {
            for (of, observation) in &op.sights {
                let (Observation::Length(length), Some(put)) =
                    (observation, op.appended_to(object))
                else {
                    continue;
                };
                let index = elements.iter().position(|element| *element == put);
                let reported = *length as usize;
                let is_valid =
                    index.map_or(reported > elements.len(), |index| index + 1 == reported);
                if *of == object && !is_valid {
                    let name = &op.name;
                    return Err(format!(
                        "{object:?} was to be {reported} long, but {elements:?}: {name}"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Returns `elements` without the operation's own write.
fn without_own_write(object: Object, op: &ClientOp, elements: &[u64]) -> Result<Vec<u64>, String> {
    let own_write = op.appended_to(object);
    let before: Vec<u64> =
        elements.iter().copied().filter(|element| Some(*element) != own_write).collect();
    if object.is_ordered() && !elements.starts_with(&before) {
        return Err(format!(
            "something came behind its own in {object:?}: {elements:?}: {}",
            op.name
        ));
    }
    Ok(before)
}

/// The kind of a dependency edge.
#[derive(Clone, Copy, Debug)]
enum Dependency {
    Seen(Object),
    Unseen(Object),
    Next(Object),
    Time,
}

impl fmt::Display for Dependency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Dependency::Seen(object) => write!(f, "what that put in {object:?} was seen by"),
            Dependency::Unseen(object) => {
                write!(f, "that had not seen what was put in {object:?} by")
            }
            Dependency::Next(object) => write!(f, "in {object:?} comes behind it"),
            Dependency::Time => write!(f, "it was answered before there was asked for"),
        }
    }
}

/// The dependency graph. The first nodes are the operations. The rest are object states and points
/// in time, which stand in for many-to-many edges.
struct Graph {
    edges: Vec<Vec<(usize, Dependency)>>,
}

impl Graph {
    fn add_edge(&mut self, from: usize, to: usize, dependency: Dependency) {
        self.edges[from].push((to, dependency));
    }

    fn add_node(&mut self) -> usize {
        self.edges.push(Vec::new());
        self.edges.len() - 1
    }

    fn add_object_edges(
        &mut self,
        object: Object,
        order: &VersionOrder,
        ops: &[ClientOp],
        applied: &[bool],
        writers: &BTreeMap<(Object, u64), usize>,
    ) {
        let states: Vec<usize> = (0..=order.blocks.len()).map(|_| self.add_node()).collect();
        let seen: BTreeSet<u64> = order.blocks.iter().flatten().copied().collect();
        // Writes that no read observed come after all reads.
        let unobserved = writers.iter().filter(|((of, element), writer)| {
            *of == object && applied[**writer] && !seen.contains(element)
        });
        let unobserved: Vec<usize> = unobserved.map(|(_, writer)| *writer).collect();
        let writers_of =
            |block: &Vec<u64>| block.iter().map(|element| writers[&(object, *element)]).collect();
        let mut blocks: Vec<Vec<usize>> = order.blocks.iter().map(writers_of).collect();
        blocks.push(unobserved);
        for (index, block) in blocks.iter().enumerate() {
            for writer in block {
                self.add_edge(states[index], *writer, Dependency::Next(object));
                if let Some(next) = states.get(index + 1) {
                    self.add_edge(*writer, *next, Dependency::Next(object));
                }
            }
        }
        for (number, op) in ops.iter().enumerate() {
            for (_, elements) in op.reads().filter(|(of, _)| *of == object) {
                let own_write =
                    op.appended_to(object).filter(|own_write| elements.contains(own_write));
                let index = order.states[&(elements.len() - usize::from(own_write.is_some()))];
                self.add_edge(states[index], number, Dependency::Seen(object));
                for writer in blocks[index].iter().filter(|writer| **writer != number) {
                    self.add_edge(number, *writer, Dependency::Unseen(object));
                }
            }
        }
    }

    /// Adds edges for replies that show one element as present or absent.
    fn add_presence_edges(
        &mut self,
        ops: &[ClientOp],
        applied: &[bool],
        writers: &BTreeMap<(Object, u64), usize>,
    ) {
        for (number, op) in ops.iter().enumerate() {
            for (object, observation) in &op.sights {
                let writer =
                    |element| writers.get(&(*object, element)).filter(|writer| applied[**writer]);
                match observation {
                    Observation::Has(element) => {
                        let writer = writer(*element).expect("what was seen was done");
                        self.add_edge(*writer, number, Dependency::Seen(*object));
                    }
                    Observation::Lacks(element) => {
                        if let Some(writer) = writer(*element) {
                            self.add_edge(number, *writer, Dependency::Unseen(*object));
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    /// Adds real-time edges: replies form a chain, and each precedes all later requests.
    fn add_real_time_edges(&mut self, ops: &[ClientOp], applied: &[bool]) {
        let answers = ops.iter().enumerate().filter_map(|(number, op)| match op.fate {
            OpStatus::Done { at_ns } => Some((at_ns, number)),
            _ => None,
        });
        let mut answers: Vec<(u64, usize)> = answers.collect();
        answers.sort_unstable();
        let moments: Vec<usize> = answers.iter().map(|_| self.add_node()).collect();
        for (index, (_, number)) in answers.iter().enumerate() {
            self.add_edge(*number, moments[index], Dependency::Time);
            if index > 0 {
                self.add_edge(moments[index - 1], moments[index], Dependency::Time);
            }
        }
        for (number, op) in ops.iter().enumerate().filter(|(number, _)| applied[*number]) {
            let before = answers.partition_point(|(at_ns, _)| *at_ns < op.asked_ns);
            if before > 0 {
                self.add_edge(moments[before - 1], number, Dependency::Time);
            }
        }
    }

    /// Marks the nodes in a cycle or reachable from one.
    fn cycle_candidates(&self) -> Vec<bool> {
        let mut in_degrees = vec![0; self.edges.len()];
        self.edges.iter().flatten().for_each(|(to, _)| in_degrees[*to] += 1);
        let mut free: Vec<usize> =
            (0..in_degrees.len()).filter(|node| in_degrees[*node] == 0).collect();
        while let Some(node) = free.pop() {
            for (to, _) in &self.edges[node] {
                in_degrees[*to] -= 1;
                free.extend((in_degrees[*to] == 0).then_some(*to));
            }
        }
        in_degrees.into_iter().map(|in_degree| in_degree > 0).collect()
    }

    /// Returns a cycle's operations, each with its incoming edge. Every cycle has an operation:
    /// states connect only through operations, and points in time only lead forward.
    fn shortest_cycle(&self, ops: usize) -> Option<Vec<(usize, Dependency)>> {
        let candidates = self.cycle_candidates();
        let starts = (0..ops).filter(|op| candidates[*op]);
        let cycles = starts.filter_map(|op| self.cycle_through(op, &candidates));
        let cycles = cycles.map(|mut cycle| {
            cycle.retain(|(node, _)| *node < ops);
            cycle
        });
        cycles.min_by_key(Vec::len)
    }

    fn cycle_through(&self, start: usize, candidates: &[bool]) -> Option<Vec<(usize, Dependency)>> {
        let mut from: BTreeMap<usize, (usize, Dependency)> = BTreeMap::new();
        let mut next = VecDeque::from([start]);
        while let Some(node) = next.pop_front() {
            for (to, dependency) in self.edges[node].iter().filter(|(to, _)| candidates[*to]) {
                if !from.contains_key(to) {
                    from.insert(*to, (node, *dependency));
                    next.push_back(*to);
                }
            }
            if let Some(&(mut node, dependency)) = from.get(&start) {
                let mut path = vec![(start, dependency)];
                while node != start {
                    let (before, dependency) = from[&node];
                    path.push((node, dependency));
                    node = before;
                }
                path.reverse();
                return Some(path);
            }
        }
        None
    }
}

fn describe_cycle(cycle: &[(usize, Dependency)], ops: &[ClientOp]) -> String {
    let (first, _) = cycle[cycle.len() - 1];
    let mut text = format!("no order is possible:\n    {}", ops[first].name);
    for (number, dependency) in cycle {
        text += &format!("\n  {dependency}\n    {}", ops[*number].name);
    }
    text
}

#[cfg(test)]
mod tests;
