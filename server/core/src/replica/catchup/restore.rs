//! Replaces a shard that has lost its majority by a checkpoint from `quoring-ctl` (ADR 79).
//!
//! Invariant: a shard never has two groups that can elect a leader. The old voters have left the
//! roster, and only the node with the lowest number starts the new group.

use base::directory::orders::Piece;
use replication::group::NodeId;
use replication::ids::{Index, ShardId, Term};

use super::Step;
use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::mesh::question::{Answer, Upload};
use crate::replica::Replication;
use crate::replica::spread::balancing::list;

impl Replication {
    pub(crate) fn answer_restore(
        &mut self,
        context: &mut Context,
        checkpoints: &Checkpoints,
        shard: u16,
        upload: Option<&Upload>,
    ) -> Answer {
        let result =
            match self.spread.report_of(shard).map(|it| self.check_minority(shard, &it.voters)) {
                Some(Err(why)) => Err(why),
                _ if !context.is_home(shard.into()) => return Answer::Done,
                _ => self.position_of_lost(context, shard).and_then(|(term, index)| match upload {
                    None => Ok(format!("{term} {index}")),
                    Some(it) if it.term > term && it.index > index => {
                        self.take_upload(context, checkpoints, shard, it)
                    }
                    Some(_) => Err(format!("shard {shard} has a later state than this checkpoint")),
                }),
            };
        result.map_or_else(|why| Answer::Members(Err(why)), Answer::Text)
    }

    /// The highest term and index known here. Fails unless the shard is lost in this node's view.
    fn position_of_lost(&self, context: &Context, shard: u16) -> Result<(u64, u64), String> {
        let replica = self.replicas.get(shard).filter(|_| self.leadership.routes_by_slot());
        let group = &replica.ok_or("only a cluster with spread leaders can lose one shard")?.group;
        let members = group.members();
        if members.contains(NodeId(context.node.node)) {
            self.check_minority(shard, &members.voters)?;
        }
        if !self.shards_down().any(|down| down == shard) {
            return Err(format!("shard {shard} is not down; ask again in a moment"));
        }
        let claimed = self.spread.lead(shard).claim.map_or(0, |claim| claim.term);
        Ok((group.term().0.max(claimed), group.last().0))
    }

    fn check_minority(&self, shard: u16, voters: &[NodeId]) -> Result<(), String> {
        let members = voters.iter().filter(|node| self.roster().get(**node).is_some());
        match members.count() * 2 > voters.len() {
            true => Err(format!(
                "shard {shard} is not lost: most of nodes {} are members",
                list(voters)
            )),
            false => Ok(()),
        }
    }

    /// Returns `busy`, the offset of the next piece, or `installed`.
    fn take_upload(
        &mut self,
        context: &mut Context,
        checkpoints: &Checkpoints,
        shard: u16,
        upload: &Upload,
    ) -> Result<String, String> {
        let (own, index) = (NodeId(context.node.node), Index(upload.index));
        if self.roster().nodes.iter().map(|known| known.node).min() != Some(own) {
            return Err("only the node with the lowest number restores a shard".into());
        }
        if checkpoints.has(shard, index) {
            let replica = self.replicas.get_mut(shard).filter(|it| !it.executes());
            if !replica.is_some_and(|it| it.group.restore(Term(upload.term), index)) {
                return Ok("busy".into());
            }
            tracing::warn!(shard, "shard restored from the archive; later writes are lost");
            return Ok("installed".into());
        }
        let piece =
            Piece { size: upload.file_bytes, stamp: upload.index, bytes: upload.bytes.clone() };
        self.on_piece(context, checkpoints, own, ShardId(shard), (index, upload.offset), piece);
        Ok(match &self.catch_up.receiving {
            Some(it) if it.step != Step::Between => "busy".into(),
            Some(it) if (it.shard.0, it.index) == (shard, index) => it.offset.to_string(),
            _ => "0".into(),
        })
    }
}
