//! A follower's record of the outcomes that it has found in its log, for the commands in flight on
//! one connection to the leader (ADR 112).

use std::collections::VecDeque;

use base::limits::TUNNEL_OUTCOME_BYTES_MAX;
use engine::number::parse_i64;
use engine::reply::{Protocol, Reply};
use replication::ids::Term;

use super::outcome::{Combination, NUMBER_COUNT, Outcome};
use super::scanner::is_one_reply;

#[derive(Debug)]
pub(crate) struct Ledger {
    pub first_id: u64,
    /// The number of commands that the tunnel had answered before the command with `first_id`.
    pub first_count: u64,
    /// The only term of shard 0 in which the commands can run.
    pub term: Term,
    /// When the numbering began, if the cluster's version has fences that name a tunnel. Without
    /// them, only a later term settles the commands.
    pub began_ns: Option<u64>,
    /// A fence that names this numbering has been reached.
    pub is_fenced: bool,
    /// Whether the leader also logs the replies of commands that change nothing.
    pub keeps_replies: bool,
    /// Whether a write has ever waited for replies that were not logged. If so, the reply is logged
    /// even for a write with nothing else in flight, so that the next write need not wait for it.
    pub has_waited: bool,
    /// The outcomes of the commands before this id may be in entries that this node has skipped.
    pub skipped_before: u64,
    /// When the connection was lost. If this is set, the commands in flight are in doubt.
    pub lost_ns: Option<u64>,
    /// The outcomes that arrived before the leader's replies, roughly in order of their ids.
    outcomes: VecDeque<Outcome<Box<[u8]>>>,
    reply_bytes: usize,
}

/// What the log says about a command or a transaction.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Finding {
    pub has_changed: bool,
    pub reply: Option<Vec<u8>>,
}

impl Ledger {
    pub(crate) fn new(first_id: u64, first_count: u64, term: Term) -> Ledger {
        Ledger {
            first_id,
            first_count,
            term,
            began_ns: None,
            is_fenced: false,
            keeps_replies: false,
            has_waited: false,
            skipped_before: 0,
            lost_ns: None,
            outcomes: VecDeque::new(),
            reply_bytes: 0,
        }
    }

    /// The id of the command that follows the first `count` commands of the tunnel.
    #[inline]
    pub(crate) fn id_after(&self, count: u64) -> u64 {
        replication::invariant!(count >= self.first_count, "a command precedes its ledger");
        self.first_id + (count - self.first_count)
    }

    /// Whether all ids before `end_id` fit into the range of this ledger's tag.
    pub(crate) fn has_numbered(&self, end_id: u64) -> bool {
        end_id - self.first_id <= NUMBER_COUNT
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.reply_bytes + self.outcomes.capacity() * size_of::<Outcome<Box<[u8]>>>()
    }

    /// Keeps an outcome, unless its command precedes `unanswered_id`.
    #[inline]
    pub(crate) fn add(&mut self, outcome: Outcome<&[u8]>, unanswered_id: u64) {
        if outcome.id < unanswered_id {
            return;
        }
        self.forget_before(unanswered_id);
        let Outcome { id, has_changed, part, reply } = outcome;
        let reply = reply.filter(|it| self.reply_bytes + it.len() <= TUNNEL_OUTCOME_BYTES_MAX);
        self.reply_bytes += reply.map_or(0, <[u8]>::len);
        self.outcomes.push_back(Outcome { id, has_changed, part, reply: reply.map(Into::into) });
    }

    #[inline]
    pub(crate) fn forget_before(&mut self, id: u64) {
        while let Some(first) = self.outcomes.pop_front_if(|first| first.id < id) {
            self.reply_bytes -= first.reply.map_or(0, |reply| reply.len());
        }
    }

    /// Orders the outcomes by id and part, as [`Ledger::find`] requires.
    pub(super) fn sort(&mut self) {
        self.outcomes.make_contiguous().sort_by_key(|outcome| (outcome.id, outcome.part));
    }

