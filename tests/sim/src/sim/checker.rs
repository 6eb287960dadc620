//! Checks clients' histories: no acknowledged write is lost, every read reflects some moment
//! between its request and its reply, and transactions are atomic.

use std::collections::{BTreeMap, BTreeSet};

use super::accounts::Accounts;
use super::client::{PendingOperation, Reply};
use super::own_keys::OwnKeys;
use super::streams::Streams;
use super::workload::{COUNTERS, LIFE_MS, Operation, QUEUES};

/// Rounding error of a millisecond clock.
const CLOCK_RESOLUTION_NS: u64 = 1_000_000;

#[derive(Default)]
struct Counter {
    seen: BTreeSet<i64>,
    /// When increments and reads ended, and the highest value seen until then; both ascend.
    ended: Vec<(u64, i64)>,
    /// When increments were acknowledged, and how many may have been done.
    added_ns: Vec<u64>,
    sent: usize,
}

impl Counter {
    /// The highest value returned before `at_ns`.
    fn highest_before(&self, at_ns: u64) -> i64 {
        let before = self.ended.partition_point(|(ended_ns, _)| *ended_ns < at_ns);
        before.checked_sub(1).map_or(0, |index| self.ended[index].1)
    }

    /// `value` must include all increments acknowledged before `began_ns`, and no more than were
    /// sent.
    fn check_bounds(&self, value: i64, began_ns: u64) -> Result<(), String> {
        let minimum = self.added_ns.iter().filter(|added_ns| **added_ns < began_ns).count() as i64;
        if value < minimum || value > self.sent as i64 {
            return Err(format!("{value} of {minimum} to {} increments", self.sent));
        }
        Ok(())
    }

    fn record(&mut self, ended_ns: u64, value: i64) {
        let highest = self.ended.last().map_or(value, |(_, highest)| value.max(*highest));
        self.ended.push((ended_ns, highest));
    }
}

/// The values that a client's key may have: one, or more after a crash.
type PossibleValues = BTreeSet<Option<u64>>;

/// An expiring key was set between these times.
#[derive(Clone, Copy)]
struct ExpiringWrite {
    value: u64,
    from_ns: u64,
    to_ns: u64,
    /// The reply was lost in a crash, so the key may not have been set.
    is_in_doubt: bool,
}

#[derive(Default)]
struct Item {
    pushed: Option<(u64, u64)>,
    popped: Option<(u64, u64)>,
    queue: u64,
}

pub struct Checker {
    counters: Vec<Counter>,
    own_keys: OwnKeys,
    accounts: Accounts,
    streams: Streams,
    pair_left: BTreeMap<usize, PossibleValues>,
    pair_right: BTreeMap<usize, PossibleValues>,
    expiring: BTreeMap<usize, Vec<ExpiringWrite>>,
    items: BTreeMap<u64, Item>,
    /// When tokens were added, and how many may have been.
    tokens_added_ns: Vec<u64>,
    tokens_sent: usize,
    /// The disk or memory may be full, so writes may be refused.
    pub may_refuse: bool,
    /// Keys with a TTL may be evicted early, but never reappear.
    pub may_evict: bool,
    /// WATCH transactions that committed, and that aborted.
    pub watched: (usize, usize),
    /// Elements returned by pops.
    pub popped: u64,
    /// Pops whose replies were lost in a crash. Each may have removed an item.
    lost_pops: usize,
}

impl Default for Checker {
    fn default() -> Checker {
        Checker {
            counters: (0..COUNTERS).map(|_| Counter::default()).collect(),
            own_keys: OwnKeys::default(),
            accounts: Accounts::default(),
            streams: Streams::default(),
            pair_left: BTreeMap::new(),
            pair_right: BTreeMap::new(),
            expiring: BTreeMap::new(),
            items: BTreeMap::new(),
            tokens_added_ns: Vec::new(),
            tokens_sent: 0,
            may_refuse: false,
            may_evict: false,
            watched: (0, 0),
            popped: 0,
            lost_pops: 0,
        }
    }
}

