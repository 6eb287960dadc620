//! Several nodes in one thread, with a virtual network, disks and clocks that drift, and what must
//! hold of them after every event.

use std::collections::{BTreeMap, BTreeSet};

use super::super::*;
use super::disk::{Disk, Write};

pub(super) const TICK_NS: u64 = 10_000_000;
pub(super) const NODES: u64 = 5;
/// Checkpointed entries that a log retains.
const OLD_ENTRIES: usize = 60;

pub(super) const CONFIG: GroupConfig = GroupConfig {
    tick_ns: TICK_NS,
    heartbeat_ticks: 2,
    election_ticks: 10,
    patience_ticks: 0,
    message_bytes_max: 4096,
    messages_in_flight_max: 8,
    uncommitted_bytes_max: 1 << 16,
};

pub(super) struct Node {
    /// `None` while it is down.
    pub group: Option<Group>,
    pub disk: Disk,
    applied: SnapshotMeta,
    /// The clock's rate in thousandths of true time, and its offset.
    rate: u64,
    offset_ns: u64,
    starts: u64,
    /// Idle ticks not yet passed to the group.
    ticks_owed: usize,
}

impl Node {
    fn now_ns(&self, true_ns: u64) -> u64 {
        true_ns / 1000 * self.rate + self.offset_ns
    }
}

/// The state that an idle tick must not change.
fn standing(group: &Group) -> (Role, Term, bool, bool, u64, usize) {
    (
        group.role(),
        group.term(),
        group.lacks_leader(),
        group.raft.has_ready(),
        group.lease.until_ns(),
        group.outbox.len(),
    )
}

enum Event {
    Tick(u64, u64),
    Deliver(Envelope),
    Written(u64, u64),
    /// Sender, its boot count, receiver, and whether the checkpoint arrived.
    Sent(u64, u64, NodeId, bool),
    /// A log read completes: node, boot count, receiver and first index.
    Read(u64, u64, NodeId, Index),
    Propose,
    Trouble,
}

pub(super) struct World {
    pub chance: SplitMix64,
    pub nodes: BTreeMap<u64, Node>,
    events: BTreeMap<(u64, u64), Event>,
    last_event: u64,
    pub now_ns: u64,
    /// Partitioned `(from, to)` pairs.
    pub cut: BTreeSet<(u64, u64)>,
    pub calm: bool,
    /// Nobody proposes anything to this node.
    pub left_alone: Option<u64>,
    /// What is committed anywhere, by index.
    committed: BTreeMap<u64, (Term, Bytes)>,
    /// Proposals in flight: node, its start, term, index, payload.
    proposed: Vec<(u64, u64, Term, Index, Bytes)>,
    pub acknowledged: u64,
    reads: BTreeMap<u64, u64>,
    last_read: u64,
    pub leaders: BTreeMap<u64, u64>,
    pub lease_reads: u64,
    pub reads_done: u64,
    /// Bytes of entries that stay in memory; the rest is on disk.
    pub memory_bytes: usize,
    /// Groups are polled rarely, so work accumulates.
    pub long_turns: bool,
    /// Entries that came from a disk for another node.
    pub from_disk: u64,
    /// Checkpoints that were installed.
    pub installed: u64,
}

impl World {
    pub(super) fn new(seed: u64) -> World {
        let mut chance = SplitMix64(seed);
        let members = Members::of_voters((1..=3).map(NodeId));
        let nodes = (1..=NODES).map(|id| {
            let founding =
                SnapshotMeta { index: 1, term: 1, members: members.clone(), ended: None };
            let base = if id <= 3 { founding } else { SnapshotMeta::default() };
            let disk = Disk { base: base.clone(), ..Disk::default() };
            // Clock rates differ by at most 4.8 %.
            let rate = 976 + chance.below(48);
            let offset_ns = chance.below(1 << 40);
            (
                id,
                Node {
                    group: None,
                    disk,
                    applied: base,
                    rate,
                    offset_ns,
                    starts: 0,
                    ticks_owed: 0,
                },
            )
        });
        let nodes = nodes.collect();
        let mut world = World {
            chance,
            nodes,
            events: BTreeMap::new(),
            last_event: 0,
            now_ns: 1_000_000,
            cut: BTreeSet::new(),
            calm: false,
            left_alone: None,
            committed: BTreeMap::new(),
            proposed: Vec::new(),
            acknowledged: 0,
            reads: BTreeMap::new(),
            last_read: 0,
            leaders: BTreeMap::new(),
            lease_reads: 0,
            reads_done: 0,
            memory_bytes: usize::MAX,
            long_turns: false,
            from_disk: 0,
            installed: 0,
        };
        (1..=NODES).for_each(|id| world.start(id));
        world.after(1, Event::Propose);
        world.after(100 * TICK_NS, Event::Trouble);
        world
    }

