//! The load of each user on a node, and the state of the user's limits (ADR 138). The cores share
//! it. A connection adds its counts in batches, so only a user with limits touches it per command.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

const SECOND_NS: u64 = 1_000_000_000;

/// The accounts of the users who have logged in.
#[derive(Debug, Default)]
pub struct Accounts(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    by_name: BTreeMap<Vec<u8>, Arc<Account>>,
    free_ids: Vec<AccountId>,
}

/// A small number, which is reused after its user was deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AccountId(pub u32);

#[derive(Debug, Default)]
pub struct Account {
    pub id: AccountId,
    connections: AtomicU32,
    counts: [AtomicU64; 6],
    /// The `maxrate` for which `paid_until_ns` holds.
    rate: AtomicU32,
    /// Each command moves this time on by 1/`rate` seconds, and may run once it is reached.
    paid_until_ns: AtomicU64,
}

#[derive(Clone, Copy, Debug)]
pub enum Count {
    Calls,
    Nanoseconds,
    BytesIn,
    BytesOut,
    DelayedCalls,
    RejectedConnections,
}

impl Accounts {
    pub fn open(&self, name: &[u8]) -> Arc<Account> {
        let Table { by_name, free_ids } = &mut *self.lock();
        if let Some(account) = by_name.get(name) {
            return Arc::clone(account);
        }
        let id = free_ids.pop().unwrap_or(AccountId(by_name.len() as u32));
        let account = Arc::new(Account { id, ..Account::default() });
        by_name.insert(name.into(), Arc::clone(&account));
        account
    }

    /// Sorted by name.
    pub fn all(&self) -> Vec<(Vec<u8>, Arc<Account>)> {
        self.lock().by_name.clone().into_iter().collect()
    }

    /// Drops the accounts of deleted users that no connection refers to.
    pub fn prune(&self, exists: impl Fn(&[u8]) -> bool) {
        let Table { by_name, free_ids } = &mut *self.lock();
        let unused = by_name.extract_if(.., |name, it| Arc::strong_count(it) == 1 && !exists(name));
        free_ids.extend(unused.map(|(_, account)| account.id));
    }

    /// Moves a core's times into the accounts. `times_ns` is indexed by id.
    pub fn add_times(&self, times_ns: &mut [u64]) {
        for account in self.lock().by_name.values() {
            let ns = times_ns.get(account.id.0 as usize);
            account.add(Count::Nanoseconds, ns.copied().unwrap_or(0));
        }
        times_ns.fill(0);
    }

    pub fn reset_counts(&self) {
        let table = self.lock();
        table.by_name.values().flat_map(|it| &it.counts).for_each(|count| count.store(0, Relaxed));
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Account {
    pub fn add(&self, count: Count, amount: u64) {
        if amount > 0 {
            self.counts[count as usize].fetch_add(amount, Relaxed);
        }
    }

    pub fn get(&self, count: Count) -> u64 {
        self.counts[count as usize].load(Relaxed)
    }

    pub fn connections(&self) -> u32 {
        self.connections.load(Relaxed)
    }

    /// Counts a connection, unless the user has `clients_max` already. 0 is no limit.
    pub fn try_connect(&self, clients_max: u32) -> bool {
        let add = |count| (clients_max == 0 || count < clients_max).then_some(count + 1);
        self.connections.try_update(Relaxed, Relaxed, add).is_ok()
    }

    pub fn disconnect(&self) {
        self.connections.fetch_sub(1, Relaxed);
    }

    /// Books commands at `rate` per second, and returns when the last of them may run. An idle user
    /// saves up for one second. Another rate begins afresh.
    pub fn book(&self, commands: u64, rate: u32, now_ns: u64) -> u64 {
        if self.rate.load(Relaxed) != rate {
            self.rate.store(rate, Relaxed);
            self.paid_until_ns.store(0, Relaxed);
        }
        let cost_ns = commands.saturating_mul(SECOND_NS) / u64::from(rate);
        let next = |paid_ns: u64| paid_ns.max(now_ns.saturating_sub(SECOND_NS)) + cost_ns;
        next(self.paid_until_ns.update(Relaxed, Relaxed, next))
    }

    /// Takes back the booking of a command that will not run.
    pub fn refund(&self, rate: u32) {
        let cost_ns = SECOND_NS / u64::from(rate);
        self.paid_until_ns.update(Relaxed, Relaxed, |paid_ns| paid_ns.saturating_sub(cost_ns));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_beyond_one_second_of_credit_are_spaced_at_the_rate() {
        let (account, now_ns) = (Account::default(), 60 * SECOND_NS);
        let wait_ms =
            |count, rate| account.book(count, rate, now_ns).saturating_sub(now_ns) / 1_000_000;
        assert_eq!([1; 6].map(|count| wait_ms(count, 4)), [0, 0, 0, 0, 250, 500]);
        account.refund(4);
        assert_eq!(wait_ms(3, 4), 1000);
        assert_eq!([10, 1].map(|count| wait_ms(count, 10)), [0, 100]);
    }

    #[test]
    fn accounts_of_deleted_users_go_once_unused_and_free_their_ids() {
        let accounts = Accounts::default();
        let [a, _, _] = [b"a", b"b", b"c"].map(|name| accounts.open(name).id);
        let used = accounts.open(b"b");
        accounts.prune(|name| name == b"c");
        assert_eq!([b"d", b"b", b"e"].map(|it| accounts.open(it).id), [a, used.id, AccountId(3)]);
    }
}
