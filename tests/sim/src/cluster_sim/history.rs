//! The history of clients' requests and replies, and its check.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::graph::{self, ClientOp, Object, Observation, OpStatus};
use super::growth::{self, Step};
use super::operation::Operation;
use super::register::{self, Access};

/// The result that a reply carries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observed {
    Written,
    Value(Option<u64>),
    Length(u64),
    Elements(Vec<u64>),
    /// The observations of a multi-key operation.
    Sights(Vec<(Object, Observation)>),
}

/// An operation's outcome, as its client knows it.
#[derive(Clone, Debug)]
pub enum Completion {
    /// No reply. A write may take effect at any later time, at most once.
    Unknown,
    /// Rejected without effect.
    Refused,
    Done {
        at_ns: u64,
        seen: Observed,
    },
}

/// One client operation, with its request time and outcome.
#[derive(Clone, Debug)]
pub struct Record {
    pub operation: Operation,
    pub asked_ns: u64,
    /// The node addressed, counted from 1.
    pub node: Option<usize>,
    /// Unique across clients.
    pub connection: u64,
    /// Stale reads are allowed, as after READONLY.
    pub stale: bool,
    /// The node closed the connection without a reply, or reported the outcome as in doubt.
    pub cut: bool,
    pub ending: Completion,
}

/// Trace lines kept for a failure report.
static LINES_MAX: std::sync::LazyLock<usize> = std::sync::LazyLock::new(|| {
    std::env::var("QUORING_TRACE_LINES").map_or(120, |it| it.parse().expect("a number"))
});

thread_local! {
    /// The trace of this thread's latest run, so that a panic can report it too.
    static LINES: RefCell<VecDeque<String>> = const { RefCell::new(VecDeque::new()) };
}

/// The end of this thread's trace.
pub fn last_lines() -> String {
    LINES.with_borrow(|lines| lines.iter().map(|line| format!("\n{line}")).collect())
}

pub struct History {
    /// By node and time: how long a follower that was catching up could delay a read.
    pub(super) backlogs: BTreeMap<(usize, u64), u64>,
    records: Vec<Record>,
    /// Intervals in which a clock jump makes leader leases unreliable.
    unreliable_leases: Vec<(u64, u64)>,
    /// Messages that subscribers received: list, value and time.
    delivered: Vec<(u64, u64, u64)>,
    /// If set, a write may have been refused while the commands sent with it ran.
    pub disks_were_full: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Register(u64),
    /// A register with a TTL.
    Expiring(u64),
    Pair(u64),
    Counter(u64),
    Tally,
    Documents,
    List(u64),
}

impl History {
    pub fn begin() -> History {
        LINES.with_borrow_mut(VecDeque::clear);
        History {
            backlogs: BTreeMap::new(),
            records: Vec::new(),
            unreliable_leases: Vec::new(),
            delivered: Vec::new(),
            disks_were_full: false,
        }
    }

    /// Appends a line to the trace.
    pub fn note(&mut self, now_ns: u64, line: impl FnOnce() -> String) {
        LINES.with_borrow_mut(|lines| {
            if lines.len() >= *LINES_MAX {
                lines.pop_front();
            }
            let line = format!("{:>14.6} ms  {}", now_ns as f64 / 1e6, line());
            // For the full trace among the nodes' logs: QUORING_LOG=info,history=debug.
            tracing::debug!(target: "history", "{line}");
            lines.push_back(line);
        });
    }

    pub(crate) fn distrust_leases(&mut self, from_ns: u64, until_ns: u64) {
        self.unreliable_leases.push((from_ns, until_ns));
    }

    /// The time from which leases are reliable again.
    pub(crate) fn leases_hold_ns(&self) -> u64 {
        self.unreliable_leases.iter().map(|(_, until_ns)| *until_ns).max().unwrap_or(0)
    }

    /// Downgrades reads that overlap an unreliable lease to follower reads, and exempts such
    /// multi-key reads from checking. Returns the number affected.
    pub(crate) fn doubt_reads(&mut self) -> usize {
        let mut doubtful = 0;
        for record in &mut self.records {
            let Completion::Done { at_ns, .. } = record.ending else { continue };
            let overlaps =
                |(from_ns, until_ns): &(u64, u64)| *from_ns <= at_ns && record.asked_ns < *until_ns;
            let reads = !record.operation.writes()
                && !record.stale
                && !matches!(record.operation, Operation::Wait { .. });
            if reads && self.unreliable_leases.iter().any(overlaps) {
                record.stale = true;
                doubtful += 1;
                if matches!(record.operation, Operation::Transaction(_)) {
                    record.ending = Completion::Unknown;
                }
            }
        }
        doubtful
    }

