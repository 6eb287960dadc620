//! A survey runs a function on every core, and makes a reply of its results. It needs no variant of
//! `CoreRequest`, `CoreResponse` or `ReplyKind`.

use std::sync::Arc;

use base::resp::write_reply;
use engine::reply::Reply;

use crate::connection::Connection;
use crate::connection::waiting::Waiting;
use crate::core::Core;
use crate::fan_outs::{PendingFanOut, PendingSurvey, ReplyKind};
use crate::mesh::internal::{InternalMessage, Opaque};
use crate::mesh::message::Message;
use crate::mesh::routing::fan_out::{CoreResponse, Requester};
use crate::routes::job::slice::NOT_IN_SCRIPTS;

type Question = Arc<dyn Fn(&mut Core) -> Opaque + Send + Sync>;

impl Core {
    /// Runs `question` on each core. `merge` gets the answers in no particular order.
    pub(crate) fn survey<Answer: Send + Sync + 'static>(
        &mut self,
        connection: &mut Connection,
        question: impl Fn(&mut Core) -> Answer + Send + Sync + 'static,
        merge: impl FnOnce(&mut Reply<'_>, Vec<Answer>) + Send + Sync + 'static,
    ) {
        if self.context.settings.is_in_script {
            return connection.reply(|reply| reply.error(NOT_IN_SCRIPTS));
        }
        let own = question(self);
        if self.context.config.cores == 1 {
            return connection.reply(|reply| merge(reply, vec![own]));
        }
        let protocol = connection.protocol;
        let merge = Box::new(move |others: Vec<Opaque>| {
            let others =
                others.into_iter().map(|it| *it.downcast().expect("it answers `question`"));
            write_reply(protocol, |reply| merge(reply, others.chain([own]).collect()))
        });
        let question: Question = Arc::new(move |core| Box::new(question(core)));
        let requester = Requester { core: self.context.id, ticket: self.context.next_ticket() };
        for core in self.context.other_cores() {
            let message = InternalMessage::Question(requester, Box::new(Arc::clone(&question)));
            self.context.outbox.send(core, Message::internal(message));
        }
        let (conn, purpose, responses) = (connection.id, ReplyKind::Nothing, Vec::new());
        let pending = PendingFanOut { conn, purpose, pending_cores: 1, responses };
        self.fan_outs.pending.insert(requester.ticket, pending);
        self.fan_outs
            .surveys
            .insert(requester.ticket, PendingSurvey { answers: Vec::new(), merge });
        connection.expect_answer(requester.ticket, false);
        self.waiting.enter(connection, Waiting::Answer);
    }

    pub(crate) fn on_survey_question(&mut self, requester: Requester, question: Opaque) {
        let question = question.downcast::<Question>().expect("`survey` has sent it");
        let answer = InternalMessage::Answer(requester.ticket, question(self));
        self.context.outbox.send(requester.core, Message::internal(answer));
    }

    pub(crate) fn on_survey_answer(&mut self, ticket: u64, answer: Opaque) {
        let Some(mut survey) = self.fan_outs.surveys.remove(&ticket) else { return };
        survey.answers.push(answer);
        if survey.answers.len() + 1 < self.context.config.cores {
            self.fan_outs.surveys.insert(ticket, survey);
            return;
        }
        if let Some(pending) = self.fan_outs.pending.get_mut(&ticket) {
            pending.purpose = ReplyKind::Said((survey.merge)(survey.answers));
            self.on_core_response(ticket, CoreResponse::Done);
        }
    }
}