    /// A fault-free world that has acknowledged a write.
    pub(crate) fn working(seed: u64) -> Result<World, String> {
        let mut world = World::new(seed);
        world.calm = true;
        while world.acknowledged == 0 {
            world.step()?;
        }
        Ok(world)
    }

    fn after(&mut self, delay_ns: u64, event: Event) {
        self.last_event += 1;
        self.events.insert((self.now_ns + delay_ns, self.last_event), event);
    }

    pub(super) fn start(&mut self, id: u64) {
        let seed = self.chance.below(u64::MAX);
        let node = self.nodes.get_mut(&id).unwrap();
        node.starts += 1;
        node.applied = node.disk.base.clone();
        let mut group = Group::new(NodeId(id), CONFIG, node.disk.start(), seed).unwrap();
        // A survey would hide the entries that a planted fault loses.
        if !faults::is_any_planted() {
            group.begin_survey();
        }
        node.group = Some(group);
        node.ticks_owed = 0;
        let start = node.starts;
        self.after(1, Event::Tick(id, start));
    }

    /// Cuts power. A prefix of the writes in flight may survive.
    pub(super) fn crash(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.group = None;
        let kept = self.chance.below(node.disk.under_way.len() as u64 + 1);
        (0..kept).for_each(|_| _ = node.disk.finish());
        node.disk.under_way.clear();
    }

    pub(super) fn step(&mut self) -> Result<(), String> {
        let Some(((at_ns, _), event)) = self.events.pop_first() else {
            return Err("nothing happens any more".into());
        };
        self.now_ns = at_ns;
        if !matches!(event, Event::Tick(..)) {
            self.pass_ticks();
        }
        match event {
            Event::Tick(id, start) => self.tick(id, start)?,
            Event::Sent(id, start, to, arrived) => {
                let node = self.nodes.get_mut(&id).unwrap();
                if let Some(group) = node.group.as_mut().filter(|_| node.starts == start) {
                    group.on_checkpoint_sent(to, arrived);
                    self.carry_out(id)?;
                }
            }
            Event::Read(id, start, to, from) => {
                let node = self.nodes.get_mut(&id).unwrap();
                if let Some(group) = node.group.as_mut().filter(|_| node.starts == start) {
                    let read = node.disk.read(from);
                    let has = |entry: &&Entry| group.term_of(entry.index) == Some(entry.term);
                    let read: Vec<Entry> = read.iter().take_while(has).cloned().collect();
                    self.from_disk += read.len() as u64;
                    match read.is_empty() {
                        true => group.try_again(to),
                        false => group.on_entries_read(to, &read),
                    }
                    self.carry_out(id)?;
                }
            }
            Event::Deliver(Envelope { to, bytes, .. }) => {
                if let Some(group) = self.nodes.get_mut(&to.0).and_then(|n| n.group.as_mut()) {
                    group.receive(&bytes, |_| true).map_err(|error| error.to_string())?;
                    self.carry_out_soon(to.0)?;
                }
            }
            Event::Written(id, start) => {
                let node = self.nodes.get_mut(&id).unwrap();
                if node.starts == start
                    && let Some(group) = &mut node.group
                    && let Some(number) = node.disk.finish()
                {
                    group.on_durable(number);
                    self.carry_out_soon(id)?;
                }
            }
            Event::Propose => self.propose()?,
            Event::Trouble => self.trouble()?,
        }
        self.check()
    }