    /// Looks up the operation whose commands have the ids `first` through `last`. Several ids mean
    /// a transaction, whose reply is logged either whole under its EXEC or command by command.
    pub(super) fn find(&self, first: u64, last: u64) -> Finding {
        replication::invariant!(first >= self.first_id, "an id precedes its ledger");
        let has_changed = self.of(first, last).any(|outcome| outcome.has_changed);
        let reply = self.reply_of(last).or_else(|| {
            let queued = (first + 1..last).map(|id| self.reply_of(id));
            let replies = queued.collect::<Option<Vec<_>>>().filter(|it| !it.is_empty())?;
            Some([format!("*{}\r\n", replies.len()).into_bytes(), replies.concat()].concat())
        });
        // A transaction may be logged before all cores have answered.
        Finding { has_changed, reply: reply.filter(|reply| is_one_reply(reply)) }
    }

    fn of(&self, first: u64, last: u64) -> impl Iterator<Item = &Outcome<Box<[u8]>>> {
        let start = self.outcomes.partition_point(|outcome| outcome.id < first);
        self.outcomes.range(start..).take_while(move |outcome| outcome.id <= last)
    }

    fn reply_of(&self, id: u64) -> Option<Vec<u8>> {
        let replies = self.of(id, id).map(|outcome| outcome.reply.as_deref());
        let replies = replies.collect::<Option<Vec<_>>>()?;
        let Some((combination, count)) = Combination::of_part(self.of(id, id).next()?.part) else {
            return replies.last().map(|reply| reply.to_vec());
        };
        (replies.len() == count).then_some(())?;
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, Protocol::Resp2);
        match (replies.iter().rfind(|it| it.starts_with(b"-")), combination) {
            (Some(error), _) => reply.raw(error),
            (None, Combination::Ok) => reply.ok(),
            (None, Combination::Sum) => {
                let integer = |it: &&[u8]| parse_i64(it.strip_prefix(b":")?.trim_ascii_end());
                reply.integer(replies.iter().map(integer).sum::<Option<i64>>()?);
            }
            (None, Combination::Array) => {
                reply.array(count);
                for part in replies {
                    reply.raw(part.strip_prefix(b"*1\r\n")?);
                }
            }
        }
        Some(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger(outcomes: &[(u64, u32, Option<&str>)]) -> Ledger {
        let mut ledger = Ledger::new(0, 0, Term(1));
        for &(id, part, reply) in outcomes {
            let reply = reply.map(str::as_bytes);
            ledger.add(Outcome { id, has_changed: id == 2, part, reply }, 0);
        }
        ledger.sort();
        ledger
    }

    #[test]
    fn transaction_is_assembled_from_its_parts_in_any_order() {
        let part = |combination: Combination, position| combination.part(position, 2);
        let mut outcomes = vec![
            (3, part(Combination::Array, 2), Some("*1\r\n$-1\r\n")),
            (2, part(Combination::Sum, 1), Some(":1\r\n")),
            (1, 0, Some("+OK\r\n")),
            (3, part(Combination::Array, 1), Some("*1\r\n$1\r\nv\r\n")),
            (2, part(Combination::Sum, 2), Some(":1\r\n")),
        ];
        let reply = b"*3\r\n+OK\r\n:2\r\n*2\r\n$1\r\nv\r\n$-1\r\n".to_vec();
        assert_eq!(ledger(&outcomes).find(0, 4), Finding { has_changed: true, reply: Some(reply) });
        assert_eq!(ledger(&outcomes).find(5, 5), Finding::default());
        let unknown = Finding { has_changed: true, reply: None };
        assert_eq!(ledger(&outcomes[1..]).find(0, 4), unknown, "a part is missing");
        outcomes[2].2 = None;
        assert_eq!(ledger(&outcomes).find(0, 4), unknown, "a reply was too large");
        assert_eq!(ledger(&[(2, 0, Some("*2\r\n+OK\r\n"))]).find(0, 2), unknown);
    }
}