    /// Records a request and returns its index.
    pub fn ask(&mut self, record: Record) -> usize {
        self.records.push(record);
        self.records.len() - 1
    }

    pub fn end(&mut self, number: usize, ending: Completion) {
        self.records[number].ending = ending;
    }

    pub fn cut(&mut self, number: usize) {
        self.records[number].cut = true;
    }

    /// Checks that no operation marked `cut` took effect. Holds only if all stops and hand-overs
    /// were graceful, and covers only append-only objects.
    pub(crate) fn check_cut_off(&self) -> Result<(), String> {
        let found = self.records.iter().filter_map(|record| match &record.ending {
            Completion::Done { seen: Observed::Elements(elements), .. } => Some(elements),
            _ => None,
        });
        let found: BTreeSet<u64> = found.flatten().copied().collect();
        let observations = self.records.iter().filter_map(|record| match &record.ending {
            Completion::Done { seen: Observed::Sights(observations), .. } => Some(observations),
            _ => None,
        });
        let put: BTreeSet<(Object, u64)> = observations
            .flatten()
            .filter_map(|(object, observation)| match observation {
                Observation::All(all) => Some(all.iter().map(move |element| (*object, *element))),
                _ => None,
            })
            .flatten()
            .collect();
        // An element that several operations wrote proves nothing about any one.
        let mut write_counts: BTreeMap<(Object, u64), usize> = BTreeMap::new();
        for record in &self.records {
            if let Operation::Transaction(transaction) = record.operation {
                for element in transaction.puts() {
                    *write_counts.entry(element).or_default() += 1;
                }
            }
        }
        let done =
            self.records.iter().filter(|record| record.cut).find(|record| match record.operation {
                Operation::Push { value, .. } | Operation::Tell { value, .. } => {
                    found.contains(&value)
                }
                Operation::Transaction(transaction) => transaction
                    .puts()
                    .iter()
                    .any(|element| put.contains(element) && write_counts[element] == 1),
                _ => false,
            });
        done.map_or(Ok(()), |done| Err(format!("done, but its client was cut off: {done:?}")))
    }

    /// Checks that `machines` answered every request since `since_ns` within `within_ns`.
    pub(crate) fn check_answers(
        &self,
        machines: &[usize],
        since_ns: u64,
        within_ns: u64,
    ) -> Result<(), String> {
        let is_addressed =
            |record: &&Record| record.node.is_some_and(|node| machines.contains(&(node - 1)));
        let requests = self.records.iter().filter(|record| record.asked_ns >= since_ns);
        let late = requests.filter(is_addressed).find(|record| match record.ending {
            Completion::Unknown => true,
            Completion::Refused => false,
            Completion::Done { at_ns, .. } => {
                let follower = record.node.filter(|_| record.stale);
                let backlog = follower
                    .and_then(|it| self.backlogs.range((it, record.asked_ns)..=(it, at_ns)).next());
                at_ns > record.asked_ns + within_ns + backlog.map_or(0, |(_, delay_ns)| *delay_ns)
            }
        });
        late.map_or(Ok(()), |late| {
            Err(format!("not answered within {} ms: {late:?}", within_ns / 1_000_000))
        })
    }

    pub fn get(&self, number: usize) -> &Record {
        &self.records[number]
    }

    /// Checks causality: a state that holds `values` must hold every push acknowledged before any
    /// of their writes was sent.
    pub(crate) fn check_causes(&self, values: &BTreeSet<u64>) -> Result<(), String> {
        let is_present = |record: &&Record| match record.operation {
            Operation::Set { value, .. }
            | Operation::Push { value, .. }
            | Operation::Tell { value, .. } => values.contains(&value),
            _ => false,
        };
        let newest = self.records.iter().filter(is_present).max_by_key(|record| record.asked_ns);
        // A state with a write from after the last jump of a clock was cut under valid leases.
        let Some(newest) = newest.filter(|it| it.asked_ns >= self.leases_hold_ns()) else {
            return Ok(());
        };
        let pushes =
            self.records.iter().filter(|it| matches!(it.operation, Operation::Push { .. }));
        match pushes.filter(|it| answered_ns(it) < newest.asked_ns).find(|it| !is_present(it)) {
            Some(cause) => Err(format!("{newest:?} is there without {cause:?}")),
            None => Ok(()),
        }
    }

