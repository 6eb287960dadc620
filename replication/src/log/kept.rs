//! Recovers the terms of each shard's contiguous entries in one core's log.
//!
//! A shard may have belonged to another core in between, whose log may have replaced some of these
//! entries. Each process start has the next incarnation number, and rewrites a shard's vote only in
//! its owning core's log. So a gap in a shard's incarnations means that it was elsewhere, and
//! invalidates all its earlier records here.

use std::collections::BTreeMap;

use super::record::{RecordHeader, RecordKind};
use super::runs::SparseIndex;
use super::summary::{Words, put_list};
use crate::group::terms::TermRuns;
use crate::ids::{Incarnation, Index, ShardId, Term};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ShardTerms {
    terms: TermRuns,
    /// The incarnation of the shard's last record.
    incarnation: Incarnation,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetainedTerms {
    by_shard: BTreeMap<ShardId, ShardTerms>,
}

impl RetainedTerms {
    /// The next record of the log.
    pub fn note(&mut self, header: &RecordHeader) {
        let RecordHeader { kind, shard, index, term, incarnation, fragment, .. } = *header;
        if !kind.has_index() && kind != RecordKind::Vote {
            return;
        }
        let state = self.by_shard.entry(shard).or_default();
        if incarnation.0 > state.incarnation.0 + 1 {
            state.terms.clear();
        }
        state.incarnation = incarnation;
        if kind == RecordKind::Base {
            state.terms.clear();
        } else if kind.is_entry() && fragment.last {
            state.terms.note(index, term);
        }
    }

    /// A shard's terms up to an applied entry, for incarnation `start`. Empty unless this log has
    /// that entry and its core owned the shard in the previous incarnation.
    pub fn terms_until(
        &self,
        shard: ShardId,
        (index, term): (Index, Term),
        start: Incarnation,
    ) -> TermRuns {
        let Some(state) = self.by_shard.get(&shard) else { return TermRuns::default() };
        let mut terms = state.terms.clone();
        terms.cut_behind(index);
        let is_complete = state.incarnation.0 + 1 == start.0
            && terms.last() == Some(index)
            && terms.get(index) == Some(term);
        if is_complete { terms } else { TermRuns::default() }
    }

    /// From the terms that the groups of a running core know.
    pub(super) fn of(
        terms: impl Iterator<Item = (ShardId, TermRuns)>,
        incarnation: Incarnation,
    ) -> RetainedTerms {
        let states = terms.map(|(shard, terms)| (shard, ShardTerms { terms, incarnation }));
        RetainedTerms { by_shard: states.collect() }
    }

    /// Drops the terms of entries that are not in this log, or not any more.
    pub(super) fn retain_logged(&mut self, runs: &SparseIndex) {
        for (shard, state) in &mut self.by_shard {
            state.terms.cut_before(runs.reach(*shard, u64::MAX).unwrap_or(Index(u64::MAX)));
        }
    }

    pub(super) fn encode(&self, words: &mut Vec<u64>) {
        put_list(words, &self.by_shard, |words, (shard, ShardTerms { terms, incarnation })| {
            words.extend([shard.0.into(), incarnation.0, terms.last().unwrap_or_default().0]);
            put_list(words, terms.runs(), |words, (first, term)| words.extend([first.0, term.0]));
        });
    }

    pub(super) fn decode(words: &mut Words<'_>) -> Option<RetainedTerms> {
        let by_shard = words.list(|words| {
            let (shard, [incarnation, last]) = (words.shard()?, words.take()?);
            let runs =
                words.list(|words| words.take().map(|[at, term]| (Index(at), Term(term))))?;
            let terms = TermRuns::from_runs(runs, Index(last));
            Some((shard, ShardTerms { terms, incarnation: Incarnation(incarnation) }))
        })?;
        Some(RetainedTerms { by_shard })
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::Fragment;
    use super::*;
    use crate::ids::Lsn;

    const SHARD: ShardId = ShardId(3);

    fn note(
        kept: &mut RetainedTerms,
        kind: RecordKind,
        incarnation: u64,
        (index, term): (u64, u64),
    ) {
        kept.note(&RecordHeader {
            is_encrypted: false,
            kind,
            fragment: Fragment::WHOLE,
            lsn: Lsn(0),
            incarnation: Incarnation(incarnation),
            durable: Lsn(0),
            term: Term(term),
            index: Index(index),
            shard: SHARD,
            participants: 0,
            decided: Index(0),
            payload_len: 0,
            previous_crc: 0,
        });
    }

    fn entries(incarnation: u64, entries: &[(u64, u64)]) -> RetainedTerms {
        let mut kept = RetainedTerms::default();
        entries.iter().for_each(|entry| note(&mut kept, RecordKind::Entry, incarnation, *entry));
        kept
    }

    fn known(kept: &RetainedTerms, last: (u64, u64), start: u64) -> Vec<(u64, u64)> {
        let terms = kept.terms_until(SHARD, (Index(last.0), Term(last.1)), Incarnation(start));
        (0..20).filter_map(|n| Some((n, terms.get(Index(n))?.0))).collect()
    }

    #[test]
    fn terms_are_known_up_to_what_is_decided() {
        let kept = entries(1, &[(4, 1), (5, 1), (6, 1), (5, 2), (6, 3)]);
        assert_eq!(known(&kept, (5, 2), 2), [(4, 1), (5, 2)]);
        assert_eq!(known(&kept, (6, 3), 2), [(4, 1), (5, 2), (6, 3)]);
        // These entries were written to another log.
        assert_eq!(known(&kept, (5, 3), 2), []);
        assert_eq!(known(&kept, (7, 3), 2), []);
        assert_eq!(known(&RetainedTerms::default(), (5, 2), 2), []);
    }

    #[test]
    fn terms_before_a_start_on_another_core_are_dropped() {
        let mut kept = entries(1, &[(4, 1), (5, 1)]);
        // The shard stays on this core, so its vote is rewritten.
        note(&mut kept, RecordKind::Vote, 2, (0, 1));
        assert_eq!(known(&kept, (5, 1), 3), [(4, 1), (5, 1)]);
        // Incarnation 3 had the shard on another core.
        assert_eq!(known(&kept, (5, 1), 4), []);
        note(&mut kept, RecordKind::Vote, 4, (0, 1));
        note(&mut kept, RecordKind::Entry, 4, (6, 2));
        assert_eq!(known(&kept, (6, 2), 5), [(6, 2)]);
    }

    #[test]
    fn terms_before_an_installed_checkpoint_are_dropped() {
        let mut kept = entries(1, &[(4, 1), (5, 1)]);
        note(&mut kept, RecordKind::Base, 1, (9, 2));
        note(&mut kept, RecordKind::Entry, 1, (10, 2));
        assert_eq!(known(&kept, (10, 2), 2), [(10, 2)]);
    }
}
