//! Multi-key operations with partly overlapping keys: appending tags to lists, copying lists,
//! transfers between accounts, and moves between sets. A read reveals all earlier writes, even for
//! a balance, since each transfer uses its own digit.

use std::fmt;

use engine::rng::Rng;

use super::graph::{Object, Observation};
use crate::sim::client::Reply;

const LISTS: u64 = 4;
const ACCOUNTS: u64 = 3;
const SETS: u64 = 2;
const COPIES_READ_MAX: u64 = 3;
/// Transfers per bank, each bank with its own accounts: 3^36 fits in 63 bits.
const MOVES_MAX: u64 = 36;

/// A bit set of lists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Lists(u8);

impl Lists {
    fn iter(self) -> impl Iterator<Item = u64> {
        (0..LISTS).filter(move |list| self.0 & 1 << list != 0)
    }

    fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Up to `count` random lists that are not in `others`.
    fn random(rng: &mut Rng, count: u64, others: Lists) -> Lists {
        let mut candidates: Vec<u64> =
            (0..LISTS).filter(|list| others.0 & 1 << list == 0).collect();
        let count = count.min(candidates.len() as u64);
        let drawn =
            (0..count).map(|_| candidates.swap_remove(rng.below(candidates.len() as u64) as usize));
        Lists(drawn.fold(0, |lists, list| lists | 1 << list))
    }
}

impl fmt::Debug for Lists {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// A multi-key operation, wrapped in MULTI if it has several commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transaction {
    /// RPUSH of the tag to some lists, and LRANGE of others.
    Append { tag: u64, to: Lists, of: Lists },
    /// DECRBY and INCRBY of an amount unique in the bank.
    Move { number: u64, from: u64, to: u64 },
    /// MGET of all accounts of a bank.
    Audit { bank: u64 },
    /// SADD of a unique member.
    Add { sets: u64, member: u64 },
    /// SMOVE, at most once per member.
    Shift { sets: u64, member: u64 },
    /// SMEMBERS of both sets.
    Members { sets: u64 },
    /// COPY of a list to a new key, which reveals the read even if the reply is lost.
    Copy { number: u64 },
    /// LRANGE of copies.
    Copies { first: u64, count: u64 },
}

/// Generates a run's multi-key operations.
pub struct Transactions {
    /// Share of all operations.
    percent: u64,
    /// A separate generator, so that other draws are unaffected.
    rng: Rng,
    moves: u64,
    copies: u64,
    /// Members without an SMOVE so far.
    members: Vec<(u64, u64)>,
}

impl Transactions {
    pub fn new(seed: u64, percent: u64) -> Transactions {
        let rng = Rng::new(seed ^ 0x7EA2_5AC7);
        Transactions { percent, rng, moves: 0, copies: 0, members: Vec::new() }
    }

    /// Returns a transaction in `percent` of the calls.
    pub fn draw(&mut self, tag: u64, writes_percent: u64) -> Option<Transaction> {
        if self.percent == 0 || self.rng.below(100) >= self.percent {
            return None;
        }
        let write = self.rng.below(100) < writes_percent;
        Some(match (self.rng.below(10), write) {
            (0..=3, _) => self.append(tag, write),
            (4 | 5, true) => self.move_amount(),
            (4 | 5, false) => Transaction::Audit { bank: self.rng.below(self.banks()) },
            (6 | 7, true) => self.copy(),
            (6 | 7, false) if self.copies > 0 => {
                let first = self.rng.below(self.copies);
                Transaction::Copies { first, count: (self.copies - first).min(COPIES_READ_MAX) }
            }
            (_, true) => self.add_or_shift(tag),
            (_, false) => Transaction::Members { sets: self.rng.below(SETS) },
        })
    }

    fn append(&mut self, tag: u64, write: bool) -> Transaction {
        let writes = if write { 1 + self.rng.below(3) } else { 0 };
        let to = Lists::random(&mut self.rng, writes, Lists(0));
        let reads = if write { self.rng.below(3) } else { 1 + self.rng.below(3) };
        let read_lists = Lists::random(&mut self.rng, reads, to);
        Transaction::Append { tag, to, of: read_lists }
    }

    fn move_amount(&mut self) -> Transaction {
        let number = self.moves;
        self.moves += 1;
        let from = self.rng.below(ACCOUNTS);
        let to = (from + 1 + self.rng.below(ACCOUNTS - 1)) % ACCOUNTS;
        Transaction::Move { number, from, to }
    }

    fn copy(&mut self) -> Transaction {
        self.copies += 1;
        Transaction::Copy { number: self.copies - 1 }
    }

    fn add_or_shift(&mut self, member: u64) -> Transaction {
        if !self.members.is_empty() && self.rng.below(2) == 0 {
            let drawn = self.rng.below(self.members.len() as u64) as usize;
            let (sets, member) = self.members.swap_remove(drawn);
            return Transaction::Shift { sets, member };
        }
        let sets = self.rng.below(SETS);
        self.members.push((sets, member));
        Transaction::Add { sets, member }
    }

