//! Keeps a change of leader from leaving a gap in the archive. A node that began from a checkpoint
//! lacks the entries before it, so the leader uploads those first. Runs on the coordinator.

use faults::Fault;
use replication::group::NodeId;

use super::plan::FIRST_SHARD;
use super::{ArchiveWait, Membership};
use crate::checkpoint::archiving::Archiving;
use crate::context::{COORDINATOR, Context};
use crate::mesh::archive::ArchiveMessage;
use crate::mesh::message::Message;
use crate::replica::Replication;

/// How long a learner waits for the archive before it votes anyway. An upload takes seconds, and
/// the cluster may be short of a replica.
const ARCHIVE_WAIT_NS_MAX: u64 = 60_000_000_000;

impl Replication {
    /// With a single leader: whether a learner that has caught up may become a voter.
    pub(super) fn is_archived_for(
        &mut self,
        context: &Context,
        archiving: &Archiving,
        learner: NodeId,
    ) -> bool {
        let can_wait = context.config.archive.is_on()
            && archiving.is_working()
            && !Fault::VotesUnarchived.is_injected();
        let Some(first_shard) = self.replicas.get(FIRST_SHARD.0).filter(|_| can_wait) else {
            return true;
        };
        if !self.membership.archive_wait.learners.contains(&learner) {
            let learners = first_shard.group.members().learners.iter().copied();
            self.membership.archive_wait = ArchiveWait {
                learners: learners.filter(|node| self.is_nearly_caught_up(*node)).collect(),
                index: first_shard.group.last().0,
                deadline_ns: context.now.mono_ns + ARCHIVE_WAIT_NS_MAX,
                is_cut_wanted: true,
                ..self.membership.archive_wait
            };
        }
        let wait = &self.membership.archive_wait;
        archiving.archived(FIRST_SHARD).0 >= wait.index || context.now.mono_ns >= wait.deadline_ns
    }
}

impl Membership {
    /// On any core: asks for an upload of the next cut.
    pub(crate) fn request_upload(&mut self, context: &mut Context) {
        if context.is_coordinator() {
            self.archive_wait.is_upload_wanted = true;
        } else if context.config.archive.is_on() {
            let message = Message::Archive(Box::new(ArchiveMessage::UploadWanted));
            context.outbox.send(COORDINATOR, message);
        }
    }

    pub(crate) fn pass_upload_requests(&mut self, archiving: &mut Archiving) {
        if std::mem::take(&mut self.archive_wait.is_cut_wanted) {
            archiving.hurry();
        }
        if std::mem::take(&mut self.archive_wait.is_upload_wanted) {
            archiving.upload_soon();
        }
    }
}
