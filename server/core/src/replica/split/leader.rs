//! The leader of shard 0 runs the attempts of an online split, and logs the decision.
//!
//! Invariant: each revision of the roster has at most one attempt. So a leader begins by changing
//! the revision, and does so again after each failure.

use base::machine::online_split::OnlineSplit;
use replication::group::NodeId;
use replication::group::roster::{Layout, Split};

use super::restart::SPLIT_ASKED_NS_MAX;
use super::state::{Attempt, Lead};
use crate::context::Context;
use crate::mesh::split::PeerStep;
use crate::replica::Replication;
use crate::replica::members::plan::{FIRST_SHARD, change_members};
use crate::replica::shard::ReplicaState;
use crate::store::Store;

/// The first attempt's time. It doubles after a failure, for slow disks and long commands.
const PAUSE_NS_MIN: u64 = 80_000_000;
const PAUSE_DOUBLINGS_MAX: u32 = 4;
const ATTEMPTS_MAX: u32 = 8;

/// Checkpoints, exports and moves of shards delay the preparation.
const STALL_NS_MAX: u64 = 1_800_000_000_000;

/// The new shards begin this far above the old ones, which may still hold elections meanwhile.
const INDEX_MARGIN: u64 = 1_000_000;
const TERM_MARGIN: u64 = 10_000;

impl Replication {
    pub(super) fn lead_split(&mut self, context: &Context, store: &mut Store, layout: Layout) {
        let previous = self.split.node.lead.take();
        let (Split::Asked(count), now_ns) = (layout.split, context.now.mono_ns) else { return };
        let term = match self.replicas.get(FIRST_SHARD.0).map(|first| first.state) {
            None => 0,
            Some(ReplicaState::Serving { term }) => term.0,
            Some(_) => return,
        };
        let mut lead = previous.filter(|lead| lead.term == term).unwrap_or_else(|| Lead {
            term,
            spent_revision: layout.revision,
            votes: self
                .split_nodes(context)
                .into_iter()
                .map(|it| (it, (0, Ok(0), now_ns)))
                .collect(),
            progress: (0, now_ns),
            ..Lead::default()
        });
        lead.check_votes(now_ns);
        let next = Layout { revision: layout.revision + 1, ..layout };
        if lead.attempt.is_some() {
            self.advance_attempt(context, store, &mut lead, layout, count);
        } else if let Some(reason) = &lead.abort_reason {
            if self.change_layout(store, Layout { split: Split::None, ..next }) {
                self.membership.record_split_failure(reason.clone());
            }
        } else if lead.spent_revision == layout.revision {
            self.change_layout(store, next);
        } else if now_ns >= lead.not_before_ns && self.may_pause(&lead, layout.revision) {
            let timeout_ns = lead.timeout_ns();
            lead.attempt = Some(Attempt { deadline_ns: now_ns + timeout_ns, ..Attempt::default() });
            lead.spent_revision = layout.revision;
            self.broadcast_split_step(context, layout.revision, &PeerStep::Pause { timeout_ns });
        }
        self.split.node.lead = Some(lead);
    }

    fn may_pause(&self, lead: &Lead, revision: u64) -> bool {
        lead.votes.values().all(|(voted_in, vote, _)| (*voted_in, vote) == (revision, &Ok(100)))
            && self.handover.is_idle()
            && (!self.replicas.is_grouped() || self.is_plan_complete())
            && (!self.is_spread() || self.spread.is_at_rest(revision))
    }

