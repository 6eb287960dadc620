//! Tracks where each shard is. No other module moves a shard into or out of the store (ADR 89).
//!
//! A shard outside the store belongs to a [`Loan`]. A loan that outlasts a call is deposited here
//! under its [`Holder`]. Only messages between cores and to worker threads carry bare shards.
//!
//! Invariant: a shard has exactly one holder, unless its replica has unloaded it. The simulators
//! check this after each turn.

use std::collections::BTreeMap;

use base::placement::{ShardSet, add_shard};
use engine::keyspace::{Shard, Shards};
use replication::ids::{Index, ShardId};

use super::Store;
use super::lent::ShardSummary;
use crate::context::Context;
use crate::mesh::routing::trip::Gather;
use crate::mesh::routing::trip::Grant;

/// Exclusive use of shards that are in no store. It ends in `run_trip` or `return_loan`.
#[derive(Default)]
#[must_use = "dropping a loan loses its shards"]
pub(crate) struct Loan(Vec<Box<Shard>>);

/// The reason for which a loan stays on this core.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holder {
    /// The long job that the trip with this id has fetched the shards for.
    Job(u64),
    /// The shards have more blocked clients to serve than fit into one turn.
    NextTurn,
    /// The shards are reserved, and must run nothing more until their round.
    Round,
}

pub(crate) struct Custody {
    /// By shard: it belongs to this core, and is on loan to any core. It always comes back, and no
    /// second copy is loaded until then.
    is_lent: Vec<bool>,
    /// Lent shards that their owner needs back, e.g. to change Raft membership.
    recalled: ShardSet,
    /// Shards reserved for the next round. See [`super::reserved`].
    reserved: ShardSet,
    deposits: Vec<(Holder, Loan)>,
    /// This core's trips with unanswered claims, by id.
    collecting: BTreeMap<u64, Collecting>,
    /// At a follower: trips of any core that wait here for an entry.
    aligning: Vec<Box<Gather>>,
}

struct Collecting {
    /// `None` after a refusal.
    gather: Option<Box<Gather>>,
    pending_claims: usize,
    /// From this time on, the trip gives up rather than keep the shards that it has.
    deadline_ns: Option<u64>,
}

impl Collecting {
    fn give_up_ns(&self) -> Option<u64> {
        self.deadline_ns.filter(|_| self.gather.as_ref().is_some_and(|it| !it.collected.is_empty()))
    }
}

/// What a grant means for its trip.
pub(crate) enum Collected {
    Incomplete,
    /// All claims are answered, or one was refused.
    Complete(Box<Gather>),
    /// The trip was refused earlier, and has no use for this shard.
    Unused(Loan),
}

impl Loan {
    pub(crate) fn from_message(shards: Vec<Box<Shard>>) -> Loan {
        Loan(shards)
    }

    pub(crate) fn into_message(self) -> Vec<Box<Shard>> {
        self.0
    }

    pub(crate) fn from_worker(shards: &mut Shards) -> Loan {
        Loan((0..shards.count()).filter_map(|shard| shards.take(shard)).collect())
    }

