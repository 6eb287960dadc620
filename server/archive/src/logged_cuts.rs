//! The cuts of spread leaders that the log of shard 0 has, and the archive lacks (ADR 58).
//!
//! Nodes also keep these cuts in memory. The log supplies those that a crash of all nodes has lost,
//! or that a long outage of the store has thinned out.

use std::collections::VecDeque;

use engine::replay::cut::CutEffect;

use crate::catalogue::Catalogue;
use crate::limits::WAITING_CUTS_MAX;
use crate::spread::MadeCut;

#[derive(Default)]
pub(crate) struct LoggedCuts {
    pub cuts: VecDeque<MadeCut>,
    /// Entries up to this index have no cut that the archive needs.
    stored_index: u64,
    /// Later cuts did not fit. The log must be read again once these are stored.
    pub has_overflowed: bool,
}

impl LoggedCuts {
    /// Call before reading. An archive without a usable base needs no earlier cuts.
    pub(crate) fn skip_stored(&mut self, stored: Option<&Catalogue>) {
        let last = stored.filter(|it| it.is_whole()).and_then(Catalogue::current_cut);
        self.stored_index = last.and_then(|it| it.indexes.first().copied()).unwrap_or(u64::MAX);
        let stored_index = self.stored_index;
        self.cuts.retain(|cut| cut.effect.indexes[0] >= stored_index);
    }

    /// Takes the cuts of an entry of shard 0. Returns whether the entry has other effects.
    pub(crate) fn collect(&mut self, index: u64, effects: &[u8], shard_count: usize) -> bool {
        CutEffect::find_spread(effects, |effect, since_ms| {
            if index > self.stored_index && effect.indexes.len() == shard_count {
                self.has_overflowed |= self.cuts.len() == WAITING_CUTS_MAX;
                self.cuts.extend((!self.has_overflowed).then_some(MadeCut { effect, since_ms }));
            }
        })
    }

    /// These cuts and those of `in_memory` in their order, each once. With each cut come the
    /// numbers of cuts that have been taken from `in_memory` and from here.
    pub(crate) fn merged<'a>(
        &'a self,
        in_memory: &'a VecDeque<MadeCut>,
    ) -> impl Iterator<Item = (&'a MadeCut, [usize; 2])> {
        let order = |cut: &MadeCut| (cut.effect.indexes.iter().sum::<u64>(), cut.effect.time_ms);
        let mut taken = [0, 0];
        std::iter::from_fn(move || {
            let (kept, logged) = (in_memory.get(taken[0]), self.cuts.get(taken[1]));
            let is_logged_first = |it: &&MadeCut| kept.is_none_or(|kept| order(it) <= order(kept));
            let cut = match logged.filter(is_logged_first) {
                Some(logged) => {
                    taken[1] += 1;
                    logged
                }
                None => kept.filter(|_| logged.is_some() || !self.has_overflowed)?,
            };
            taken[0] += usize::from(kept.is_some_and(|kept| kept.effect == cut.effect));
            Some((cut, taken))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cuts(times: &[i64]) -> VecDeque<MadeCut> {
        let cut = |&time_ms: &i64| {
            let (mark, indexes) = (String::new(), vec![time_ms as u64]);
            MadeCut { effect: CutEffect { mark, time_ms, indexes, keys: vec![0] }, since_ms: None }
        };
        times.iter().map(cut).collect()
    }

    #[test]
    fn log_fills_in_what_memory_lacks_and_memory_never_passes_unread_cuts() {
        let in_memory = cuts(&[1, 3, 5, 7]);
        let mut logged = LoggedCuts { cuts: cuts(&[2, 3, 4]), ..LoggedCuts::default() };
        let times = |logged: &LoggedCuts| {
            Vec::from_iter(logged.merged(&in_memory).map(|(cut, _)| cut.effect.time_ms))
        };
        assert_eq!(times(&logged), [1, 2, 3, 4, 5, 7]);
        logged.has_overflowed = true;
        assert_eq!(times(&logged), [1, 2, 3, 4]);
        assert_eq!(logged.merged(&in_memory).last().unwrap().1, [2, 3]);
    }
}
