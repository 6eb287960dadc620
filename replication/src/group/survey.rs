//! A replica that has just started asks the voters where their logs end (`docs/adr/0141`).
//!
//! Its disk may have lost acknowledged entries without a trace. Together with a replica that lags,
//! it could then elect a leader that lacks them. So it supports only a candidate whose log is at
//! least as new as the logs of a majority without itself. The survey ends with the first heartbeat
//! of a leader, or after a limited time, since those voters may be gone.

use faults::Fault;
use raft::eraftpb::{Message, MessageType};

use super::{Group, GroupConfig, NodeId, RELUCTANT_TIMEOUTS};

/// How long a voter's silence delays an election. Nodes that start together differ by seconds.
const SILENCE_NS_MAX: u64 = 3_000_000_000;
/// A replica does not vote in its first election timeout anyway.
const SILENCE_TIMEOUTS_MIN: usize = 2;
/// The further time for the replica with the newest log to win. It may be reluctant.
const CAMPAIGN_TIMEOUTS: usize = RELUCTANT_TIMEOUTS + 3;

/// All releases drop a message of this type, unless they know the survey.
pub(super) const SURVEY_MESSAGE: MessageType = MessageType::MsgReadIndex;

/// The term and index of a log's last entry. A newer log compares greater.
type LogEnd = (u64, u64);

pub(super) struct Survey {
    ticks_left: usize,
    answers: Vec<(NodeId, LogEnd)>,
}

impl Survey {
    fn answer_of(&self, node: NodeId) -> Option<LogEnd> {
        self.answers.iter().find(|(answering, _)| *answering == node).map(|(_, end)| *end)
    }
}

impl Group {
    /// Call this if the replica's state was read from a disk.
    pub fn begin_survey(&mut self) {
        let ticks_left = self.survey_ticks();
        self.survey = (!Fault::VotesWithoutSurvey.is_injected())
            .then(|| Box::new(Survey { ticks_left, answers: Vec::new() }));
    }

    /// Starts the survey's time anew if it lacks the answer of `node`, which is still starting.
    pub fn prolong_survey(&mut self, node: NodeId) {
        let ticks = self.survey_ticks();
        let is_voter = [&self.members.voters, &self.members.voters_outgoing]
            .iter()
            .any(|voters| voters.contains(&node));
        if let Some(survey) = self.survey.as_mut().filter(|it| it.answer_of(node).is_none())
            && is_voter
        {
            survey.ticks_left = ticks;
        }
    }

    fn survey_ticks(&self) -> usize {
        let GroupConfig { tick_ns, election_ticks, .. } = self.config;
        let silence_ticks =
            ((SILENCE_NS_MAX / tick_ns) as usize).max(SILENCE_TIMEOUTS_MIN * election_ticks);
        silence_ticks + CAMPAIGN_TIMEOUTS * election_ticks
    }

    /// The replica then trusts its disk, as Raft does.
    pub fn end_survey(&mut self) {
        self.survey = None;
    }

    /// Repeats the question to the voters that have not answered.
    #[cold]
    pub(super) fn tick_survey(&mut self) {
        let Some(mut survey) = self.survey.take().filter(|it| it.ticks_left > 0) else { return };
        survey.ticks_left -= 1;
        let voters = self.members.voters.iter().chain(&self.members.voters_outgoing);
        let voters = voters.filter(|_| self.leader().is_none());
        let silent =
            voters.filter(|it| it.0 != self.raft.raft.id && survey.answer_of(**it).is_none());
        let questions = Vec::from_iter(silent.map(|node| self.survey_message(node.0, false)));
        self.outbox.extend(questions);
        self.survey = Some(survey);
    }

    /// A question carries the end of its sender's log too.
    #[cold]
    pub(super) fn on_survey_message(&mut self, message: &Message) {
        let (sender, is_answer) = (NodeId(message.from), message.reject);
        if self.loss.is_some() || !self.members.contains(sender) || sender.0 == self.raft.raft.id {
            return;
        }
        if let Some(survey) = self.survey.as_mut().filter(|it| it.answer_of(sender).is_none()) {
            survey.answers.push((sender, (message.log_term, message.index)));
        }
        if !is_answer {
            self.outbox.push(self.survey_message(sender.0, true));
        }
    }

    /// Whether this message would elect a candidate that may lack what this replica has lost.
    pub(super) fn survey_forbids(&self, message: &Message) -> bool {
        let Some(survey) = &self.survey else { return false };
        let candidate = match message.get_msg_type() {
            _ if message.context == raft::CAMPAIGN_TRANSFER => return false,
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote => {
                (message.log_term, message.index)
            }
            MessageType::MsgRequestPreVoteResponse if !message.reject => self.log_end(),
            _ => return false,
        };
        let awaits_silent = survey.ticks_left > CAMPAIGN_TIMEOUTS * self.config.election_ticks;
        let may_be_newer = |voter: &&NodeId| {
            voter.0 != self.raft.raft.id
                && survey.answer_of(**voter).map_or(awaits_silent, |end| end > candidate)
        };
        // Apart from this replica, at least half of the voters, rounded down, have a lost entry.
        let is_sure_of = |voters: &[NodeId]| {
            voters.iter().filter(may_be_newer).count() < (voters.len() / 2).max(1)
        };
        !is_sure_of(&self.members.voters) || !is_sure_of(&self.members.voters_outgoing)
    }

    fn log_end(&self) -> LogEnd {
        let log = &self.raft.raft.raft_log;
        (log.last_term(), log.last_index())
    }

    fn survey_message(&self, to: u64, is_answer: bool) -> Message {
        let ((log_term, index), from) = (self.log_end(), self.raft.raft.id);
        let msg_type = SURVEY_MESSAGE;
        Message { msg_type, to, from, log_term, index, reject: is_answer, ..Message::default() }
    }
}
