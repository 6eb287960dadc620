//! After a planned hand-over, the new leader holds all commands until the old leader's subscribers
//! have subscribed again (ADR 103). The coordinator (core 0) directs the other cores.
//!
//! Invariant: a subscriber is accepted only if nothing has been published since it left its leader.
//! So that leader must have had the preceding term, and no core resumes while another accepts.

use base::limits::{RESUBSCRIBE_PERIODS_MAX, RESUBSCRIBE_QUIET_NS_MIN};
use faults::Fault;
use replication::group::NodeId;
use replication::ids::{ShardId, Term};

use super::SubscriberWait;
use super::barrier::Reason;
use crate::context::{COORDINATOR, Context};
use crate::mesh::kinds::SUBSCRIBERS;
use crate::mesh::lead::{LeaderEpoch, SubscriberStep};
use crate::mesh::message::Message;
use crate::replica::Replication;

impl Replication {
    /// At the old leader's coordinator, just before the transfer.
    pub(super) fn announce_subscribers(&mut self, context: &mut Context, to: NodeId, count: u64) {
        let Some(group) = self.replicas.get(0).map(|replica| &replica.group) else { return };
        if count == 0 {
            return;
        }
        let term = group.term();
        let notice = [&term.0.to_le_bytes()[..], &count.to_le_bytes(), &[SUBSCRIBERS]].concat();
        self.links.send(to, ShardId(0), &notice);
        self.run_on_all_cores(context, self.leadership.epoch, SubscriberStep::Depart(term));
    }

    /// The term of this node's last epoch, if its subscribers are to move to the next leader.
    pub(crate) fn handed_over_term(&self) -> Option<Term> {
        let (epoch, term) = self.handover.subscribers.departure?;
        self.leadership.is_in_epoch(epoch.next()).then_some(term)
    }

    /// Call if the epoch has ended with work in flight, so that messages may be lost.
    pub(crate) fn cancel_subscriber_moves(&mut self) {
        self.handover.subscribers.departure = None;
    }

    pub(crate) fn on_subscriber_notice(&mut self, body: &[u8]) {
        if let ([term, count], []) = body.as_chunks() {
            let [term, count] = [*term, *count].map(u64::from_le_bytes);
            self.handover.subscribers.notice = Some((Term(term), count));
        }
    }

    /// Whether the leader of the preceding term has announced subscribers.
    pub(super) fn has_subscriber_notice(&self) -> bool {
        let notice = self.handover.subscribers.notice.zip(self.replicas.get(0));
        notice.is_some_and(|((term, _), replica)| replica.group.term().0 == term.0 + 1)
    }

    /// At the new leader's coordinator, before any core enters the epoch.
    pub(super) fn expect_subscribers(&mut self, context: &mut Context, epoch: LeaderEpoch) {
        let is_current = self.has_subscriber_notice();
        let notice = self.handover.subscribers.notice.take();
        let Some((term, missing_count)) = notice.filter(|_| is_current) else { return };
        let (now_ns, quiet_ns) = (context.now.mono_ns, quiet_ns(context));
        self.handover.subscribers.wait = Some(SubscriberWait {
            epoch,
            missing_count,
            quiet_until_ns: now_ns + quiet_ns,
            deadline_ns: now_ns + RESUBSCRIBE_PERIODS_MAX * quiet_ns,
            open_cores: None,
        });
        self.run_on_all_cores(context, epoch, SubscriberStep::Accept(term));
    }

    pub(crate) fn awaits_subscribers_of(&self, term: Term) -> bool {
        self.handover.subscribers.accepted == Some((self.leadership.epoch, term))
    }

    /// Whether this node leads, and all subscribers have subscribed here, not at an earlier leader.
    pub(crate) fn has_only_own_subscribers(&self) -> bool {
        let epoch = self.leadership.epoch;
        epoch.is_primary() && epoch != self.handover.subscribers.held_epoch
    }

    /// Reports that a client has all its subscriptions again.
    pub(crate) fn report_subscriber(&self, context: &mut Context) {
        send(context, COORDINATOR, self.leadership.epoch, SubscriberStep::Arrived);
    }

    /// Runs in each turn of the coordinator.
    #[inline]
    pub(super) fn drive_subscriber_wait(&mut self, context: &mut Context) {
        let Some(wait) = &mut self.handover.subscribers.wait else { return };
        let is_over = wait.missing_count == 0
            || !self.leadership.is_in_epoch(wait.epoch)
            || context.now.mono_ns >= wait.quiet_until_ns.min(wait.deadline_ns);
        if !is_over || wait.open_cores.is_some() {
            return;
        }
        if wait.missing_count > 0 {
            let missing = wait.missing_count;
            tracing::info!(missing, "stopped waiting for the previous leader's subscribers");
        }
        wait.open_cores = Some(context.config.cores);
        send_to_all(context, wait.epoch, SubscriberStep::Close);
    }

    /// Returns whether this core's commands may resume.
    pub(crate) fn on_subscriber_step(
        &mut self,
        context: &mut Context,
        epoch: LeaderEpoch,
        step: SubscriberStep,
    ) -> bool {
        let subscribers = &mut self.handover.subscribers;
        let wait = subscribers.wait.as_mut().filter(|wait| wait.epoch == epoch);
        match (step, wait) {
            (SubscriberStep::Depart(term), _) => subscribers.departure = Some((epoch, term)),
            (SubscriberStep::Accept(term), _) => {
                subscribers.accepted = Some((epoch, term));
                subscribers.held_epoch = epoch;
                if !Fault::SubscribersUnawaited.is_injected() {
                    self.handover.barrier.hold(Reason::Subscribers);
                    self.handover.barrier.apply_to(&mut context.pause);
                }
            }
            (SubscriberStep::Arrived, Some(wait)) => {
                wait.missing_count = wait.missing_count.saturating_sub(1);
                wait.quiet_until_ns = context.now.mono_ns + quiet_ns(context);
            }
            (SubscriberStep::Close, _) => {
                subscribers.accepted.take_if(|(accepted, _)| *accepted == epoch);
                send(context, COORDINATOR, epoch, SubscriberStep::Closed);
            }
            (SubscriberStep::Closed, Some(SubscriberWait { open_cores: Some(count), .. })) => {
                *count -= 1;
                if *count == 0 {
                    subscribers.wait = None;
                    send_to_all(context, epoch, SubscriberStep::Resume);
                }
            }
            // A later epoch may have begun to wait since.
            (SubscriberStep::Resume, _) => return subscribers.held_epoch == epoch,
            (SubscriberStep::Arrived | SubscriberStep::Closed, _) => {}
        }
        false
    }

    fn run_on_all_cores(
        &mut self,
        context: &mut Context,
        epoch: LeaderEpoch,
        step: SubscriberStep,
    ) {
        context.other_cores().for_each(|core| send(context, core, epoch, step));
        self.on_subscriber_step(context, epoch, step);
    }
}

fn quiet_ns(context: &Context) -> u64 {
    context.config.election_timeout_ns().max(RESUBSCRIBE_QUIET_NS_MIN)
}

fn send_to_all(context: &mut Context, epoch: LeaderEpoch, step: SubscriberStep) {
    (0..context.config.cores as u16).for_each(|core| send(context, core, epoch, step));
}

fn send(context: &mut Context, to: u16, epoch: LeaderEpoch, step: SubscriberStep) {
    context.outbox.send(to, Message::Subscribers(epoch, Box::new(step)));
}