    fn banks(&self) -> u64 {
        self.moves / MOVES_MAX + 1
    }

    /// Reads of all keys that transactions write.
    pub fn audit(&self) -> Vec<Transaction> {
        if self.percent == 0 {
            return Vec::new();
        }
        let all = Transaction::Append { tag: 0, to: Lists(0), of: Lists((1 << LISTS) - 1) };
        let banks = (0..self.banks()).map(|bank| Transaction::Audit { bank });
        let sets = (0..SETS).map(|sets| Transaction::Members { sets });
        let copies = Transaction::Copies { first: 0, count: self.copies };
        let copies = (self.copies > 0).then_some(copies);
        banks.chain(sets).chain(copies).chain([all]).collect()
    }
}

impl Transaction {
    pub fn writes(&self) -> bool {
        !self.puts().is_empty()
    }

    /// The elements written on success, each unique to this transaction.
    pub(crate) fn puts(&self) -> Vec<(Object, u64)> {
        match *self {
            Transaction::Append { tag, to, .. } => {
                to.iter().map(|list| (Object::List(list), tag)).collect()
            }
            Transaction::Move { number, from, to } => {
                let bank = number / MOVES_MAX;
                let account = |number| Object::Account { bank, number };
                vec![(account(from), number * 2 + 1), (account(to), number * 2)]
            }
            Transaction::Add { sets, member } => vec![(Object::Sets(sets), add_element_id(member))],
            Transaction::Shift { sets, member } => {
                vec![(Object::Sets(sets), shift_element_id(member))]
            }
            Transaction::Copy { number } => vec![(Object::Copy(number), number)],
            Transaction::Audit { .. }
            | Transaction::Members { .. }
            | Transaction::Copies { .. } => Vec::new(),
        }
    }

    /// Like [`Transaction::puts`], but empty if `observations` show that the source was missing.
    pub(crate) fn puts_having_seen(
        &self,
        observations: &[(Object, Observation)],
    ) -> Vec<(Object, u64)> {
        let puts = match self {
            Transaction::Copy { .. } => observations.is_empty(),
            _ => !observations
                .iter()
                .any(|(_, observation)| matches!(observation, Observation::Lacks(_))),
        };
        if puts { self.puts() } else { Vec::new() }
    }

    /// Commands, with `;` between.
    pub fn words(&self) -> String {
        let text = match *self {
            Transaction::Append { tag, to, of: read_lists } => {
                let pushes = to.iter().map(|list| format!("RPUSH t{list} {tag}"));
                let ranges = read_lists.iter().map(|list| format!("LRANGE t{list} 0 -1"));
                pushes.chain(ranges).collect::<Vec<_>>().join(";")
            }
            Transaction::Move { number, from, to } => {
                let (bank, amount) = (number / MOVES_MAX, amount_of(number));
                format!("DECRBY b{bank}:{from} {amount};INCRBY b{bank}:{to} {amount}")
            }
            Transaction::Audit { bank } => {
                let keys: String = (0..ACCOUNTS).map(|n| format!(" b{bank}:{n}")).collect();
                format!("MGET{keys}")
            }
            Transaction::Add { sets, member } => format!("SADD s{sets}:a {member}"),
            Transaction::Shift { sets, member } => format!("SMOVE s{sets}:a s{sets}:b {member}"),
            Transaction::Members { sets } => format!("SMEMBERS s{sets}:a;SMEMBERS s{sets}:b"),
            Transaction::Copy { number } => format!("COPY t{} k{number}", copy_source(number)),
            Transaction::Copies { first, count } => {
                let ranges = (first..first + count).map(|number| format!("LRANGE k{number} 0 -1"));
                ranges.collect::<Vec<_>>().join(";")
            }
        };
        if self.command_count() > 1 { format!("MULTI;{text};EXEC") } else { text }
    }

    fn command_count(&self) -> usize {
        match self {
            Transaction::Append { to, of: read_lists, .. } => to.len() + read_lists.len(),
            Transaction::Move { .. } | Transaction::Members { .. } => 2,
            Transaction::Copies { count, .. } => *count as usize,
            _ => 1,
        }
    }

    pub fn reply_count(&self) -> usize {
        let commands = self.command_count();
        if commands > 1 { commands + 2 } else { 1 }
    }

