//! SUBSCRIBE, UNSUBSCRIBE and related commands. A client's subscriptions are stored on its core;
//! the other cores keep only counts.

use base::limits::DEFERRED_ENDS_MAX;
use base::machine::io::ConnId;
use engine::args::Args;
use engine::command::spec::CommandSpec;
use engine::error::CommandError;
use engine::reply::Reply;

use super::Pubsub;
use super::directory::Who;
use crate::connection::Connection;
use crate::connection::subscriptions::{Kind, Name, Subscriptions};
use crate::connection::tunnel::words::{PUSH, SUBSCRIBED, UNSUBSCRIBED};
use crate::context::Context;
use crate::mesh::question::{Change, Question};

pub fn refused_while_subscribed(full_name: &str) -> CommandError {
    CommandError::from_text(format!(
        "ERR Can't execute '{full_name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
         RESET are allowed in this context"
    ))
}

impl Pubsub {
    /// Runs (P|S)SUBSCRIBE or (P|S)UNSUBSCRIBE. Returns the update for the other cores, and the
    /// confirmations (one per name) to send once every core has applied it.
    pub(crate) fn subscribe(
        &mut self,
        context: &Context,
        connection: &mut Connection,
        (spec, period): (&'static CommandSpec, u32),
        args: Args<'_>,
    ) -> (Option<Question>, Vec<u8>) {
        // Commands on the Sentinel port take another path, and are not split across turns.
        let names_max = if connection.is_sentinel { usize::MAX } else { context.piece_names() };
        let args = connection.first_piece((spec, period), args, names_max);
        let (kind, comes) = meaning_of(spec.name);
        let mut own = connection.subscriptions.take().unwrap_or_default();
        let mut saying = Confirmations { connection, verb: spec.name, kind, text: Vec::new() };
        let changed = match (comes, args.len()) {
            (true, _) => add_all(&mut own, &mut saying, args),
            (false, 1) => remove_any(&mut own, &mut saying, names_max),
            (false, _) => remove_named(&mut own, &mut saying, args),
        };
        let mut text = saying.text;
        if args.len() == 1 && own.count(kind) > 0 {
            connection.repeat_piece((spec, period), args);
        }
        if connection.is_tunnelled() && connection.pieces.is_none() {
            text.extend_from_slice(if own.is_empty() { UNSUBSCRIBED } else { SUBSCRIBED });
        }
        connection.subscriptions = (!own.is_empty()).then_some(own);
        // Sentinel channels are separate from ordinary channels.
        let changed = if connection.is_sentinel { Vec::new() } else { changed };
        let change = self.change_own(context, connection.id, kind, comes, changed);
        (change.map(Question::Subscriptions), text)
    }

    /// Ends all subscriptions, on disconnect or RESET.
    pub(crate) fn unsubscribe_all(&mut self, context: &mut Context, connection: &mut Connection) {
        if let Some(mut own) = connection.subscriptions.take().filter(|_| !connection.is_sentinel) {
            self.forget_names(context, (connection.id, &mut own), usize::MAX);
        }
    }

    /// On disconnect, spreads the removal of very many subscriptions over the next turns.
    pub(crate) fn defer_departure(&mut self, context: &Context, connection: &mut Connection) {
        let may_defer = !connection.is_sentinel && self.departed.len() < DEFERRED_ENDS_MAX;
        let has_many = |own: &mut Box<Subscriptions>| {
            may_defer && Kind::ALL.iter().any(|kind| own.count(*kind) > context.piece_names())
        };
        let own = connection.subscriptions.take_if(has_many);
        self.departed.extend(own.map(|own| (connection.id, own)));
    }

    /// Removes one batch of a disconnected client's subscriptions.
    #[inline]
    pub(crate) fn end_departures(&mut self, context: &mut Context) {
        let Some((conn, mut own)) = self.departed.pop() else { return };
        self.forget_names(context, (conn, &mut own), context.piece_names());
        self.departed.extend((!own.is_empty()).then_some((conn, own)));
    }

    /// Ends up to `names_max` subscriptions of each kind, without a confirmation.
    fn forget_names(
        &mut self,
        context: &mut Context,
        (conn, own): (ConnId, &mut Subscriptions),
        names_max: usize,
    ) {
        for kind in Kind::ALL {
            let names = std::iter::from_fn(|| own.pop(kind)).take(names_max).collect();
            if let Some(change) = self.change_own(context, conn, kind, false, names) {
                context.tell_others_of(&Question::Subscriptions(change));
            }
        }
    }

    /// Updates this core's directory. Returns the change to send to the other cores, if any.
    pub(super) fn change_own(
        &mut self,
        context: &Context,
        conn: ConnId,
        kind: Kind,
        comes: bool,
        names: Vec<Name>,
    ) -> Option<Change> {
        let who = Who::Own(conn, self.last_number);
        for name in &names {
            match comes {
                true => self.directory.add(kind, name, who),
                false => self.directory.remove(kind, name, who),
            }
        }
        let told = context.config.cores > 1 && !names.is_empty();
        told.then(|| Change { core: context.id, kind, comes, names: names.into() })
    }

    /// Applies another core's subscription changes.
    pub(crate) fn note_subscriptions(&mut self, change: &Change) {
        let who = Who::Core(change.core);
        for name in change.names.iter() {
            match change.comes {
                true => self.directory.add(change.kind, name, who),
                false => self.directory.remove(change.kind, name, who),
            }
        }
    }
}

fn meaning_of(name: &str) -> (Kind, bool) {
    match name {
        "subscribe" => (Kind::Channel, true),
        "unsubscribe" => (Kind::Channel, false),
        "psubscribe" => (Kind::Pattern, true),
        "punsubscribe" => (Kind::Pattern, false),
        "ssubscribe" => (Kind::Shard, true),
        _ => (Kind::Shard, false),
    }
}

fn add_all(own: &mut Subscriptions, saying: &mut Confirmations<'_>, args: Args<'_>) -> Vec<Name> {
    let mut added = Vec::new();
    for word in args.iter_from(1) {
        let name = Name::from(word);
        if own.add(saying.kind, &name) {
            added.push(name);
        }
        saying.confirm(Some(word), own);
    }
    added
}

fn remove_named(
    own: &mut Subscriptions,
    saying: &mut Confirmations<'_>,
    args: Args<'_>,
) -> Vec<Name> {
    let mut removed = Vec::new();
    for word in args.iter_from(1) {
        removed.extend(own.remove(saying.kind, word));
        saying.confirm(Some(word), own);
    }
    removed
}

/// UNSUBSCRIBE without names. With no subscription, it still confirms once, with a null name.
fn remove_any(
    own: &mut Subscriptions,
    saying: &mut Confirmations<'_>,
    names_max: usize,
) -> Vec<Name> {
    let mut removed = Vec::new();
    while removed.len() < names_max
        && let Some(name) = own.pop(saying.kind)
    {
        saying.confirm(Some(&name), own);
        removed.push(name);
    }
    if removed.is_empty() {
        saying.confirm(None, own);
    }
    removed
}

/// Builds the confirmations for a client, one per name.
struct Confirmations<'a> {
    connection: &'a Connection,
    verb: &'static str,
    kind: Kind,
    text: Vec<u8>,
}

impl Confirmations<'_> {
    fn confirm(&mut self, name: Option<&[u8]>, own: &Subscriptions) {
        if self.connection.is_tunnelled() {
            self.text.extend_from_slice(PUSH);
        }
        let mut reply = Reply::new(&mut self.text, self.connection.protocol);
        reply.push(3);
        reply.bulk(self.verb.as_bytes());
        reply.bulk_or_null(name);
        reply.count(own.shown_count(self.kind));
    }
}
