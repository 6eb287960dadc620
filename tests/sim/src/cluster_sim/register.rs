//! Linearizability checker for one register: each operation must take effect at some moment between
//! its request and its reply, such that every read returns the last written value.
//!
//! Values are unique, so this can be decided exactly (Gibbons and Korach, "Testing Shared
//! Memories", 1997): a write and its reads are adjacent in any valid order. Unless they all
//! overlap, the value must have been current from their first reply to their last request. No two
//! such intervals may overlap, and none may enclose all operations of another value.

use std::collections::BTreeMap;

/// A write, or a read of the register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Access {
    /// `None` before the first write.
    pub value: Option<u64>,
    pub writes: bool,
    pub asked_ns: u64,
    /// `u64::MAX` if the outcome is unknown.
    pub answered_ns: u64,
}

/// All operations with one value.
#[derive(Clone, Copy, Debug)]
struct Cluster {
    value: Option<u64>,
    first_answer_ns: u64,
    last_question_ns: u64,
    written_from_ns: Option<u64>,
    reads: usize,
}

impl Cluster {
    fn lasts(&self) -> bool {
        self.first_answer_ns < self.last_question_ns
    }
}

pub fn check(accesses: &[Access]) -> Result<(), String> {
    let mut clusters = collect(accesses);
    // An unanswered write that was never read constrains nothing.
    clusters.retain(|cluster| cluster.reads > 0 || cluster.first_answer_ns < u64::MAX);
    for access in accesses.iter().filter(|access| !access.writes) {
        let cluster = clusters.iter().find(|cluster| cluster.value == access.value);
        let written = cluster.and_then(|cluster| cluster.written_from_ns);
        if written.is_none_or(|from_ns| access.answered_ns < from_ns) {
            return Err(format!("{access:?} reads what nobody had written"));
        }
    }
    let mut lasting: Vec<Cluster> = clusters.iter().copied().filter(Cluster::lasts).collect();
    lasting.sort_by_key(|cluster| cluster.first_answer_ns);
    for two in lasting.windows(2) {
        if two[1].first_answer_ns < two[0].last_question_ns {
            return Err(format!("both were there for sure: {:?} and {:?}", two[0], two[1]));
        }
    }
    for moment in clusters.iter().filter(|cluster| !cluster.lasts()) {
        let (from_ns, to_ns) = (moment.last_question_ns, moment.first_answer_ns);
        let around = lasting
            .iter()
            .find(|other| other.first_answer_ns < from_ns && to_ns < other.last_question_ns);
        if let Some(around) = around {
            return Err(format!("{moment:?} was while another was there for sure: {around:?}"));
        }
    }
    Ok(())
}

fn collect(accesses: &[Access]) -> Vec<Cluster> {
    let nothing = Cluster {
        value: None,
        first_answer_ns: 0,
        last_question_ns: 0,
        written_from_ns: Some(0),
        reads: 0,
    };
    let mut clusters = BTreeMap::from([(None, nothing)]);
    for access in accesses {
        let cluster = clusters.entry(access.value).or_insert(Cluster {
            value: access.value,
            first_answer_ns: u64::MAX,
            written_from_ns: None,
            ..nothing
        });
        cluster.first_answer_ns = cluster.first_answer_ns.min(access.answered_ns);
        cluster.last_question_ns = cluster.last_question_ns.max(access.asked_ns);
        if access.writes {
            cluster.written_from_ns = Some(access.asked_ns);
        }
        cluster.reads += usize::from(!access.writes);
    }
    clusters.into_values().collect()
}