    fn advance_attempt(
        &mut self,
        context: &Context,
        store: &mut Store,
        lead: &mut Lead,
        layout: Layout,
        count: u16,
    ) {
        let Some(attempt) = lead.attempt.as_mut().filter(|it| !it.is_logged) else { return };
        let has_answered = |node: &&NodeId| match attempt.has_proposal {
            true => attempt.promises.contains(node),
            false => attempt.ends.contains_key(node),
        };
        let awaited = lead.votes.keys().find(|node| !has_answered(node));
        let is_due = awaited.is_none() && self.split.node.pause.is_some();
        if is_due && attempt.has_proposal {
            attempt.is_logged =
                self.change_layout(store, Layout { split: Split::Decided(count), ..layout });
        } else if is_due && let Some(split) = self.build_proposal(context, attempt, layout, count) {
            self.broadcast_split_step(context, layout.revision, &PeerStep::Propose(split));
            attempt.has_proposal = true;
        }
        if attempt.is_logged || context.now.mono_ns < attempt.deadline_ns {
            return;
        }
        let cause = awaited
            .map_or("a shard was changing its leader or its source".into(), |node| {
                format!("node {} did not finish its commands and writes in time", node.0)
            });
        tracing::info!("shard split postponed: {cause}");
        self.split.node.pause.iter_mut().for_each(|pause| pause.deadline_ns = 0);
        self.split.wake();
        lead.not_before_ns = context.now.mono_ns + 4 * lead.timeout_ns();
        lead.attempt = None;
        lead.failures += 1;
        if lead.failures == ATTEMPTS_MAX {
            lead.abort_reason.get_or_insert(cause);
        }
    }

    /// `None` unless every shard has exactly one leader, and all follow one source or none.
    fn build_proposal(
        &self,
        context: &Context,
        attempt: &Attempt,
        layout: Layout,
        count: u16,
    ) -> Option<OnlineSplit> {
        let ends =
            attempt.ends.iter().flat_map(|(node, ends)| ends.iter().map(|end| (node.0, end)));
        let mut ends = Vec::from_iter(ends);
        ends.sort_unstable_by_key(|(_, end)| end.shard);
        let is_complete = ends.iter().map(|(_, end)| end.shard).eq(0..context.shard_count() as u16);
        if !is_complete || ends.iter().any(|(_, end)| end.source != ends[0].1.source) {
            return None;
        }
        let above = |highest: u64, margin: u64| (highest / margin + 2) * margin;
        let mut split = OnlineSplit { revision: layout.revision, term: 1, ..Default::default() };
        split.point.shards = count.into();
        split.point.time_ms = context.now.unix_ms;
        // With the revision, a copied directory with an earlier promise is seen to be behind.
        split.point.index =
            above(ends.iter().map(|it| it.1.index).max()?, INDEX_MARGIN) + layout.revision;
        split.point.parents = ends.iter().map(|(_, end)| (end.index, end.keys)).collect();
        if let Some(mut roster) = self.replicas.first_shard_members().map(|it| it.roster.clone()) {
            roster.layout = Layout { split: Split::None, revision: layout.revision + 1, ..layout };
            roster.encode(&mut split.roster);
            split.term = above(ends.iter().map(|it| it.1.term).max()?, TERM_MARGIN);
            split.groups = ends.iter().map(|(node, end)| (*node, end.voters.clone())).collect();
        }
        Some(split)
    }

    /// Returns whether the change was proposed.
    fn change_layout(&mut self, store: &mut Store, layout: Layout) -> bool {
        let mut is_proposed = !self.replicas.is_grouped();
        if is_proposed {
            self.split.node.standalone = layout;
        }
        self.with_replica(FIRST_SHARD.0, |_, first| {
            let mut target = first.group.members().clone();
            target.roster.layout = layout;
            is_proposed = change_members(store, FIRST_SHARD, first, &target);
        });
        if is_proposed {
            self.split.wake();
        }
        is_proposed
    }
}

impl Lead {
    fn timeout_ns(&self) -> u64 {
        PAUSE_NS_MIN << self.failures.min(PAUSE_DOUBLINGS_MAX)
    }

    fn check_votes(&mut self, now_ns: u64) {
        let mut percent_sum = 0;
        for (NodeId(node), (_, vote, voted_ns)) in &self.votes {
            match vote {
                Err(reason) => {
                    _ = self.abort_reason.get_or_insert(format!("node {node}: {reason}"))
                }
                Ok(_) if now_ns > voted_ns + SPLIT_ASKED_NS_MAX => {
                    _ = self.abort_reason.get_or_insert(format!("node {node} has not answered"))
                }
                Ok(percent) => percent_sum += u32::from(*percent),
            }
        }
        if percent_sum > self.progress.0 {
            self.progress = (percent_sum, now_ns);
        } else if now_ns > self.progress.1 + STALL_NS_MAX {
            self.abort_reason.get_or_insert(
                "timeout waiting for checkpoints, exports, scripts or moves of shards".into(),
            );
        }
    }
}