/// The pop time assigned to items left in a queue.
const AT_THE_END: (u64, u64) = (u64::MAX, u64::MAX);

impl Checker {
    pub fn of_shards(shards: usize) -> Checker {
        Checker { own_keys: OwnKeys::of_shards(shards), ..Checker::default() }
    }

    /// An operation was answered.
    pub(crate) fn on_done(
        &mut self,
        client: usize,
        pending: &PendingOperation,
        now_ns: u64,
    ) -> Result<(), String> {
        if self.may_refuse && is_refused(&pending.replies) {
            return Ok(());
        }
        let span = (pending.started_ns, now_ns);
        let reply = &pending.replies[pending.replies.len() - 1];
        let result = match &pending.operation {
            Operation::Stream(operation) => self.streams.on_done(*operation, reply, span),
            Operation::Increment { counter } => self.on_increment(*counter, reply, span),
            Operation::ReadCounter { counter } => self.on_read_counter(*counter, reply, span),
            Operation::SetOwn { key, value } => {
                self.own_keys.set(client, *key, *value);
                expect_ok(reply)
            }
            Operation::GetOwn { key } => self.on_read_own(client, *key, reply),
            Operation::SetPair { value } => {
                self.pair_left.insert(client, [Some(*value)].into());
                self.pair_right.insert(client, [Some(*value)].into());
                expect_ok(reply)
            }
            Operation::GetAllOwn => match reply {
                Reply::Array(values) => (0..)
                    .zip(values)
                    .try_for_each(|(key, value)| self.on_read_own(client, key, value)),
                _ => Err("not an array".into()),
            },
            Operation::GetPair => self.on_pair(client, reply),
            Operation::Transfer { from, to, amount } => {
                self.accounts.transfer(*from, *to, *amount);
                expect_transfer(&pending.replies)
            }
            Operation::Audit => self.on_audit(reply),
            Operation::ReadOnly { key } => match reply {
                Reply::Array(values) if values.len() == 1 => {
                    self.on_read_own(client, *key, &values[0])
                }
                _ => Err("not one value".into()),
            },
            Operation::Snapshot { .. } => expect_flag(reply),
            Operation::Compare { .. } => check_copy(reply),
            Operation::AddToken { .. } => {
                self.tokens_added_ns.push(now_ns);
                if matches!(reply, Reply::Integer(1..)) { Ok(()) } else { Err("a length".into()) }
            }
            Operation::MoveToken { .. } => number(reply).map(drop),
            Operation::CountTokens => self.on_tokens(reply, span),
            Operation::Push { queue, item } => {
                let entry = self.items.entry(*item).or_default();
                entry.queue = *queue;
                entry.pushed = Some(span);
                if matches!(reply, Reply::Integer(1..)) { Ok(()) } else { Err("a length".into()) }
            }
            Operation::Pop { .. } => self.on_pop(reply, span),
            Operation::SetExpiring { value } => {
                let (from_ns, to_ns) = span;
                self.expiring.insert(
                    client,
                    vec![ExpiringWrite { value: *value, from_ns, to_ns, is_in_doubt: false }],
                );
                expect_ok(reply)
            }
            Operation::GetExpiring => self.on_read_expiring(client, reply, span),
            Operation::Watch => pending.replies.iter().try_for_each(expect_ok),
            Operation::WatchedIncrement { counter } => {
                self.on_watched_increment(*counter, &pending.replies, span)
            }
            Operation::Limit { .. } => expect_ok(reply),
            Operation::Noise(_) => match reply {
                Reply::Error(text) => Err(text.clone()),
                _ => Ok(()),
            },
            Operation::Rest { queue } => self.on_final_queue_read(*queue, reply),
        };
        result.map_err(|error| {
            let PendingOperation { operation, replies, .. } = pending;
            format!("client {client}, {operation:?}, {span:?}: {replies:?}: {error}")
        })
    }

