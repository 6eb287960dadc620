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
pub(crate) struct Access {
    /// `None` before the first write.
    pub value: Option<u64>,
    pub writes: bool,
    pub asked_ns: u64,
    /// `u64::MAX` if the outcome is unknown.
    pub answered_ns: u64,
}

/// All operations with one value.
#[derive(Clone, Copy, Debug)]
struct ValueSpan {
    value: Option<u64>,
    first_reply_ns: u64,
    last_request_ns: u64,
    written_from_ns: Option<u64>,
    reads: usize,
}

impl ValueSpan {
    fn is_interval(&self) -> bool {
        self.first_reply_ns < self.last_request_ns
    }
}

pub(crate) fn check(accesses: &[Access]) -> Result<(), String> {
    let mut spans = group_by_value(accesses);
    // An unanswered write that was never read constrains nothing.
    spans.retain(|span| span.reads > 0 || span.first_reply_ns < u64::MAX);
    for access in accesses.iter().filter(|access| !access.writes) {
        let span = spans.iter().find(|span| span.value == access.value);
        let written = span.and_then(|span| span.written_from_ns);
        if written.is_none_or(|from_ns| access.answered_ns < from_ns) {
            return Err(format!("{access:?} reads what nobody had written"));
        }
    }
    let mut intervals: Vec<ValueSpan> =
        spans.iter().copied().filter(ValueSpan::is_interval).collect();
    intervals.sort_by_key(|span| span.first_reply_ns);
    for pair in intervals.windows(2) {
        if pair[1].first_reply_ns < pair[0].last_request_ns {
            return Err(format!("both were there for sure: {:?} and {:?}", pair[0], pair[1]));
        }
    }
    for moment in spans.iter().filter(|span| !span.is_interval()) {
        let (from_ns, to_ns) = (moment.last_request_ns, moment.first_reply_ns);
        let enclosing = intervals
            .iter()
            .find(|other| other.first_reply_ns < from_ns && to_ns < other.last_request_ns);
        if let Some(enclosing) = enclosing {
            return Err(format!("{moment:?} was while another was there for sure: {enclosing:?}"));
        }
    }
    Ok(())
}

fn group_by_value(accesses: &[Access]) -> Vec<ValueSpan> {
    let initial = ValueSpan {
        value: None,
        first_reply_ns: 0,
        last_request_ns: 0,
        written_from_ns: Some(0),
        reads: 0,
    };
    let mut spans = BTreeMap::from([(None, initial)]);
    for access in accesses {
        let span = spans.entry(access.value).or_insert(ValueSpan {
            value: access.value,
            first_reply_ns: u64::MAX,
            written_from_ns: None,
            ..initial
        });
        span.first_reply_ns = span.first_reply_ns.min(access.answered_ns);
        span.last_request_ns = span.last_request_ns.max(access.asked_ns);
        if access.writes {
            span.written_from_ns = Some(access.asked_ns);
        }
        span.reads += usize::from(!access.writes);
    }
    spans.into_values().collect()
}