    pub(crate) fn into_worker(self, store: &Store) -> Shards {
        let mut shards = Shards::new(store.shards.count(), store.shards.hasher());
        shards.lead_history.clone_from(&store.shards.lead_history);
        for shard in self.0 {
            shards.put(shard);
        }
        shards
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn ids(&self) -> ShardSet {
        self.iter().map(Shard::id).collect()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Shard> {
        self.0.iter().map(Box::as_ref)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Shard> {
        self.0.iter_mut().map(Box::as_mut)
    }

    /// Moves the shards that pass a test to a loan of their own.
    pub(crate) fn split_off(&mut self, mut passes: impl FnMut(&Shard) -> bool) -> Loan {
        Loan(self.0.extract_if(.., |shard| passes(shard)).collect())
    }
}

impl Custody {
    pub(super) fn new(shard_count: usize) -> Custody {
        let (recalled, reserved, deposits, collecting, aligning) = Default::default();
        let is_lent = vec![false; shard_count];
        Custody { is_lent, recalled, reserved, deposits, collecting, aligning }
    }

    pub(crate) fn is_lent(&self, shard: u16) -> bool {
        self.is_lent[usize::from(shard)]
    }

    /// Asks a long job that holds this shard to give it back.
    pub(crate) fn recall(&mut self, shard: u16) {
        add_shard(&mut self.recalled, shard);
    }

    pub(crate) fn take_recalled(&mut self) -> ShardSet {
        std::mem::take(&mut self.recalled)
    }

    #[inline]
    pub(crate) fn reserved(&self) -> &[u16] {
        &self.reserved
    }

    pub(crate) fn reserve(&mut self, shard: u16) {
        add_shard(&mut self.reserved, shard);
    }

    pub(crate) fn take_reserved(&mut self) -> ShardSet {
        std::mem::take(&mut self.reserved)
    }

    /// Keeps a loan, together with any that the holder has deposited before.
    pub(crate) fn deposit(&mut self, holder: Holder, loan: Loan) {
        match self.deposits.iter_mut().find(|(other, _)| *other == holder) {
            Some((_, deposited)) => deposited.0.extend(loan.0),
            None if loan.is_empty() => {}
            None => self.deposits.push((holder, loan)),
        }
    }

    /// The loan is empty if the holder has deposited none.
    pub(crate) fn withdraw(&mut self, holder: Holder) -> Loan {
        let position = self.deposits.iter().position(|(other, _)| *other == holder);
        position.map(|position| self.deposits.swap_remove(position).1).unwrap_or_default()
    }

    #[inline]
    pub(crate) fn has_deposit(&self, holder: Holder) -> bool {
        self.deposits.iter().any(|(other, _)| *other == holder)
    }

    pub(crate) fn deposited(&self, holder: Holder) -> impl Iterator<Item = &Shard> {
        let deposits = self.deposits.iter().filter(move |(other, _)| *other == holder);
        deposits.flat_map(|(_, loan)| loan.iter())
    }

    /// Collects the shards of a trip that has sent this many claims.
    pub(crate) fn begin_collecting(
        &mut self,
        gather: Box<Gather>,
        pending_claims: usize,
        deadline_ns: Option<u64>,
    ) {
        let id = gather.id;
        self.collecting
            .insert(id, Collecting { gather: Some(gather), pending_claims, deadline_ns });
    }

    /// The first time at which a trip gives up.
    #[inline]
    pub(crate) fn next_give_up_ns(&self) -> Option<u64> {
        if self.collecting.is_empty() {
            return None;
        }
        self.collecting.values().filter_map(Collecting::give_up_ns).min()
    }

    /// Ends a trip that has waited too long, as if a claim had been refused.
    pub(crate) fn take_overdue(&mut self, now_ns: u64) -> Option<Box<Gather>> {
        let is_overdue = |it: &&mut Collecting| it.give_up_ns().is_some_and(|at| at <= now_ns);
        let mut gather = self.collecting.values_mut().find(is_overdue)?.gather.take()?;
        gather.is_turned_back = true;
        Some(gather)
    }

    pub(crate) fn is_collecting(&self, trip: u64) -> bool {
        self.collecting.contains_key(&trip)
    }

    pub(crate) fn collect(&mut self, trip: u64, grant: Grant) -> Collected {
        let collecting = self.collecting.get_mut(&trip).expect("a trip awaits all its claims");
        collecting.pending_claims -= 1;
        let (is_answered, mut result) = (collecting.pending_claims == 0, Collected::Incomplete);
        match (grant, &mut collecting.gather) {
            (Grant::Lent { shard, .. }, None) => result = Collected::Unused(Loan(vec![shard])),
            (grant, Some(gather)) => gather.add(grant),
            (_, None) => {}
        }
        // A refused trip frees its shards at once.
        if let Some(mut gather) = collecting.gather.take_if(|it| is_answered || it.is_turned_back) {
            gather.collected.sort_unstable_by_key(|shard| shard.id());
            result = Collected::Complete(gather);
        }
        if is_answered {
            self.collecting.remove(&trip);
        }
        result
    }

    /// Keeps a follower's trip until the end of the turn, when more entries may have come.
    pub(crate) fn keep_aligning(&mut self, gather: Box<Gather>) {
        self.aligning.push(gather);
    }

    #[inline]
    pub(crate) fn has_aligning(&self) -> bool {
        !self.aligning.is_empty()
    }

    pub(crate) fn take_aligning(&mut self) -> Vec<Box<Gather>> {
        std::mem::take(&mut self.aligning)
    }

    /// Whether no claim is unanswered, and no shard is reserved or deposited.
    pub(crate) fn is_idle(&self) -> bool {
        self.collecting.is_empty() && self.reserved.is_empty() && self.deposits.is_empty()
    }

    /// The shards that are kept here, except those of holders that no longer exist.
    pub(crate) fn shards(&self, exists: impl Fn(Holder) -> bool) -> impl Iterator<Item = &Shard> {
        let collecting = self.collecting.values().filter_map(|it| it.gather.as_ref());
        let gathered = collecting.chain(&self.aligning).flat_map(|gather| &gather.collected);
        let deposits = self.deposits.iter().filter(move |(holder, _)| exists(*holder));
        deposits.flat_map(|(_, loan)| loan.iter()).chain(gathered.map(Box::as_ref))
    }
}

impl Store {
    /// Takes a shard of this core out of the store. The loan is empty if it is not there.
    pub(crate) fn begin_loan(&mut self, shard: u16) -> Loan {
        let index = usize::from(shard);
        let Some(lent) = self.shards.take(index) else { return Loan::default() };
        if self.away.summaries.len() <= index {
            self.away.summaries.resize_with(index + 1, ShardSummary::default);
        }
        self.away.summaries[index] = ShardSummary::of(&lent);
        self.custody.recalled.retain(|other| *other != shard);
        self.custody.is_lent[index] = true;
        Loan(vec![lent])
    }

    /// Puts shards into the store. For those of this core the loan ends, and they learn of the
    /// releases that they have missed.
    pub(crate) fn end_loan(&mut self, context: &Context, loan: Loan) {
        for mut shard in loan.0 {
            let index = usize::from(shard.id());
            if context.owns_shard(index) {
                shard.release_up_to(self.released[index]);
                self.custody.is_lent[index] = false;
            }
            self.shards.put(shard);
        }
    }

    /// Ends the loan of shards of this core that their replicas have replaced, and frees them.
    pub(crate) fn discard_loan(&mut self, context: &Context, loan: Loan) {
        for shard in loan.0 {
            self.custody.is_lent[usize::from(shard.id())] = false;
            self.discard_shard(context, shard);
        }
    }

    /// Lets commands use lent shards, until [`Store::close_loan`].
    pub(crate) fn open_loan(&mut self, loan: Loan) {
        for shard in loan.0 {
            self.shards.put(shard);
        }
    }

    /// Takes lent shards out of the store again, if they are still there.
    pub(crate) fn close_loan(&mut self, shards: impl IntoIterator<Item = u16>) -> Loan {
        Loan(shards.into_iter().filter_map(|shard| self.shards.take(shard.into())).collect())
    }

    /// Splits this core's shards, which are all here and at rest. `context` has the new ones. They
    /// are on loan until their owners have them.
    pub(crate) fn split_shards(
        &mut self,
        context: &Context,
        split: &base::machine::online_split::OnlineSplit,
    ) -> Loan {
        assert!(
            self.custody.is_idle() && !self.custody.is_lent.contains(&true) && self.gate.is_idle()
        );
        let parents = Loan::from_worker(&mut self.shards);
        let (_, count) = split.counts();
        let index = split.point.index;
        self.shards.set_count(count);
        self.transactions.set_shard_count(count);
        self.custody = Custody::new(count);
        self.away = Default::default();
        self.release = replication::release::ReleaseTracker::new(count);
        self.released = vec![index; count];
        for shard in context.local_shards() {
            self.custody.is_lent[usize::from(shard)] = true;
            self.release.resume(ShardId(shard), Index(index));
        }
        Loan(parents.0.into_iter().flat_map(|parent| parent.split(split.counts(), index)).collect())
    }

    /// Takes out a shard that another core owns from now on.
    pub(crate) fn give_away(&mut self, shard: u16) -> Box<Shard> {
        self.shards.take(shard.into()).expect("an idle core holds all its shards")
    }

    /// Treats a shard that this core owns from now on as lent, until it arrives.
    pub(crate) fn await_shard(&mut self, shard: u16) {
        self.custody.is_lent[usize::from(shard)] = true;
    }

    /// Adds a shard of this core that was recovered, reloaded or emptied.
    pub(crate) fn load_shard(&mut self, shard: Box<Shard>) {
        self.shards.put(shard);
    }

    /// Removes a shard whose replica can no longer use it. `None` if it is on loan.
    pub(crate) fn unload_shard(&mut self, shard: u16) -> Option<Box<Shard>> {
        self.shards.take(shard.into())
    }
}