    /// An operation is sent.
    pub(crate) fn on_asked(&mut self, operation: &Operation) {
        if let Operation::Stream(operation) = operation {
            self.streams.on_asked(*operation);
        }
        self.tokens_sent += usize::from(matches!(operation, Operation::AddToken { .. }));
        if let Operation::Increment { counter } | Operation::WatchedIncrement { counter } =
            operation
        {
            self.counters[*counter as usize].sent += 1;
        }
    }

    /// Records a pipeline whose replies were lost in a crash. Of its writes to each shard, only a
    /// prefix may have taken effect.
    pub(crate) fn on_lost(&mut self, client: usize, pending: &[PendingOperation], now_ns: u64) {
        let set = pending.iter().filter_map(|pending| match pending.operation {
            Operation::SetOwn { key, value } => Some((key, value)),
            _ => None,
        });
        self.own_keys.lose(client, &set.collect::<Vec<_>>(), self.may_refuse);
        pending.iter().for_each(|pending| self.on_one_lost(client, pending, now_ns));
    }

    fn on_one_lost(&mut self, client: usize, pending: &PendingOperation, now_ns: u64) {
        match &pending.operation {
            Operation::Transfer { from, to, amount } => self.accounts.lose(*from, *to, *amount),
            Operation::SetPair { value } => {
                for side in [&mut self.pair_left, &mut self.pair_right] {
                    side.entry(client).or_insert_with(unset).insert(Some(*value));
                }
            }
            Operation::SetExpiring { value } => {
                let (value, from_ns) = (*value, pending.started_ns);
                let write = ExpiringWrite { value, from_ns, to_ns: now_ns, is_in_doubt: true };
                self.expiring.entry(client).or_default().push(write);
            }
            Operation::Pop { .. } => self.lost_pops += 1,
            Operation::Push { queue, item } => {
                self.items.entry(*item).or_default().queue = *queue;
            }
            _ => {}
        }
    }

    fn on_read_own(&mut self, client: usize, key: u64, reply: &Reply) -> Result<(), String> {
        self.own_keys.read(client, key, number(reply)?)
    }

    fn on_increment(
        &mut self,
        counter: u64,
        reply: &Reply,
        span: (u64, u64),
    ) -> Result<(), String> {
        let Reply::Integer(value) = *reply else { return Err("not a number".into()) };
        let counter = &mut self.counters[counter as usize];
        if !counter.seen.insert(value) {
            return Err("two increments gave the same value".into());
        }
        let highest = counter.highest_before(span.0);
        counter.record(span.1, value);
        counter.check_bounds(value, span.0)?;
        counter.added_ns.push(span.1);
        if highest >= value {
            return Err(format!("{highest} had been seen before this began"));
        }
        Ok(())
    }

    /// A counter never falls below an observed value.
    fn on_read_counter(
        &mut self,
        counter: u64,
        reply: &Reply,
        span: (u64, u64),
    ) -> Result<(), String> {
        let value = number(reply)?.unwrap_or(0) as i64;
        let counter = &mut self.counters[counter as usize];
        let highest = counter.highest_before(span.0);
        counter.record(span.1, value);
        counter.check_bounds(value, span.0)?;
        if highest > value {
            return Err(format!("{highest} had been seen before this began"));
        }
        Ok(())
    }

    /// The counter must not change between the read and a successful EXEC.
    fn on_watched_increment(
        &mut self,
        counter: u64,
        replies: &[Reply],
        span: (u64, u64),
    ) -> Result<(), String> {
        let [_, read, _, _, executed] = replies else { return Err("five replies".into()) };
        let before = number(read)?.unwrap_or(0) as i64;
        match executed {
            Reply::Null => {
                self.watched.1 += 1;
                self.counters[counter as usize].sent -= 1;
                self.on_read_counter(counter, read, span)
            }
            Reply::Array(results) if results[..] == [Reply::Integer(before + 1)] => {
                self.watched.0 += 1;
                self.on_increment(counter, &results[0], span)
            }
            _ => Err("a transaction that a changed key should have stopped".into()),
        }
    }