    /// Parses the last reply into observations.
    pub fn read(&self, reply: &Reply) -> Result<Vec<(Object, Observation)>, String> {
        let unexpected = || format!("{self:?} was answered {reply:?}");
        let parts = match reply {
            Reply::Array(parts) if self.command_count() > 1 => &parts[..],
            one => std::slice::from_ref(one),
        };
        if parts.len() != self.command_count() {
            return Err(unexpected());
        }
        let observations = match (*self, parts) {
            (Transaction::Append { to, of: read_lists, .. }, parts) => {
                observe_lists(to, read_lists, parts)
            }
            (Transaction::Move { number, from, to }, parts) => {
                let accounts = [from, to].into_iter().zip(parts);
                observe_balances(number / MOVES_MAX, accounts)
            }
            (Transaction::Audit { bank }, [Reply::Array(parts)]) => {
                let sum = parts.iter().filter_map(integer).map(i128::from).sum::<i128>();
                if sum != 0 {
                    return Err(format!("the accounts have {sum} too much: {}", unexpected()));
                }
                observe_balances(bank, (0..).zip(parts))
            }
            (Transaction::Add { .. }, [Reply::Integer(1)]) => Some(Vec::new()),
            (Transaction::Shift { sets, member }, [Reply::Integer(shifts @ 0..=1)]) => {
                let element = add_element_id(member);
                let observation = if *shifts == 1 {
                    Observation::Has(element)
                } else {
                    Observation::Lacks(element)
                };
                Some(vec![(Object::Sets(sets), observation)])
            }
            (Transaction::Members { sets }, [left, right]) => {
                let (left, right) = (elements(left), elements(right));
                let both =
                    left.iter().flatten().find(|one| right.iter().flatten().any(|o| o == *one));
                if let Some(member) = both {
                    return Err(format!("{member} is in both sets: {}", unexpected()));
                }
                left.zip(right).map(|(left, right)| vec![members(sets, &left, &right)])
            }
            (Transaction::Copy { number }, [Reply::Integer(copied @ 0..=1)]) => {
                let nothing = (Object::List(copy_source(number)), Observation::All(Vec::new()));
                Some(if *copied == 1 { Vec::new() } else { vec![nothing] })
            }
            (Transaction::Copies { first, .. }, parts) => copies(first, parts),
            _ => None,
        };
        observations.ok_or_else(unexpected)
    }
}

fn observe_lists(
    to: Lists,
    read_lists: Lists,
    parts: &[Reply],
) -> Option<Vec<(Object, Observation)>> {
    let (lengths, ranges) = parts.split_at(to.len());
    let lengths = to.iter().zip(lengths).map(|(list, length)| {
        Some((Object::List(list), Observation::Length(integer(length)?.try_into().ok()?)))
    });
    let ranges = read_lists
        .iter()
        .zip(ranges)
        .map(|(list, range)| Some((Object::List(list), Observation::All(elements(range)?))));
    lengths.chain(ranges).collect()
}

fn observe_balances<'a>(
    bank: u64,
    accounts: impl Iterator<Item = (u64, &'a Reply)>,
) -> Option<Vec<(Object, Observation)>> {
    let observations = accounts.map(|(number, balance)| {
        let moves = decode_transfers(bank, integer(balance)?);
        Some((Object::Account { bank, number }, Observation::All(moves)))
    });
    observations.collect()
}

fn members(sets: u64, left: &[u64], right: &[u64]) -> (Object, Observation) {
    let shifts = right.iter().map(|member| shift_element_id(*member));
    let all = left.iter().chain(right).map(|member| add_element_id(*member)).chain(shifts);
    (Object::Sets(sets), Observation::All(all.collect()))
}

fn copies(first: u64, parts: &[Reply]) -> Option<Vec<(Object, Observation)>> {
    let observations = (first..).zip(parts).map(|(number, part)| {
        let source = Object::List(copy_source(number));
        let seen = Observation::Copied { number, of: source, all: elements(part)? };
        Some((Object::Copy(number), seen))
    });
    observations.collect()
}

fn copy_source(number: u64) -> u64 {
    number % LISTS
}

fn add_element_id(member: u64) -> u64 {
    member * 2
}

fn shift_element_id(member: u64) -> u64 {
    member * 2 + 1
}

fn amount_of(number: u64) -> i64 {
    3_i64.pow((number % MOVES_MAX) as u32)
}

/// Decodes a balance into its transfers, as balanced ternary.
fn decode_transfers(bank: u64, mut balance: i64) -> Vec<u64> {
    let mut moves = Vec::new();
    for number in bank * MOVES_MAX.. {
        if balance == 0 {
            break;
        }
        let digit = [0, 1, -1][balance.rem_euclid(3) as usize];
        if digit != 0 {
            moves.push(number * 2 + u64::from(digit < 0));
        }
        balance = (balance - digit) / 3;
    }
    moves
}

fn integer(reply: &Reply) -> Option<i64> {
    match reply {
        Reply::Integer(number) => Some(*number),
        Reply::Null => Some(0),
        Reply::Bulk(bytes) => std::str::from_utf8(bytes).ok()?.parse().ok(),
        _ => None,
    }
}

fn elements(reply: &Reply) -> Option<Vec<u64>> {
    let Reply::Array(items) = reply else { return None };
    let element = |item: &Reply| match item {
        Reply::Bulk(bytes) => std::str::from_utf8(bytes).ok()?.parse().ok(),
        _ => None,
    };
    items.iter().map(element).collect()
}
