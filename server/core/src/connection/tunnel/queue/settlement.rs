//! Answers the commands of a lost connection to the leader from the log (ADR 112).

use engine::args::OwnedArgs;
use faults::Fault;

use super::{Kind, ProxiedCommand, Queue};
use crate::connection::tunnel::ledger::{Finding, Ledger};

/// For a command without a logged reply, before a write that has survived. Running it again would
/// put it after that write. With the code CLUSTERDOWN, libraries would send the write again too.
const OVERTAKEN: &str =
    "ERR The primary was lost before it replied. The command has changed nothing";

/// Why the log cannot tell what became of a connection's commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DoubtCause {
    /// The cluster's version has no outcomes.
    OldVersion,
    /// A command acts outside the log, as CONFIG SET does.
    Unlogged,
    Oversized,
    /// This node has received a checkpoint instead of the entries.
    Skipped,
    /// No later leader has served in time.
    Overdue,
    /// At a deposed leader: a reply up to a surviving write has waited for an entry that is lost.
    Withheld,
}

#[derive(Default)]
pub(crate) struct Settlement {
    pub recovered_count: u64,
    pub overtaken_count: u64,
    pub resent_count: u64,
    pub session_changes: Vec<OwnedArgs>,
    /// The client must be disconnected after the replies so far.
    pub failure: Option<DoubtCause>,
}

impl ProxiedCommand {
    /// The commands that the leader receives for it.
    pub(super) fn command_count(&self) -> u64 {
        if self.bytes == 0 { 0 } else { 1 + self.hidden as u64 }
    }
}

impl Queue {
    /// The commands that have been answered since the queue was created.
    #[inline]
    pub(crate) fn answered_count(&self) -> u64 {
        self.answered_count
    }

    /// The commands in flight, and all before them.
    pub(crate) fn sent_count(&self) -> u64 {
        self.answered_count + self.in_flight().map(ProxiedCommand::command_count).sum::<u64>()
    }

    /// Like [`Queue::sent_count`], with the rest of a send that has begun. That rest follows under
    /// the present numbering, even if the term changes meanwhile.
    pub(crate) fn begun_count(&self) -> u64 {
        let rest_bytes = match Fault::RestOfSendAssumedSettled.is_injected() {
            true => 0,
            false => self.unsent_part_bytes,
        };
        let begun = self.starting_before(self.sent + rest_bytes);
        self.answered_count + begun.map(ProxiedCommand::command_count).sum::<u64>()
    }

    /// Whether a command might be overtaken by a write, and so need its logged reply.
    /// `expects_more`: a lone write may be followed by another before its reply.
    #[inline]
    pub(crate) fn needs_logged_replies(&self, expects_more: bool) -> bool {
        self.logged_count > 0 && (self.commands.len() > 1 || expects_more)
    }

    /// Whether there are bytes to send, and they begin with a command.
    #[inline]
    pub(crate) fn begins_command(&self) -> bool {
        !self.is_sent() && self.unsent_part_bytes == 0
    }

    /// The items of which the leader may have received a part.
    pub(super) fn in_flight(&self) -> impl Iterator<Item = &ProxiedCommand> {
        self.starting_before(self.sent)
    }

    fn starting_before(&self, offset: usize) -> impl Iterator<Item = &ProxiedCommand> {
        let mut end = self.answered;
        self.commands.iter().take_while(move |item| {
            let start = end;
            end += item.bytes;
            start < offset
        })
    }

    /// Fails unless the log will show which of the commands in flight have run.
    pub(crate) fn check_knowable(&self, ledger: &Ledger) -> Result<(), DoubtCause> {
        let is_covered = |item: &ProxiedCommand| item.harmless || item.is_logged || item.publishes;
        if self.in_flight().any(|item| item.bytes > 0 && !is_covered(item)) {
            Err(DoubtCause::Unlogged)
        } else if self.has_partial_reply || !ledger.has_numbered(ledger.id_after(self.sent_count()))
        {
            Err(DoubtCause::Oversized)
        } else if ledger.id_after(self.answered_count) < ledger.skipped_before
            && !Fault::SkippedOutcomesIgnored.is_injected()
        {
            Err(DoubtCause::Skipped)
        } else {
            Ok(())
        }
    }