    /// Records that a subscriber was notified of a push.
    pub fn hear(&mut self, list: u64, value: u64, at_ns: u64) {
        self.delivered.push((list, value, at_ns));
    }

    /// Checks that a published push appears in every later non-stale read. PUBLISH can succeed
    /// after its push was refused (full disk, or no leader yet), so only acknowledged pushes count,
    /// and unanswered transactions if no disk was full.
    fn check_published(&self) -> Result<(), String> {
        let certain = |record: &Record| match (record.operation, &record.ending) {
            (Operation::Tell { value, .. }, Completion::Done { .. }) => Some(value),
            (Operation::Tell { value, transaction: true, .. }, Completion::Unknown) => {
                (!self.disks_were_full).then_some(value)
            }
            _ => None,
        };
        let certain: BTreeSet<u64> = self.records.iter().filter_map(certain).collect();
        let mut delivered = self.delivered.clone();
        delivered.retain(|(_, value, _)| certain.contains(value));
        delivered.sort_by_key(|(.., at_ns)| *at_ns);
        for record in self.records.iter().filter(|record| !record.stale) {
            let Operation::Range { key } = record.operation else { continue };
            let Completion::Done { seen: Observed::Elements(found), .. } = &record.ending else {
                continue;
            };
            let found: BTreeSet<u64> = found.iter().copied().collect();
            let mut before = delivered.iter().take_while(|(.., at_ns)| *at_ns < record.asked_ns);
            let missing = before.find(|(list, value, _)| *list == key && !found.contains(value));
            if let Some((_, value, at_ns)) = missing {
                let at_ms = *at_ns as f64 / 1e6;
                return Err(format!(
                    "{value} was heard at {at_ms:.6} ms, and is not in {record:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks the whole history: published pushes, each key, then multi-key operations.
    pub fn check(&self) -> Result<(), String> {
        self.check_published()?;
        let mut by_key: BTreeMap<Key, Vec<&Record>> = BTreeMap::new();
        let is_relevant = |record: &&Record| match record.ending {
            Completion::Refused => false,
            // A key with a TTL may expire at any time, since clocks differ.
            Completion::Done { seen: Observed::Value(None), .. } => {
                !matches!(record.operation, Operation::GetWhile { .. })
            }
            Completion::Unknown => record.operation.writes(),
            Completion::Done { .. } => true,
        };
        for record in self.records.iter().filter(is_relevant) {
            let Some(key) = key_of(&record.operation) else { continue };
            by_key.entry(key).or_default().push(record);
        }
        for (key, records) in by_key {
            let result = match key {
                Key::Register(_) | Key::Expiring(_) | Key::Pair(_) => check_register(&records),
                Key::Counter(_) | Key::Tally | Key::Documents | Key::List(_) => {
                    check_growth(&records)
                }
            };
            result.map_err(|error| format!("{key:?}: {error}"))?;
        }
        let multi_key = graph::check(self.records.iter().filter_map(to_client_op).collect());
        multi_key.map_err(|error| format!("several keys: {error}"))
    }
}

fn key_of(operation: &Operation) -> Option<Key> {
    Some(match *operation {
        Operation::Set { key, .. } | Operation::Get { key } => Key::Register(key),
        Operation::SetFor { key, .. } | Operation::GetWhile { key } => Key::Expiring(key),
        Operation::Increment { key }
        | Operation::WatchIncrement { key }
        | Operation::Count { key } => Key::Counter(key),
        Operation::Push { key, .. } | Operation::Tell { key, .. } | Operation::Range { key } => {
            Key::List(key)
        }
        Operation::SetPair { key, .. } | Operation::GetPair { key, .. } => Key::Pair(key),
        Operation::Tally { .. } => Key::Tally,
        Operation::Documents { .. } => Key::Documents,
        Operation::Wait { .. } | Operation::Transaction(_) => return None,
    })
}

fn answered_ns(record: &Record) -> u64 {
    match record.ending {
        Completion::Done { at_ns, .. } => at_ns,
        Completion::Unknown | Completion::Refused => u64::MAX,
    }
}

fn to_access(record: &Record) -> Access {
    let value = match (record.operation, &record.ending) {
        (
            Operation::Set { value, .. }
            | Operation::SetFor { value, .. }
            | Operation::SetPair { value, .. },
            _,
        ) => Some(value),
        (_, Completion::Done { seen: Observed::Value(value), .. }) => *value,
        _ => None,
    };
    Access {
        value,
        writes: record.operation.writes(),
        asked_ns: record.asked_ns,
        answered_ns: answered_ns(record),
    }
}

fn check_register(records: &[&Record]) -> Result<(), String> {
    let mut current: Vec<Access> =
        records.iter().filter(|record| !record.stale).map(|record| to_access(record)).collect();
    let stale_reads = records.iter().filter(|record| record.stale).map(|record| to_access(record));
    // A write is complete once a follower has returned its value.
    let mut first_read_ns: BTreeMap<u64, u64> = BTreeMap::new();
    for read in stale_reads {
        let Some(value) = read.value else { continue };
        let first_ns = first_read_ns.entry(value).or_insert(u64::MAX);
        *first_ns = read.answered_ns.min(*first_ns);
    }
    for write in current.iter_mut().filter(|access| access.writes) {
        let first_ns = write.value.and_then(|value| first_read_ns.get(&value).copied());
        write.answered_ns = write.answered_ns.min(first_ns.unwrap_or(u64::MAX));
    }
    register::check(&current)?;
    let writes = current.iter().filter(|access| access.writes);
    let writes: BTreeMap<u64, &Access> =
        writes.filter_map(|access| Some((access.value?, access))).collect();
    let mut last: BTreeMap<u64, Access> = BTreeMap::new();
    for record in records.iter().filter(|record| record.stale) {
        let read = to_access(record);
        let written = match read.value {
            Some(value) => {
                let source = writes.get(&value).ok_or(format!("{read:?}: nobody wrote that"))?;
                if source.asked_ns > read.answered_ns {
                    return Err(format!("{read:?}: written later, {source:?}"));
                }
                **source
            }
            None => Access { asked_ns: 0, answered_ns: 0, ..read },
        };
        // Two writes are ordered only if one completed before the other began.
        if let Some(before) = last.insert(record.connection, written)
            && before.value != written.value
            && (written.value.is_none() || written.answered_ns < before.asked_ns)
        {
            return Err(format!("a follower goes back from {before:?} to {written:?}: {read:?}"));
        }
    }
    Ok(())
}

fn check_growth(records: &[&Record]) -> Result<(), String> {
    let steps: Vec<Step> = records.iter().map(|record| to_step(record)).collect();
    growth::check(&steps)?;
    let mut last: BTreeMap<u64, &Step> = BTreeMap::new();
    for (record, step) in records.iter().zip(&steps).filter(|(record, _)| record.stale) {
        if let Some(before) = last.insert(record.connection, step)
            && step.length < before.length
        {
            return Err(format!("a follower goes back from {before:?} to {step:?}"));
        }
    }
    Ok(())
}

fn to_step(record: &Record) -> Step {
    let (length, elements) = match &record.ending {
        Completion::Done { seen: Observed::Length(length), .. } => (*length, None),
        Completion::Done { seen: Observed::Elements(elements), .. } => {
            (elements.len() as u64, Some(elements.clone()))
        }
        _ => (0, None),
    };
    let element = match record.operation {
        Operation::Push { value, .. } | Operation::Tell { value, .. } => Some(value),
        _ => None,
    };
    Step {
        grows: record.operation.writes(),
        element,
        asked_ns: record.asked_ns,
        answered_ns: answered_ns(record),
        length,
        elements,
        stale: record.stale,
    }
}

/// Converts a multi-key operation for the graph checker.
fn to_client_op(record: &Record) -> Option<ClientOp> {
    let Operation::Transaction(transaction) = record.operation else { return None };
    let (status, observations, until) = match &record.ending {
        Completion::Done { at_ns, seen: Observed::Sights(observations) } => {
            let until = format!("{:.6} ms", *at_ns as f64 / 1e6);
            (OpStatus::Done { at_ns: *at_ns }, observations.clone(), until)
        }
        Completion::Refused => (OpStatus::Refused, Vec::new(), "refused".into()),
        _ => (OpStatus::Unknown, Vec::new(), "never answered".into()),
    };
    let puts = match status {
        OpStatus::Done { .. } => transaction.puts_having_seen(&observations),
        _ => transaction.puts(),
    };
    let connection = record.connection;
    let node = record.node.map(|node| format!(" to node {node}")).unwrap_or_default();
    let asked_ms = record.asked_ns as f64 / 1e6;
    let name =
        format!("connection {connection}{node}, {asked_ms:.6} ms to {until}: {transaction:?}");
    Some(ClientOp { name, asked_ns: record.asked_ns, fate: status, puts, sights: observations })
}
