//! SUBSCRIBE, UNSUBSCRIBE and related commands. A client's subscriptions are stored on its core;
//! the other cores keep only counts.

use base::limits::DEFERRED_ENDS_MAX;
use base::machine::io::ConnId;
use base::machine::messages::Position;
use engine::args::Args;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::error::CommandError;
use engine::keyspace::Shards;
use engine::reply::Reply;

use super::Pubsub;
use super::directory::Subscriber;
use crate::connection::Connection;
use crate::connection::subscriptions::{Kind, Name, Subscriptions};
use crate::connection::tunnel::words::{
    CHANGE_LETTER, PUSH, SUBSCRIBED, UNSUBSCRIBED, write_position,
};
use crate::context::Context;
use crate::mesh::routing::fan_out::{CoreRequest, SubscriptionChange};

pub(crate) fn refused_while_subscribed(full_name: &str) -> CommandError {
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
        (spec, epoch): (&'static CommandSpec, u32),
        args: Args<'_>,
    ) -> (Option<CoreRequest>, Vec<u8>) {
        // Commands on the Sentinel port take another path, and are not split across turns.
        let names_max = if connection.is_sentinel { usize::MAX } else { context.names_per_turn() };
        let args = connection.first_piece((spec, epoch), args, names_max);
        let kind = Kind::of(spec);
        let is_subscribe = spec.is(Property::Subscribes);
        let mut subscriptions = connection.subscriptions.take().unwrap_or_default();
        let now = self.log_position(context).filter(|_| !connection.is_sentinel);
        subscriptions.begin_change(now);
        let mut text = Vec::new();
        if let Some(now) = now.filter(|_| connection.is_tunnelled()) {
            write_position(&mut text, CHANGE_LETTER, now);
        }
        let mut confirmations = Confirmations { connection, command_name: spec.name, kind, text };
        let changed = match (is_subscribe, args.len()) {
            (true, _) => {
                add_all(&mut subscriptions, &mut confirmations, args, now.unwrap_or_default())
            }
            (false, 1) => remove_any(&mut subscriptions, &mut confirmations, names_max),
            (false, _) => remove_named(&mut subscriptions, &mut confirmations, args),
        };
        let mut text = confirmations.text;
        if args.len() == 1 && subscriptions.count(kind) > 0 {
            connection.repeat_piece(spec, epoch, args);
        }
        if connection.is_tunnelled() && connection.pieces.is_none() {
            text.extend_from_slice(if subscriptions.is_empty() {
                UNSUBSCRIBED
            } else {
                SUBSCRIBED
            });
        }
        connection.subscriptions = (!subscriptions.is_empty()).then_some(subscriptions);
        self.list_subscriber(connection);
        // Sentinel channels are separate from ordinary channels.
        let changed = if connection.is_sentinel { Vec::new() } else { changed };
        let change = self.update_directory(context, connection.id, kind, is_subscribe, changed);
        (change.map(CoreRequest::Subscriptions), text)
    }

    /// Adds subscriptions that the client had at the previous leader, without a confirmation.
    pub(crate) fn resubscribe<'a>(
        &mut self,
        context: &mut Context,
        connection: &mut Connection,
        kind: Kind,
        names: impl Iterator<Item = (&'a [u8], Position)>,
    ) {
        let subscriptions = connection.subscriptions.get_or_insert_default();
        let add = |(name, since)| {
            Some(Name::from(name)).filter(|name| subscriptions.add(kind, name, since))
        };
        let added = names.filter_map(add).collect();
        self.list_subscriber(connection);
        if let Some(change) = self.update_directory(context, connection.id, kind, true, added) {
            context.broadcast_to_cores(&CoreRequest::Subscriptions(change));
        }
    }

    /// Keeps the list of all subscribers up to date, after a change of a client's subscriptions.
    fn list_subscriber(&mut self, connection: &Connection) {
        let everyone = &mut self.directory.everyone.own;
        if connection.subscriptions.is_some() && !connection.is_sentinel {
            everyone.entry(connection.id).or_insert(self.last_sequence);
        } else {
            everyone.remove(&connection.id);
        }
    }

    /// A proxied subscriber gets the keyspace events that its own node is configured for.
    pub(crate) fn update_proxied_classes(
        &mut self,
        context: &mut Context,
        shards: &mut Shards,
        connection: &mut Connection,
    ) {
        let is_proxied = connection.is_subscribed() && connection.is_tunnelled();
        let classes = is_proxied.then_some(connection.listening.classes);
        self.update_observer(context, shards, connection, |listener| {
            listener.classes = classes.unwrap_or_default();
        });
    }

    /// Ends all subscriptions, on disconnect or RESET.
    pub(crate) fn unsubscribe_all(&mut self, context: &mut Context, connection: &mut Connection) {
        if let Some(mut subscriptions) =
            connection.subscriptions.take().filter(|_| !connection.is_sentinel)
        {
            self.remove_subscriptions(context, connection.id, &mut subscriptions, usize::MAX);
        }
        self.list_subscriber(connection);
    }

    /// On disconnect, spreads the removal of very many subscriptions over the next turns.
    pub(crate) fn defer_unsubscribe(&mut self, context: &Context, connection: &mut Connection) {
        let may_defer = !connection.is_sentinel && self.pending_removals.len() < DEFERRED_ENDS_MAX;
        let has_many = |subscriptions: &mut Box<Subscriptions>| {
            may_defer
                && Kind::ALL
                    .iter()
                    .any(|kind| subscriptions.count(*kind) > context.names_per_turn())
        };
        let subscriptions = connection.subscriptions.take_if(has_many);
        self.pending_removals
            .extend(subscriptions.map(|subscriptions| (connection.id, subscriptions)));
    }

    /// Removes one batch of a disconnected client's subscriptions.
    #[inline]
    pub(crate) fn drain_pending_removals(&mut self, context: &mut Context) {
        let Some((conn, mut subscriptions)) = self.pending_removals.pop() else { return };
        self.remove_subscriptions(context, conn, &mut subscriptions, context.names_per_turn());
        self.pending_removals.extend((!subscriptions.is_empty()).then_some((conn, subscriptions)));
    }

    /// Ends up to `names_max` subscriptions of each kind, without a confirmation.
    fn remove_subscriptions(
        &mut self,
        context: &mut Context,
        conn: ConnId,
        subscriptions: &mut Subscriptions,
        names_max: usize,
    ) {
        for kind in Kind::ALL {
            let names = std::iter::from_fn(|| subscriptions.pop(kind)).take(names_max).collect();
            if let Some(change) = self.update_directory(context, conn, kind, false, names) {
                context.broadcast_to_cores(&CoreRequest::Subscriptions(change));
            }
        }
    }

    /// Updates this core's directory. Returns the change to send to the other cores, if any.
    pub(super) fn update_directory(
        &mut self,
        context: &Context,
        conn: ConnId,
        kind: Kind,
        is_subscribe: bool,
        names: Vec<Name>,
    ) -> Option<SubscriptionChange> {
        let subscriber = Subscriber::Own(conn, self.last_sequence);
        for name in &names {
            match is_subscribe {
                true => self.directory.add(kind, name, subscriber),
                false => self.directory.remove(kind, name, subscriber),
            }
        }
        let should_broadcast = context.config.cores > 1 && !names.is_empty();
        should_broadcast.then(|| SubscriptionChange {
            core: context.id,
            kind,
            comes: is_subscribe,
            names: names.into(),
        })
    }

    /// Applies another core's subscription changes.
    pub(crate) fn apply_remote_change(&mut self, change: &SubscriptionChange) {
        let subscriber = Subscriber::Core(change.core);
        for name in change.names.iter() {
            match change.comes {
                true => self.directory.add(change.kind, name, subscriber),
                false => self.directory.remove(change.kind, name, subscriber),
            }
        }
    }
}

