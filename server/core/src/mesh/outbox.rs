//! A core's outgoing cross-core messages: one parcel per destination per turn (event loop pass).
//!
//! Commands, replies, commit reports, publications and Raft messages are batched.
//!
//! Invariants: a message follows everything batched earlier for the same core, and is sent after
//! all commands forwarded earlier to any core. A core gets a second parcel in a turn only to
//! preserve this order, or if the first is full.

use std::sync::Arc;

use base::limits::{FORWARDED_BYTES_MAX, PARCEL_MESSAGES_MAX};
use base::machine::io::Output;
use engine::args::{Args, ArgsBatch};
use replication::group::NodeId;
use replication::ids::ShardId;
use replication::release::Report;

use super::message::{
    AnswerRef, Answers, ForwardedCommands, ForwardedHead, GroupMessages, Message,
};
use crate::connection::publication::Publication;

pub struct Outbox {
    own: u16,
    by_core: Vec<Batches>,
    /// Whether any batch is open, and whether any command batch is.
    has_batches: bool,
    has_commands: bool,
    /// In the order in which they leave.
    parcels: Vec<(u16, Message)>,
    /// Position of the last parcel with commands.
    last_with_commands: usize,
    /// Received batches, kept to reuse their buffers.
    spare_commands: Vec<Box<ForwardedCommands>>,
    spare_answers: Vec<Box<Answers>>,
}

/// The open batches for one core.
#[derive(Default)]
struct Batches {
    commands: Option<Box<ForwardedCommands>>,
    answers: Option<Box<Answers>>,
    reports: Vec<Report>,
    publications: Vec<Arc<Publication>>,
    of_groups: Option<Box<GroupMessages>>,
    /// Index of the parcel that is still open.
    parcel: Option<usize>,
}

impl Outbox {
    pub fn new(own: u16, cores: usize) -> Outbox {
        Outbox {
            own,
            by_core: (0..cores).map(|_| Batches::default()).collect(),
            has_batches: false,
            has_commands: false,
            parcels: Vec::new(),
            last_with_commands: 0,
            spare_commands: Vec::new(),
            spare_answers: Vec::new(),
        }
    }

    pub fn send(&mut self, to: u16, message: Message) {
        self.close_batches(to);
        self.pack_behind_commands(to, message);
    }

    pub fn add_command(&mut self, to: u16, mut head: ForwardedHead, args: Args<'_>, now_ns: u64) {
        (self.has_batches, self.has_commands) = (true, true);
        let open = &mut self.by_core[usize::from(to)].commands;
        let batch = open.get_or_insert_with(|| self.spare_commands.pop().unwrap_or_default());
        (batch.from, batch.sent_ns) = (self.own, now_ns);
        head.words = (batch.words.push(args), args.len() as u32);
        batch.heads.push(head);
        if batch.words.bytes() > FORWARDED_BYTES_MAX {
            self.close_parcel(to);
        }
    }

    /// A batch of one command that was not copied.
    pub fn add_batch(&mut self, to: u16, head: ForwardedHead, words: ArgsBatch, sent_ns: u64) {
        self.close_parcel(to);
        (self.has_batches, self.has_commands) = (true, true);
        let batch = ForwardedCommands { from: self.own, sent_ns, heads: vec![head], words };
        self.by_core[usize::from(to)].commands = Some(Box::new(batch));
        self.close_parcel(to);
    }

    pub fn add_answer(&mut self, to: u16, head: &ForwardedHead, answer: AnswerRef<'_>) {
        self.has_batches = true;
        let open = &mut self.by_core[usize::from(to)].answers;
        let batch = open.get_or_insert_with(|| self.spare_answers.pop().unwrap_or_default());
        batch.push(head.conn, head.ticket, answer);
        if batch.bytes() > FORWARDED_BYTES_MAX {
            self.close_parcel(to);
        }
    }

    pub fn add_report(&mut self, to: u16, report: Report) {
        self.has_batches = true;
        self.by_core[usize::from(to)].reports.push(report);
    }

    pub fn add_publication(&mut self, to: u16, publication: Arc<Publication>) {
        self.has_batches = true;
        self.by_core[usize::from(to)].publications.push(publication);
    }

    pub fn add_group_message(&mut self, to: u16, from: NodeId, shard: ShardId, message: &[u8]) {
        self.has_batches = true;
        let batch = self.by_core[usize::from(to)].of_groups.get_or_insert_default();
        batch.push(from, shard, message);
        if batch.bytes() > FORWARDED_BYTES_MAX {
            self.close_parcel(to);
        }
    }

    /// Hands all parcels to the runtime.
    #[inline]
    pub fn flush<L>(&mut self, outputs: &mut Vec<Output<Message, L>>) {
        if self.has_batches || !self.parcels.is_empty() {
            self.flush_parcels(outputs);
        }
    }

    /// Keeps a received batch for its buffers.
    pub fn keep_commands(&mut self, mut batch: Box<ForwardedCommands>) {
        let small = batch.words.bytes() <= FORWARDED_BYTES_MAX / 4;
        if small && self.spare_commands.len() < self.by_core.len() {
            batch.heads.clear();
            batch.words.clear();
            self.spare_commands.push(batch);
        }
    }