    fn on_pair(&mut self, client: usize, reply: &Reply) -> Result<(), String> {
        let Reply::Array(sides) = reply else { return Err("not two values".into()) };
        let [left, right] = sides.as_slice() else { return Err("not two values".into()) };
        check_read(self.pair_left.entry(client).or_insert_with(unset), left)?;
        check_read(self.pair_right.entry(client).or_insert_with(unset), right)?;
        if left != right {
            return Err("half of an MSET".into());
        }
        Ok(())
    }

    /// The number of tokens is conserved by moves.
    fn on_tokens(&self, reply: &Reply, span: (u64, u64)) -> Result<(), String> {
        let Reply::Array(lengths) = reply else { return Err("no lengths".into()) };
        let mut sum = 0;
        for length in lengths {
            let Reply::Integer(length) = length else { return Err("no length".into()) };
            sum += *length as usize;
        }
        let minimum = self.tokens_added_ns.iter().filter(|added_ns| **added_ns < span.0).count();
        if sum < minimum || sum > self.tokens_sent {
            return Err(format!("{sum} tokens of {minimum} to {}", self.tokens_sent));
        }
        Ok(())
    }

    fn on_audit(&mut self, reply: &Reply) -> Result<(), String> {
        let Reply::Array(accounts) = reply else { return Err("no accounts".into()) };
        let balance = |account: &Reply| match account {
            Reply::Null => Ok(0),
            Reply::Bulk(text) => {
                String::from_utf8_lossy(text).parse::<i64>().map_err(|e| e.to_string())
            }
            other => Err(format!("no balance: {other:?}")),
        };
        self.accounts.audit(accounts.iter().map(balance).collect::<Result<_, String>>()?)
    }

    fn on_pop(&mut self, reply: &Reply, span: (u64, u64)) -> Result<(), String> {
        let Reply::Array(pair) = reply else {
            return if *reply == Reply::Null { Ok(()) } else { Err("no item".into()) };
        };
        let item = number(pair.get(1).unwrap_or(&Reply::Null))?.ok_or("no item")?;
        let entry = self.items.entry(item).or_default();
        if entry.popped.replace(span).is_some() {
            return Err("popped twice".into());
        }
        self.popped += 1;
        Ok(())
    }

    fn on_read_expiring(
        &mut self,
        client: usize,
        reply: &Reply,
        span: (u64, u64),
    ) -> Result<(), String> {
        let life_ns = LIFE_MS * 1_000_000;
        let writes = self.expiring.get(&client).map_or(&[][..], Vec::as_slice);
        match number(reply)? {
            Some(value) => {
                let write = writes.iter().find(|write| write.value == value);
                let write = write.ok_or("a value that was not set, or overwritten")?;
                if span.0 > write.to_ns + life_ns + CLOCK_RESOLUTION_NS {
                    return Err("it should have expired".into());
                }
            }
            None => {
                let is_certain = writes.len() == 1 && !writes[0].is_in_doubt;
                if is_certain
                    && !self.may_evict
                    && span.1 + CLOCK_RESOLUTION_NS < writes[0].from_ns + life_ns
                {
                    return Err("it expired too early".into());
                }
            }
        }
        Ok(())
    }

    /// Records the items left in a queue at the end.
    fn on_final_queue_read(&mut self, queue: u64, reply: &Reply) -> Result<(), String> {
        let Reply::Array(rest) = reply else { return Err("not a list".into()) };
        for item in rest {
            let item = number(item)?.ok_or("no item")?;
            let entry = self.items.get_mut(&item).ok_or("an item that nobody pushed")?;
            if entry.queue != queue || entry.popped.is_some() {
                return Err(format!("{item} was popped, or pushed elsewhere"));
            }
            entry.popped = Some(AT_THE_END);
        }
        Ok(())
    }

