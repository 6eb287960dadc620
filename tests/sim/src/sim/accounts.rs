//! The bank workload's checker: an acknowledged transfer is applied exactly once, and one whose
//! reply was lost in a crash at most once.

use std::collections::BTreeSet;

use super::workload::ACCOUNTS;

type Balances = [i64; ACCOUNTS as usize];

/// The check is skipped beyond this many combinations of unanswered transfers.
const COMBINATIONS_MAX: usize = 200_000;

#[derive(Default)]
pub struct Accounts {
    /// Balances after all acknowledged transfers.
    acknowledged: Balances,
    /// The change of each unanswered transfer.
    unanswered: Vec<Balances>,
    /// As last audited.
    audited: Option<Balances>,
}

impl Accounts {
    /// A transfer was acknowledged.
    pub fn transfer(&mut self, from: u64, to: u64, amount: u64) {
        add(&mut self.acknowledged, &change(from, to, amount));
    }

    /// A transfer's reply was lost in a crash.
    pub fn lose(&mut self, from: u64, to: u64, amount: u64) {
        self.unanswered.push(change(from, to, amount));
    }

    /// Checks that a snapshot of all balances conserves money.
    pub fn audit(&mut self, balances: Vec<i64>) -> Result<(), String> {
        let balances: Balances = balances.try_into().map_err(|_| "not all accounts")?;
        let sum: i64 = balances.iter().sum();
        if sum != 0 {
            return Err(format!("money came or went: {sum}"));
        }
        self.audited = Some(balances);
        Ok(())
    }

    /// Requires that no transfer was in flight during or after the last audit.
    pub fn check(&self) -> Result<(), String> {
        let Some(audited) = self.audited else { return Err("never audited".into()) };
        let mut possible = BTreeSet::from([self.acknowledged]);
        for change in &self.unanswered {
            let with_change = possible.iter().map(|balances| {
                let mut balances = *balances;
                add(&mut balances, change);
                balances
            });
            possible = with_change.chain(possible.iter().copied()).collect();
            if possible.len() > COMBINATIONS_MAX {
                return Ok(());
            }
        }
        if !possible.contains(&audited) {
            return Err(format!(
                "transfers lost or doubled: {audited:?}, acknowledged {:?}, perhaps {:?}",
                self.acknowledged, self.unanswered
            ));
        }
        Ok(())
    }
}

fn change(from: u64, to: u64, amount: u64) -> Balances {
    let mut change = Balances::default();
    change[from as usize] -= amount as i64;
    change[to as usize] += amount as i64;
    change
}

fn add(balances: &mut Balances, change: &Balances) {
    balances.iter_mut().zip(change).for_each(|(balance, delta)| *balance += delta);
}