    pub fn keep_answers(&mut self, mut batch: Box<Answers>) {
        let small = batch.bytes() <= FORWARDED_BYTES_MAX / 4;
        if small && self.spare_answers.len() < self.by_core.len() {
            batch.clear();
            self.spare_answers.push(batch);
        }
    }

    #[inline(never)]
    fn flush_parcels<L>(&mut self, outputs: &mut Vec<Output<Message, L>>) {
        (0..self.by_core.len() as u16).for_each(|to| self.close_parcel(to));
        (self.has_batches, self.last_with_commands) = (false, 0);
        outputs.extend(self.parcels.drain(..).map(|(to, message)| Output::Mesh { to, message }));
    }

    fn close_parcel(&mut self, to: u16) {
        self.close_batches(to);
        self.by_core[usize::from(to)].parcel = None;
    }

    fn close_batches(&mut self, to: u16) {
        self.close_commands();
        let place = usize::from(to);
        if let Some(answers) = self.by_core[place].answers.take() {
            self.pack(to, Message::Answers(answers));
        }
        if !self.by_core[place].reports.is_empty() {
            let reports = std::mem::take(&mut self.by_core[place].reports);
            self.pack_behind_commands(to, Message::Reports(reports));
        }
        if !self.by_core[place].publications.is_empty() {
            let publications = std::mem::take(&mut self.by_core[place].publications);
            self.pack_behind_commands(to, Message::Published { from: self.own, publications });
        }
        if let Some(messages) = self.by_core[place].of_groups.take() {
            self.pack_behind_commands(to, Message::GroupMessages(messages));
        }
    }

    fn close_commands(&mut self) {
        if !std::mem::take(&mut self.has_commands) {
            return;
        }
        let before = self.last_with_commands;
        for to in 0..self.by_core.len() {
            if let Some(commands) = self.by_core[to].commands.take() {
                self.by_core[to].parcel.take_if(|at| *at < before);
                let at = self.pack(to as u16, Message::Run(commands));
                self.last_with_commands = self.last_with_commands.max(at);
            }
        }
    }

    fn pack_behind_commands(&mut self, to: u16, message: Message) {
        self.by_core[usize::from(to)].parcel.take_if(|at| *at < self.last_with_commands);
        self.pack(to, message);
    }

    /// Returns the position of the parcel. A single message travels as it is.
    fn pack(&mut self, to: u16, message: Message) -> usize {
        debug_assert_ne!(to, self.own);
        let open = &mut self.by_core[usize::from(to)].parcel;
        let Some(at) = *open else {
            self.parcels.push((to, message));
            return *open.insert(self.parcels.len() - 1);
        };
        match &mut self.parcels[at].1 {
            Message::Parcel(messages) => {
                messages.push(message);
                open.take_if(|_| messages.len() >= PARCEL_MESSAGES_MAX);
            }
            single => {
                let first = std::mem::replace(single, Message::Parcel(Vec::new()));
                *single = Message::Parcel(vec![first, message]);
            }
        }
        at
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
            period: Default::default(),
            words: (0, 0),
        };
        outbox.add_command(to, head, OwnedArgs::from_words([&b"get"[..], b"k"]).as_args(), 0);
    }

    /// The numbers in a message, each with whether it is a command's.
    fn numbers(message: &Message) -> Vec<(u64, bool)> {
        match message {
            Message::Parcel(messages) => messages.iter().flat_map(numbers).collect(),
            Message::Run(batch) => batch.heads.iter().map(|head| (head.ticket, true)).collect(),
            Message::Released { gathering } => vec![(*gathering, false)],
            _ => unreachable!(),
        }
    }

    #[test]
    fn nothing_overtakes_at_one_core_and_no_message_overtakes_a_command() {
        for seed in 0..500 {
            let (mut rng, cores) = (Rng::new(seed), 2 + seed % 3);
            let (mut outbox, mut outputs) = (Outbox::new(0, cores as usize), Vec::new());
            for number in 0..PARCEL_MESSAGES_MAX as u64 {
                let to = (1 + rng.next_u64() % (cores - 1)) as u16;
                match rng.next_u64() % 2 {
                    0 => forward(&mut outbox, to, number),
                    _ => outbox.send(to, Message::Released { gathering: number }),
                }
            }
            outbox.flush::<()>(&mut outputs);
            assert!(cores > 2 || outputs.len() == 1, "one parcel for the only other core");
            let mut left: Vec<(u16, u64, bool)> = Vec::new();
            for output in &outputs {
                let Output::Mesh { to, message } = output else { unreachable!() };
                for (number, is_command) in numbers(message) {
                    for (other, _, was_command) in left.iter().filter(|(_, n, _)| *n > number) {
                        assert!(other != to && (*was_command || !is_command), "seed {seed}");
                    }
                    left.push((*to, number, is_command));
                }
            }
            assert_eq!(left.len(), PARCEL_MESSAGES_MAX);
        }
    }
}
