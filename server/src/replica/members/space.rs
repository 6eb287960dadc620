//! Nodes whose disks are full tell the others, and one that leads hands the lead to a node that has
//! space: once, as nobody hands it to one that has said so.

use replication::fault::{Fault, is_planted};
use replication::group::NodeId;
use replication::ids::ShardId;
use replication::log::{Lack, LogWriter};

use crate::context::{COORDINATOR, Context};
use crate::limits::{DRAIN_RETRY_NS, FULL_NS_MIN, GOSSIP_NS};
use crate::mesh::kinds::FULL;
use crate::mesh::lead::Word;
use crate::mesh::message::Message;
use crate::replica::Replication;
use crate::replica::lead::Serving;
use crate::store::Store;

impl Replication {
    /// Now and then: whether this core's log has lacked space for a while.
    pub(crate) fn note_lack_of_space(&mut self, context: &mut Context, store: &Store) {
        if !self.replicas.is_grouped() {
            return;
        }
        let gone = store.log.as_ref().is_some_and(LogWriter::is_gone);
        let lack = store.log.as_ref().and_then(LogWriter::lack);
        // One whose files are gone is to lead as little.
        let lack = if gone { Some(Lack::Space) } else { lack };
        let now_ns = context.now.mono_ns;
        // The leader hears of it while others still have room for what is on its way.
        let leads = self.replicas.serving == Serving::Everything;
        let least_ns = if leads { FULL_NS_MIN } else { 0 };
        let fullness = &mut self.membership.fullness;
        let full = match lack {
            Some(Lack::Space) => now_ns >= *fullness.since_ns.get_or_insert(now_ns) + least_ns,
            _ => {
                fullness.since_ns = None;
                false
            }
        };
        if full != std::mem::replace(&mut fullness.told, full) {
            match context.is_coordinator() {
                true => self.on_core_full(COORDINATOR, full),
                false => context.outbox.send(COORDINATOR, Message::Full { from: context.id, full }),
            }
        }
    }

    /// The log of a core of this node lacks space, or does not any more.
    pub(crate) fn on_core_full(&mut self, core: u16, full: bool) {
        let cores = &mut self.membership.fullness.cores;
        cores.retain(|known| *known != core);
        cores.extend(full.then_some(core));
    }

    /// Another node says that its disk is full.
    pub(crate) fn on_node_full(&mut self, context: &Context, node: NodeId) {
        let until_ns = context.now.mono_ns + 3 * GOSSIP_NS;
        let nodes = &mut self.membership.fullness.nodes;
        nodes.retain(|(known, _)| *known != node);
        nodes.push((node, until_ns));
    }

    /// Whether a node has said lately that its disk is full.
    pub(crate) fn is_known_full(&self, context: &Context, node: NodeId) -> bool {
        let holds =
            |(known, until_ns): &(NodeId, u64)| *known == node && *until_ns > context.now.mono_ns;
        self.membership.fullness.nodes.iter().any(holds)
    }

    /// On the first core.
    pub(crate) fn is_own_full(&self) -> bool {
        !self.membership.fullness.cores.is_empty()
    }

    fn is_majority_full(&self, context: &Context) -> bool {
        let Some((_, first)) = self.replicas.iter().next() else { return false };
        let has_space = |node: &&NodeId| match node.0 == context.node.node {
            true => !self.is_own_full(),
            false => !self.is_known_full(context, **node),
        };
        let voters = &first.group.members().voters;
        voters.iter().filter(has_space).count() * 2 <= voters.len() && !voters.is_empty()
    }

    /// Once a tick on the first core: as long as this node's disk is full, the others know it, and
    /// one of them that has space is to lead.
    pub(crate) fn drive_fullness(&mut self, context: &mut Context) {
        let now_ns = context.now.mono_ns;
        let is_general = self.is_majority_full(context);
        if is_general != self.membership.fullness.is_general {
            self.membership.fullness.is_general = is_general;
            context.tell_others(&Word::Full(is_general));
        }
        let fullness = &mut self.membership.fullness;
        if fullness.cores.is_empty() {
            return;
        }
        if now_ns >= fullness.next_word_ns {
            fullness.next_word_ns = now_ns + GOSSIP_NS;
            for (node, _) in self.other_nodes().collect::<Vec<_>>() {
                if self.links.is_linked(node) {
                    self.links.send(node, ShardId(0), &[FULL]);
                }
            }
        }
        let leads = self.replicas.serving == Serving::Everything
            && self.handover.is_idle()
            && !self.is_spread();
        if !leads || now_ns < self.membership.fullness.next_try_ns {
            return;
        }
        let roomy = self.candidates(context).find(|node| !self.is_known_full(context, *node));
        if let Some(node) = roomy.filter(|_| !is_planted(Fault::FullKeepsLead)) {
            self.membership.fullness.next_try_ns = now_ns + DRAIN_RETRY_NS;
            let (core, node) = (context.id, node.0);
            tracing::warn!(core, node, "this node's log cannot grow: one whose log can is to lead");
            self.hand_over_for_space(context);
        }
    }

    /// What there is too little of, here or on most nodes, to write what may grow.
    pub(crate) fn lack_of_log(&self, store: &Store) -> Option<Lack> {
        let others = self.membership.fullness.is_general.then_some(Lack::Space);
        store.log.as_ref()?.full_for().or(others)
    }
}
