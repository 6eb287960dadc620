//! Replaces a shard that has lost its majority by a checkpoint from `quoring-ctl` (ADR 79).
//!
//! Invariant: a shard never has two groups that can elect a leader. The old voters have left the
//! roster (the replicated member list), and only the node with the lowest ID starts the new group.

use base::directory::orders::Piece;
use base::refusal::RefusalKind;
use replication::group::NodeId;
use replication::ids::{Index, ShardId, Term};

use super::Step;
use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::mesh::events::EventKind;
use crate::mesh::routing::fan_out::{CheckpointUpload, CoreResponse};
use crate::replica::Replication;
use crate::replica::spread::balancing::list;

impl Replication {
    pub(crate) fn handle_restore(
        &mut self,
        context: &mut Context,
        checkpoints: &Checkpoints,
        shard: u16,
        upload: Option<&CheckpointUpload>,
    ) -> CoreResponse {
        let result = match self
            .spread
            .report_of(shard)
            .map(|it| self.check_quorum_lost(shard, &it.voters))
        {
            Some(Err(error)) => Err(error),
            _ if !context.owns_shard(shard.into()) => return CoreResponse::Done,
            _ => self.lost_shard_position(context, shard).and_then(|(term, index)| match upload {
                None => Ok(format!("{term} {index}")),
                Some(it) if it.term > term && it.index > index => {
                    self.accept_upload(context, checkpoints, shard, it)
                }
                Some(_) => Err(format!("shard {shard} has a later state than this checkpoint")),
            }),
        };
        result.map_or_else(|error| CoreResponse::Outcome(Err(error)), CoreResponse::Text)
    }

    /// The highest term and index known here. Fails unless the shard is lost in this node's view.
    fn lost_shard_position(&self, context: &Context, shard: u16) -> Result<(u64, u64), String> {
        let replica = self.replicas.get(shard).filter(|_| self.leadership.routes_by_slot());
        let group = &replica.ok_or("only a cluster with spread leaders can lose one shard")?.group;
        let members = group.members();
        if members.contains(NodeId(context.node.node)) {
            self.check_quorum_lost(shard, &members.voters)?;
        }
        if !self.shards_down().any(|down| down == shard) {
            return Err(RefusalKind::Busy.because(format!("shard {shard} is not down")));
        }
        let claimed_term = self.spread.leadership(shard).claim.map_or(0, |claim| claim.term);
        Ok((group.term().0.max(claimed_term), group.last().0))
    }

    fn check_quorum_lost(&self, shard: u16, voters: &[NodeId]) -> Result<(), String> {
        let remaining = voters.iter().filter(|node| self.roster().get(**node).is_some());
        match remaining.count() * 2 > voters.len() {
            true => Err(format!(
                "shard {shard} {}: most of nodes {} are members",
                RefusalKind::ShardNotLost.text(),
                list(voters)
            )),
            false => Ok(()),
        }
    }

    /// Returns `busy`, the offset of the next chunk, or `installed`.
    fn accept_upload(
        &mut self,
        context: &mut Context,
        checkpoints: &Checkpoints,
        shard: u16,
        upload: &CheckpointUpload,
    ) -> Result<String, String> {
        let (local_node, index) = (NodeId(context.node.node), Index(upload.index));
        if self.roster().nodes.iter().map(|member| member.node).min() != Some(local_node) {
            return Err("only the node with the lowest number restores a shard".into());
        }
        if checkpoints.has(shard, index) {
            let replica = self.replicas.get_mut(shard).filter(|it| !it.is_executing());
            if !replica.is_some_and(|it| it.group.restore(Term(upload.term), index)) {
                return Ok("busy".into());
            }
            tracing::warn!(shard, "shard restored from the archive; later writes are lost");
            let action = format!("restored shard {shard} from the archive; later writes are lost");
            self.events.record(context, EventKind::Archive, &action);
            return Ok("installed".into());
        }
        let chunk =
            Piece { size: upload.file_bytes, stamp: upload.index, bytes: upload.bytes.clone() };
        self.on_checkpoint_chunk(
            context,
            checkpoints,
            local_node,
            ShardId(shard),
            (index, upload.offset),
            chunk,
        );
        Ok(match &self.catch_up.receiving {
            Some(it) if it.step != Step::AwaitChunk => "busy".into(),
            Some(it) if (it.shard.0, it.index) == (shard, index) => it.offset.to_string(),
            _ => "0".into(),
        })
    }
}
