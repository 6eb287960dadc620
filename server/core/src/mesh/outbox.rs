//! A core's outgoing cross-core messages: one parcel (bundle) per receiver per event loop turn.
//!
//! Commands, replies, commit reports, publications and Raft messages are batched.
//!
//! Invariant: a message follows everything batched earlier for the same core. The parcels of a turn
//! arrive at one moment, so the order between receivers does not matter.

use std::sync::Arc;

use base::limits::{FORWARDED_BYTES_MAX, PARCEL_MESSAGES_MAX};
use base::machine::io::Output;
use engine::args::{Args, ArgsBatch};
use replication::group::NodeId;
use replication::ids::ShardId;
use replication::release::CommitReport;

use super::message::GroupMessages;
use super::message::Message;
use crate::connection::publication::Publication;
use crate::mesh::routing::delegation::Delegation;
use crate::mesh::routing::forward::AnswerRef;
use crate::mesh::routing::forward::Answers;
use crate::mesh::routing::forward::ForwardedCommands;
use crate::mesh::routing::forward::ForwardedHead;

pub struct Outbox {
    local_core: u16,
    by_core: Vec<Batches>,
    /// The cores that get anything in this turn.
    receivers: Vec<u16>,
    /// In the order in which they leave.
    parcels: Vec<(u16, Message)>,
    /// Received batches, kept to reuse their buffers.
    spare_commands: Vec<Box<ForwardedCommands>>,
    spare_answers: Vec<Box<Answers>>,
}

/// The open batches for one core.
#[derive(Default)]
struct Batches {
    commands: Option<Box<ForwardedCommands>>,
    delegations: Vec<Box<Delegation>>,
    answers: Option<Box<Answers>>,
    reports: Vec<CommitReport>,
    publications: Vec<Arc<Publication>>,
    raft_messages: Option<Box<GroupMessages>>,
    /// Index of the parcel that is still open.
    open_parcel: Option<usize>,
    is_receiver: bool,
}

impl Outbox {
    pub fn new(local_core: u16, cores: usize) -> Outbox {
        Outbox {
            local_core,
            by_core: (0..cores).map(|_| Batches::default()).collect(),
            receivers: Vec::new(),
            parcels: Vec::new(),
            spare_commands: Vec::new(),
            spare_answers: Vec::new(),
        }
    }

    pub fn send(&mut self, to: u16, message: Message) {
        self.mark_receiver(to);
        self.close_batches(to);
        self.add_to_parcel(to, message);
    }

    pub(crate) fn send_answers(&mut self, to: u16, answers: Box<Answers>) {
        let spare = self.spare_commands.pop();
        self.send(to, Message::Answers(answers, spare));
    }

    pub(crate) fn add_command(
        &mut self,
        to: u16,
        mut head: ForwardedHead,
        args: Args<'_>,
        now_ns: u64,
    ) {
        self.mark_receiver(to);
        let open_batch = &mut self.by_core[usize::from(to)].commands;
        let batch = open_batch.get_or_insert_with(|| self.spare_commands.pop().unwrap_or_default());
        batch.from = self.local_core;
        batch.sent_ns = now_ns;
        head.words = (batch.words.push(args), args.len() as u32);
        batch.heads.push(head);
        if batch.words.bytes() > FORWARDED_BYTES_MAX {
            self.close_parcel(to);
        }
    }

    /// Forwards one command in a parcel of its own, taking `args` without a copy.
    pub(crate) fn add_batch(
        &mut self,
        to: u16,
        head: ForwardedHead,
        args: ArgsBatch,
        sent_ns: u64,
    ) {
        self.close_parcel(to);
        self.mark_receiver(to);
        let batch =
            ForwardedCommands { from: self.local_core, sent_ns, heads: vec![head], words: args };
        self.by_core[usize::from(to)].commands = Some(Box::new(batch));
        self.close_parcel(to);
    }

    pub(crate) fn add_answer(&mut self, to: u16, head: &ForwardedHead, answer: AnswerRef<'_>) {
        self.mark_receiver(to);
        let open_batch = &mut self.by_core[usize::from(to)].answers;
        let batch = open_batch.get_or_insert_with(|| self.spare_answers.pop().unwrap_or_default());
        batch.push(head.conn, head.ticket, answer);
        if batch.bytes() > FORWARDED_BYTES_MAX {
            self.close_parcel(to);
        }
    }

    pub(crate) fn add_delegation(&mut self, to: u16, delegation: Box<Delegation>) {
        self.mark_receiver(to);
        self.by_core[usize::from(to)].delegations.push(delegation);
    }

    pub(crate) fn add_report(&mut self, to: u16, report: CommitReport) {
        self.mark_receiver(to);
        self.by_core[usize::from(to)].reports.push(report);
    }

    pub(crate) fn add_publication(&mut self, to: u16, publication: Arc<Publication>) {
        self.mark_receiver(to);
        self.by_core[usize::from(to)].publications.push(publication);
    }