    /// Answers the commands up to the last write that has survived. The others have changed
    /// nothing, and stay. The ledger must have all outcomes that will ever be applied.
    pub(crate) fn settle(&mut self, ledger: &mut Ledger, out: &mut Vec<u8>) -> Settlement {
        let mut settlement =
            Settlement { failure: self.check_knowable(ledger).err(), ..Settlement::default() };
        if settlement.failure.is_some() {
            return settlement;
        }
        ledger.sort();
        let mut next_id = ledger.id_after(self.answered_count);
        next_id -= u64::from(Fault::OutcomeMisnumbered.is_injected());
        let find = |item: &ProxiedCommand| {
            let first_id = next_id;
            next_id += item.command_count();
            let found = ledger.find(first_id, next_id - 1);
            if item.is_logged && !found.has_changed && Fault::WriteTakenAsRun.is_injected() {
                return Finding { has_changed: true, reply: Some(b"+OK\r\n".into()) };
            }
            // A read may have deleted an expired key.
            let publishes = item.publishes && !Fault::LoggedMessageRepeated.is_injected();
            Finding { has_changed: found.has_changed && (item.is_logged || publishes), ..found }
        };
        let mut findings = Vec::from_iter(self.in_flight().filter(|it| it.bytes > 0).map(find));
        findings.truncate(findings.iter().rposition(|it| it.has_changed).map_or(0, |at| at + 1));
        let mut replies = self.replies_of(findings, &mut settlement).into_iter().peekable();
        while let Some(Some(reply)) = replies.next_if(Option::is_some) {
            self.commands.front_mut().expect("a finding has its command").replies_to_skip = 0;
            self.on_piece(&reply, out);
            let is_array = reply.starts_with(b"*") && !reply.starts_with(b"*-");
            settlement.session_changes.append(&mut self.on_reply_end(is_array, out));
        }
        self.substitute(|_| replies.next().flatten());
        settlement.resent_count = self.in_flight().filter(|item| item.is_logged).count() as u64;
        settlement
    }

    /// The replies of the first commands in flight, up to one that cannot be answered. A command
    /// that has `None` is sent again, and the later replies wait for it. That is a PUBLISH whose
    /// message is lost, or a command that only messages have overtaken.
    fn replies_of(
        &self,
        findings: Vec<Finding>,
        settlement: &mut Settlement,
    ) -> Vec<Option<Vec<u8>>> {
        let (mut replies, mut is_deferred) = (Vec::new(), false);
        let items = || self.in_flight().filter(|it| it.bytes > 0);
        let is_write = items().zip(&findings).map(|(item, it)| item.is_logged && it.has_changed);
        let overtaken_count = Vec::from_iter(is_write).iter().rposition(|it| *it).unwrap_or(0);
        for (position, (item, finding)) in items().zip(findings).enumerate() {
            if position >= overtaken_count && !finding.has_changed {
                is_deferred = true;
                replies.push(None);
                continue;
            }
            // These change the session only if the leader's reply passes through the queue.
            let changes_session = item.kind == Kind::Watch || !item.after.is_empty();
            settlement.failure = match finding.reply {
                _ if is_deferred && changes_session => Some(DoubtCause::Unlogged),
                None if finding.has_changed => Some(DoubtCause::Oversized),
                _ => None,
            };
            if settlement.failure.is_some() {
                break;
            }
            settlement.recovered_count += u64::from(finding.has_changed);
            let reply = finding.reply.or_else(|| match item.kind {
                _ if item.publishes && !item.reads => None,
                Kind::Watch | Kind::Unwatch => Some(b"+OK\r\n".into()),
                _ if item.sets_caching => Some(b"+OK\r\n".into()),
                _ => {
                    settlement.overtaken_count += u64::from(item.local_reply.is_none());
                    Some(item.error(OVERTAKEN))
                }
            });
            is_deferred |= reply.is_none();
            replies.push(reply);
        }
        replies
    }
}