    fn tick(&mut self, id: u64, start: u64) -> Result<(), String> {
        let node = self.nodes.get_mut(&id).unwrap();
        if node.starts != start {
            return Ok(());
        }
        let Some(group) = &mut node.group else { return Ok(()) };
        let now_ns = self.now_ns / 1000 * node.rate + node.offset_ns;
        let counts = group.counting_ticks(now_ns) > node.ticks_owed;
        match counts && self.chance.below(4) > 0 {
            true => node.ticks_owed += 1,
            false => {
                group.pass(std::mem::take(&mut node.ticks_owed));
                let before = standing(group);
                group.tick(now_ns);
                if counts && standing(group) != before {
                    return Err(format!("a tick that was to count did more to {before:?}"));
                }
                // A lease holds whatever a follower thinks of its link.
                if !self.calm && self.chance.below(2) == 0 {
                    group.on_leader_unlinked();
                }
            }
        }
        let wanted = group.wanting_checkpoint().count() > 0;
        // Otherwise heartbeats carry the commit index.
        if self.chance.below(2) > 0 {
            group.tell_committed();
        }
        let next_ns = TICK_NS * 1000 / node.rate;
        // Sometimes a process pauses.
        let pause_ns = if !self.calm && self.chance.below(400) == 0 { 20 * TICK_NS } else { 0 };
        let pause_ns = self.chance.below(pause_ns + 1);
        self.after(next_ns + pause_ns, Event::Tick(id, start));
        if wanted {
            self.compact(id);
        }
        self.carry_out(id)
    }

    /// Passes the owed idle ticks to the groups, before any other event.
    pub(crate) fn pass_ticks(&mut self) {
        for node in self.nodes.values_mut() {
            let owed = std::mem::take(&mut node.ticks_owed);
            node.group.iter_mut().for_each(|group| group.pass(owed));
        }
    }

    fn carry_out_soon(&mut self, id: u64) -> Result<(), String> {
        match self.long_turns && self.chance.below(8) > 0 {
            true => Ok(()),
            false => self.carry_out(id),
        }
    }

    pub(super) fn carry_out(&mut self, id: u64) -> Result<(), String> {
        loop {
            let node = self.nodes.get_mut(&id).unwrap();
            let Some(work) = node.group.as_mut().and_then(Group::poll) else { return Ok(()) };
            if work.must_write() {
                let Work { number, vote, install, entries, .. } = &work;
                let vote = *vote;
                let install = install.clone();
                let entries = entries.clone();
                node.disk.under_way.push_back(Write { number: *number, vote, install, entries });
                let start = node.starts;
                let slow = if self.chance.below(50) == 0 { 8 * TICK_NS } else { TICK_NS / 10 };
                let delay_ns = self.chance.below(slow);
                self.after(delay_ns, Event::Written(id, start));
            }
            self.installed += u64::from(work.install.is_some());
            self.apply(id, &work)?;
            work.messages.iter().try_for_each(check_message)?;
            self.send(id, work.messages);
            self.forget(id);
        }
    }

    /// Evicts excess entries from memory; they are read from disk on demand.
    fn forget(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(group) = &mut node.group else { return };
        group.forget_beyond(self.memory_bytes, Index(node.applied.index));
        let (start, wanting) = (node.starts, group.wanting_entries());
        for (to, from) in wanting {
            let delay_ns = self.chance.below(TICK_NS / 2);
            self.after(delay_ns, Event::Read(id, start, to, from));
        }
    }

    fn apply(&mut self, id: u64, work: &Work) -> Result<(), String> {
        let node = self.nodes.get_mut(&id).unwrap();
        if let Some(base) = &work.install {
            if base.index <= node.applied.index {
                return Err(format!("node {id} goes back to {}", base.index));
            }
            node.applied = base.clone();
        }
        for entry in &work.committed {
            if entry.index.0 != node.applied.index + 1 {
                let applied = node.applied.index;
                return Err(format!("node {id} applies {:?} after {applied}", entry.index));
            }
            node.applied.index = entry.index.0;
            node.applied.term = entry.term.0;
            let mine = (entry.term, entry.payload.clone());
            let known = self.committed.entry(entry.index.0).or_insert_with(|| mine.clone());
            if *known != mine {
                return Err(format!(
                    "node {id}: entry {:?} is {mine:?}, was {known:?}",
                    entry.index
                ));
            }
        }
        if let Some((_, _, members)) = work.members.last() {
            node.applied.members = members.clone();
        }
        for (ticket, index) in &work.reads {
            let Some(least) = self.reads.remove(ticket) else { continue };
            self.reads_done += 1;
            if index.0 < least {
                return Err(format!("a read at {index:?} misses what was acknowledged: {least}"));
            }
        }
        Ok(())
    }