    pub(crate) fn add_group_message(
        &mut self,
        to: u16,
        from: NodeId,
        shard: ShardId,
        message: &[u8],
    ) {
        self.mark_receiver(to);
        let batch = self.by_core[usize::from(to)].raft_messages.get_or_insert_default();
        batch.push(from, shard, message);
        if batch.bytes() > FORWARDED_BYTES_MAX {
            self.close_parcel(to);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.receivers.is_empty()
    }

    /// Hands all parcels to the runtime.
    #[inline]
    pub fn flush<L>(&mut self, outputs: &mut Vec<Output<Message, L>>) {
        if !self.receivers.is_empty() || !self.parcels.is_empty() {
            self.flush_parcels(outputs);
        }
    }

    #[inline(never)]
    fn flush_parcels<L>(&mut self, outputs: &mut Vec<Output<Message, L>>) {
        while let Some(to) = self.receivers.pop() {
            self.close_parcel(to);
            self.by_core[usize::from(to)].is_receiver = false;
        }

        outputs.extend(self.parcels.drain(..).map(|(to, message)| Output::Mesh { to, message }));
    }

    /// Keeps a received batch for its buffers.
    pub(crate) fn keep_commands(&mut self, mut batch: Box<ForwardedCommands>) {
        if self.should_recycle(batch.words.bytes(), self.spare_commands.len()) {
            batch.heads.clear();
            batch.words.clear();
            self.spare_commands.push(batch);
        }
    }

    pub(crate) fn keep_answers(&mut self, mut batch: Box<Answers>) {
        if self.should_recycle(batch.bytes(), self.spare_answers.len()) {
            batch.clear();
            self.spare_answers.push(batch);
        }
    }

    fn close_parcel(&mut self, to: u16) {
        self.close_batches(to);
        self.by_core[usize::from(to)].open_parcel = None;
    }

    /// Whether to keep a batch's buffers for reuse. More small ones are kept, since a core receives
    /// many while it is busy, and sends as many afterwards.
    fn should_recycle(&self, bytes: usize, spare_count: usize) -> bool {
        let per_core = if bytes <= FORWARDED_BYTES_MAX / 256 { 8 } else { 1 };
        bytes <= FORWARDED_BYTES_MAX / 4 && spare_count < per_core * self.by_core.len()
    }

    #[inline]
    fn mark_receiver(&mut self, to: u16) {
        if !std::mem::replace(&mut self.by_core[usize::from(to)].is_receiver, true) {
            self.receivers.push(to);
        }
    }

    fn close_batches(&mut self, to: u16) {
        let core = usize::from(to);
        if let Some(commands) = self.by_core[core].commands.take() {
            self.add_to_parcel(to, Message::Run(commands));
        }
        if !self.by_core[core].delegations.is_empty() {
            let delegations = std::mem::take(&mut self.by_core[core].delegations);
            self.add_to_parcel(to, Message::Delegations(delegations));
        }
        if let Some(answers) = self.by_core[core].answers.take() {
            let spare = self.spare_commands.pop();
            self.add_to_parcel(to, Message::Answers(answers, spare));
        }
        if !self.by_core[core].reports.is_empty() {
            let reports = std::mem::take(&mut self.by_core[core].reports);
            self.add_to_parcel(to, Message::Reports(reports));
        }
        if !self.by_core[core].publications.is_empty() {
            let publications = std::mem::take(&mut self.by_core[core].publications);
            self.add_to_parcel(to, Message::Published { from: self.local_core, publications });
        }
        if let Some(messages) = self.by_core[core].raft_messages.take() {
            self.add_to_parcel(to, Message::GroupMessages(messages));
        }
    }

    /// Appends to the receiver's open parcel. A single message is sent unwrapped.
    fn add_to_parcel(&mut self, to: u16, message: Message) {
        let open_parcel = &mut self.by_core[usize::from(to)].open_parcel;
        let Some(index) = *open_parcel else {
            *open_parcel = Some(self.parcels.len());
            return self.parcels.push((to, message));
        };
        match &mut self.parcels[index].1 {
            Message::Parcel(messages) => {
                messages.push(message);
                open_parcel.take_if(|_| messages.len() >= PARCEL_MESSAGES_MAX);
            }
            single => {
                let mut messages = Vec::with_capacity(4);
                messages.extend([std::mem::replace(single, Message::Started), message]);
                *single = Message::Parcel(messages);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use base::machine::io::ConnId;
    use engine::args::OwnedArgs;
    use engine::reply::Protocol;
    use engine::rng::Rng;

    use super::*;

    fn forward(outbox: &mut Outbox, to: u16, ticket: u64) {
        let head = ForwardedHead {
            account: Default::default(),
            spec: engine::command::table::find(b"get").unwrap(),
            conn: ConnId { index: 0, generation: 0 },
            ticket,
            shard: to,
            key_place: None,
            db: 0,
            protocol: Protocol::Resp2,
            no_touch: false,
            is_tracked: false,
            reads_replica: false,
            epoch: Default::default(),
            words: (0, 0),
        };
        outbox.add_command(to, head, OwnedArgs::from_words([&b"get"[..], b"k"]).as_args(), 0);
    }

    /// The numbers in a message.
    fn numbers(message: &Message) -> Vec<u64> {
        match message {
            Message::Parcel(messages) => messages.iter().flat_map(numbers).collect(),
            Message::Run(batch) => batch.heads.iter().map(|head| head.ticket).collect(),
            Message::Released { trip } => vec![*trip],
            _ => unreachable!(),
        }
    }

    #[test]
    fn each_core_gets_one_parcel_in_order() {
        for seed in 0..500 {
            let (mut rng, cores) = (Rng::new(seed), 2 + seed % 3);
            let (mut outbox, mut outputs) = (Outbox::new(0, cores as usize), Vec::new());
            for number in 0..PARCEL_MESSAGES_MAX as u64 {
                let to = (1 + rng.next_u64() % (cores - 1)) as u16;
                match rng.next_u64() % 2 {
                    0 => forward(&mut outbox, to, number),
                    _ => outbox.send(to, Message::Released { trip: number }),
                }
            }
            outbox.flush::<()>(&mut outputs);
            assert!(outputs.len() < cores as usize);
            let mut count = 0;
            for output in &outputs {
                let Output::Mesh { message, .. } = output else { unreachable!() };
                assert!(numbers(message).is_sorted(), "seed {seed}");
                count += numbers(message).len();
            }
            assert_eq!(count, PARCEL_MESSAGES_MAX);
        }
    }
}