    /// Discards the final queue reads after a crash, so that they can be repeated.
    pub(crate) fn forget_rest(&mut self) {
        for item in self.items.values_mut().filter(|item| item.popped == Some(AT_THE_END)) {
            item.popped = None;
        }
    }

    /// Call after all replies, the final queue reads, and then a final read of the balances.
    pub(crate) fn check_end(&self) -> Result<(), String> {
        self.accounts.check()?;
        self.check_queues()
    }

    /// Checks, after the final reads, that the queues lost nothing and kept FIFO order.
    fn check_queues(&self) -> Result<(), String> {
        let lost: Vec<_> = self
            .items
            .iter()
            .filter(|(_, item)| item.pushed.is_some() && item.popped.is_none())
            .map(|(number, _)| number)
            .collect();
        if lost.len() > self.lost_pops {
            return Err(format!("items lost: {lost:?}; answers lost: {}", self.lost_pops));
        }
        for queue in 0..QUEUES {
            let items = self.items.iter().filter(|(_, item)| item.queue == queue);
            let items: Vec<_> = items.collect();
            for (first, a) in &items {
                for (second, b) in &items {
                    let (Some(pushed_a), Some(pushed_b)) = (a.pushed, b.pushed) else { continue };
                    let (Some(popped_a), Some(popped_b)) = (a.popped, b.popped) else { continue };
                    if pushed_a.1 < pushed_b.0 && popped_b.1 < popped_a.0 {
                        return Err(format!("queue {queue}: {second} came out before {first}"));
                    }
                }
            }
        }
        Ok(())
    }
}

fn unset() -> PossibleValues {
    [None].into()
}

fn expect_flag(reply: &Reply) -> Result<(), String> {
    if matches!(reply, Reply::Integer(0..=1)) { Ok(()) } else { Err("neither 0 nor 1".into()) }
}

fn expect_ok(reply: &Reply) -> Result<(), String> {
    if *reply == Reply::Simple("OK".into()) { Ok(()) } else { Err("not OK".into()) }
}

/// Whether the operation was refused for lack of disk space or memory.
pub fn is_refused(replies: &[Reply]) -> bool {
    replies.iter().any(|reply| match reply {
        Reply::Error(text) => text.contains("MISCONF ") || text.contains("OOM "),
        Reply::Array(parts) => is_refused(parts),
        _ => false,
    })
}

/// A copy never exceeds its source counter, which only grows.
fn check_copy(reply: &Reply) -> Result<(), String> {
    let Reply::Array(pair) = reply else { return Err("not two values".into()) };
    let [counter, copy] = pair.as_slice() else { return Err("not two values".into()) };
    if number(copy)? > number(counter)? {
        return Err("a copy of a value that is no more".into());
    }
    Ok(())
}

fn expect_transfer(replies: &[Reply]) -> Result<(), String> {
    match replies {
        [_, _, _, Reply::Array(balances)]
            if matches!(balances[..], [Reply::Integer(_), Reply::Integer(_)]) =>
        {
            Ok(())
        }
        _ => Err("a transaction that did not run".into()),
    }
}

fn number(reply: &Reply) -> Result<Option<u64>, String> {
    match reply {
        Reply::Null => Ok(None),
        Reply::Bulk(text) => {
            String::from_utf8_lossy(text).parse().map(Some).map_err(|_| "not a number".into())
        }
        _ => Err("not a value".into()),
    }
}

/// Checks that the value read is in `possible`, and narrows the set to it.
fn check_read(possible: &mut PossibleValues, reply: &Reply) -> Result<(), String> {
    let value = number(reply)?;
    if !possible.contains(&value) {
        return Err(format!("possible were {possible:?}"));
    }
    *possible = [value].into();
    Ok(())
}