    fn send(&mut self, from: u64, messages: Vec<Envelope>) {
        for message in messages {
            let cut = self.cut.contains(&(from, message.to.0));
            let lost = !self.calm && (cut || self.chance.below(20) == 0);
            if message.checkpoint.is_some() {
                let start = self.nodes[&from].starts;
                self.after(5 * TICK_NS, Event::Sent(from, start, message.to, !lost));
            }
            if lost {
                continue;
            }
            if self.chance.below(20) == 0 {
                let delay_ns = self.chance.below(20 * TICK_NS);
                self.after(delay_ns, Event::Deliver(message.clone()));
            }
            let delay_ns = self.chance.below(TICK_NS / 5);
            self.after(delay_ns, Event::Deliver(message));
        }
    }

    fn propose(&mut self) -> Result<(), String> {
        let id = 1 + self.chance.below(NODES);
        let delay_ns = self.chance.below(TICK_NS);
        self.after(delay_ns, Event::Propose);
        let payload = Bytes::from(self.last_event.to_le_bytes().to_vec());
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(group) = node.group.as_mut().filter(|_| self.left_alone != Some(id)) else {
            return Ok(());
        };
        self.last_read += 1;
        self.reads.insert(self.last_read, self.acknowledged);
        group.read(self.last_read);
        if let Ok(index) = group.propose(payload.clone()) {
            self.proposed.push((id, node.starts, group.term(), index, payload));
        }
        self.carry_out_soon(id)
    }

    fn trouble(&mut self) -> Result<(), String> {
        let delay_ns = self.chance.below(60 * TICK_NS);
        self.after(delay_ns, Event::Trouble);
        let id = 1 + self.chance.below(NODES);
        if self.calm {
            return Ok(());
        }
        let down = self.nodes[&id].group.is_none();
        match self.chance.below(8) {
            0 | 1 if down => self.start(id),
            0 | 1 => {
                self.crash(id);
                // Restart within a lease that the node helped to grant.
                if self.chance.below(2) == 0 {
                    self.start(id);
                }
            }
            2 => self.part(),
            3 => self.cut.clear(),
            4 => self.change_members(),
            5 => self.hand_over(id),
            6 => self.take_back(),
            _ => self.compact(id),
        }
        (1..=NODES).try_for_each(|id| self.carry_out(id))
    }

    /// Partitions the nodes into two groups, or cuts random one-way links.
    fn part(&mut self) {
        let apart: Vec<u64> = (1..=NODES).filter(|_| self.chance.below(3) == 0).collect();
        let whole = self.chance.below(2) == 0;
        let pairs = (1..=NODES).flat_map(|from| (1..=NODES).map(move |to| (from, to)));
        self.cut = pairs
            .filter(|(from, to)| {
                let parted = apart.contains(from) != apart.contains(to);
                if whole { parted } else { self.chance.below(4) == 0 }
            })
            .collect();
    }

    fn change_members(&mut self) {
        let picked: Vec<NodeId> =
            (1..=NODES).filter(|_| self.chance.below(2) == 0).map(NodeId).collect();
        let (learners, voters) = picked.split_at(picked.len() / 3);
        if voters.is_empty() {
            return;
        }
        for node in self.nodes.values_mut() {
            if let Some(group) = &mut node.group {
                // Refused by a non-leader.
                let _ = group.change_members(voters, learners);
            }
        }
    }

    pub(super) fn hand_over(&mut self, to: u64) {
        self.pass_ticks();
        let groups = self.nodes.values_mut().filter_map(|node| node.group.as_mut());
        groups.for_each(|group| group.hand_over(NodeId(to)));
    }

    /// The leader campaigns at once, as after a failed transfer.
    pub(super) fn take_back(&mut self) {
        self.pass_ticks();
        let groups = self.nodes.values_mut().filter_map(|node| node.group.as_mut());
        groups.for_each(Group::take_back);
    }

