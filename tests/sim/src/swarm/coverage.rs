//! Counts the runs in which each pair of features was active.
//!
//! Ordered writes and spread leaders exclude each other at any one time, but a run changes between
//! them.

use std::fmt;
use std::str::FromStr;

use crate::features::Features;

/// The active features of each run. As text, one run a line.
#[derive(Debug, Default)]
pub struct Coverage(Vec<Features>);

impl Coverage {
    pub fn add(&mut self, active: Features) {
        self.0.push(active);
    }

    /// The features that were active in any run.
    pub fn active(&self) -> Features {
        self.0.iter().copied().fold(Features::default(), Features::union)
    }

    /// The valid pairs that no run had active.
    pub fn missing_pairs(&self) -> Vec<Features> {
        let all = Features::ALL.iter();
        let pairs = all.clone().enumerate().flat_map(|(position, first)| {
            all.clone().skip(position + 1).map(move |second| first.union(second))
        });
        let conflicts = super::CONFLICTS.map(|pair| Features::of(&pair));
        pairs.filter(|pair| !conflicts.contains(pair) && self.count(*pair) == 0).collect()
    }

    fn count(&self, pair: Features) -> usize {
        self.0.iter().filter(|active| active.includes(pair)).count()
    }
}

impl FromStr for Coverage {
    type Err = String;

    fn from_str(text: &str) -> Result<Coverage, String> {
        text.lines().map(str::parse).collect::<Result<_, _>>().map(Coverage)
    }
}

/// A triangle of counts. Its diagonal has those of single features.
impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "runs with both features active, of {}:\n{:14}", self.0.len(), "")?;
        Features::ALL.iter().try_for_each(|column| write!(f, " {column:>6.6}"))?;
        for (position, row) in Features::ALL.iter().enumerate() {
            write!(f, "\n{row:14}")?;
            for column in Features::ALL.iter().take(position + 1) {
                write!(f, " {:6}", self.count(row.union(column)))?;
            }
        }
        Ok(())
    }
}