fn add_all(
    subscriptions: &mut Subscriptions,
    confirmations: &mut Confirmations<'_>,
    args: Args<'_>,
    since: Position,
) -> Vec<Name> {
    let mut added = Vec::new();
    for arg in args.iter_from(1) {
        let name = Name::from(arg);
        if subscriptions.add(confirmations.kind, &name, since) {
            added.push(name);
        }
        confirmations.confirm(Some(arg), subscriptions);
    }
    added
}

fn remove_named(
    subscriptions: &mut Subscriptions,
    confirmations: &mut Confirmations<'_>,
    args: Args<'_>,
) -> Vec<Name> {
    let mut removed = Vec::new();
    for arg in args.iter_from(1) {
        removed.extend(subscriptions.remove(confirmations.kind, arg));
        confirmations.confirm(Some(arg), subscriptions);
    }
    removed
}

/// UNSUBSCRIBE without names. With no subscription, it still confirms once, with a null name.
fn remove_any(
    subscriptions: &mut Subscriptions,
    confirmations: &mut Confirmations<'_>,
    names_max: usize,
) -> Vec<Name> {
    let mut removed = Vec::new();
    while removed.len() < names_max
        && let Some(name) = subscriptions.pop(confirmations.kind)
    {
        confirmations.confirm(Some(&name), subscriptions);
        removed.push(name);
    }
    if removed.is_empty() {
        confirmations.confirm(None, subscriptions);
    }
    removed
}

/// Builds the confirmations for a client, one per name.
struct Confirmations<'a> {
    connection: &'a Connection,
    command_name: &'static str,
    kind: Kind,
    text: Vec<u8>,
}

impl Confirmations<'_> {
    fn confirm(&mut self, name: Option<&[u8]>, subscriptions: &Subscriptions) {
        if self.connection.is_tunnelled() {
            self.text.extend_from_slice(PUSH);
        }
        let mut reply = Reply::new(&mut self.text, self.connection.protocol);
        reply.push(3);
        reply.bulk(self.command_name.as_bytes());
        reply.bulk_or_null(name);
        reply.count(subscriptions.shown_count(self.kind));
    }
}