    /// Checkpoints the applied, durable entries, and compacts the log.
    fn compact(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(group) = &mut node.group else { return };
        let idle = node.disk.under_way.is_empty();
        if !idle || node.applied.index <= node.disk.base.index {
            return;
        }
        let Disk { base, entries, old, .. } = &mut node.disk;
        *base = node.applied.clone();
        while entries.front().is_some_and(|first| first.index.0 <= base.index) {
            old.extend(entries.pop_front());
        }
        group.offer(base.clone());
        if self.memory_bytes == usize::MAX {
            old.clear();
            return group.forget(Index(base.index));
        }
        while old.len() > OLD_ENTRIES
            && let Some(gone) = old.pop_front()
        {
            group.lose(gone.index);
        }
    }

    fn check(&mut self) -> Result<(), String> {
        for (id, node) in &self.nodes {
            let Some(group) = &node.group else { continue };
            if group.role() == Role::Leader {
                let leader = *self.leaders.entry(group.term().0).or_insert(*id);
                if leader != *id {
                    return Err(format!("{leader} and {id} lead in {:?}", group.term()));
                }
            }
            if group.holds_lease(node.now_ns(self.now_ns)) {
                self.lease_reads += 1;
                let last = self.leaders.last_key_value().map_or(0, |(term, _)| *term);
                if group.term().0 < last {
                    let term = group.term();
                    return Err(format!(
                        "node {id} holds a lease in {term:?}, others lead in {last}"
                    ));
                }
                let committed = group.committed().0;
                if committed < self.acknowledged {
                    let most = self.acknowledged;
                    return Err(format!("node {id} holds a lease at {committed} of {most}"));
                }
            }
        }
        self.acknowledge();
        Ok(())
    }

    /// A leader acknowledges what it proposed and a majority has.
    fn acknowledge(&mut self) {
        let (nodes, acknowledged) = (&self.nodes, &mut self.acknowledged);
        self.proposed.retain(|(id, start, term, index, _)| {
            let node = &nodes[id];
            let Some(group) = node.group.as_ref().filter(|_| node.starts == *start) else {
                return false;
            };
            let leads = group.role() == Role::Leader && group.term() == *term;
            if leads && group.committed() >= *index {
                *acknowledged = index.0.max(*acknowledged);
            }
            leads && group.committed() < *index
        });
    }

    pub(super) fn run(&mut self, events: u64) -> Result<(), String> {
        (0..events).try_for_each(|_| self.step())
    }

    pub(super) fn run_for(&mut self, ns: u64) -> Result<(), String> {
        let until_ns = self.now_ns + ns;
        while self.now_ns < until_ns {
            self.step()?;
        }
        Ok(())
    }

    /// Ends all faults, and expects a new write to be acknowledged soon.
    pub(super) fn heal(&mut self) -> Result<(), String> {
        self.calm = true;
        self.cut.clear();
        let down: Vec<u64> =
            self.nodes.iter().filter(|(_, n)| n.group.is_none()).map(|(id, _)| *id).collect();
        for id in down {
            self.start(id);
        }
        let (before, until_ns) = (self.acknowledged, self.now_ns + 2_000 * TICK_NS);
        while self.now_ns < until_ns {
            self.step()?;
            if self.acknowledged > before + 10 {
                return Ok(());
            }
        }
        let nodes = self.nodes.iter().filter_map(|(id, node)| {
            let group = node.group.as_ref()?;
            let (role, term) = (group.role(), group.term().0);
            Some(format!(
                "\n{id}: {role:?} in {term}, leader {:?}, {:?} of {:?}, applied {}, {:?}",
                group.leader(),
                group.committed(),
                group.last(),
                node.applied.index,
                group.members()
            ))
        });
        Err(format!("no progress after the faults have ended: {}", nodes.collect::<String>()))
    }
}

/// A message's entries must directly follow its `index`.
fn check_message(envelope: &Envelope) -> Result<(), String> {
    let message = Message::parse_from_bytes(&envelope.bytes).map_err(|e| e.to_string())?;
    let first = message.get_entries().first().map(|entry| entry.index);
    match first.filter(|first| *first != message.index + 1) {
        Some(first) => Err(format!("entry {first} is said to stand behind {}", message.index)),
        None => Ok(()),
    }
}
