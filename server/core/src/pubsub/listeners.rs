//! Observers: the clients that use CLIENT TRACKING or MONITOR. Each core has a copy of the list for
//! the whole node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::classes::Classes;
use engine::keyspace::notices::Client;

use crate::connection::listener::{ObserverOptions, Tracking};
use crate::connection::subscriptions::Name;

#[derive(Default)]
pub struct Observers {
    trackers: BTreeMap<Client, Tracking>,
    /// The clients of each BCAST prefix, by the prefix's length.
    prefixes: BTreeMap<usize, BTreeMap<Name, BTreeSet<Client>>>,
    pub(super) monitors: BTreeSet<Client>,
    /// Subscribers proxied by followers, grouped by their node's `notify-keyspace-events`.
    by_classes: Vec<(Classes, BTreeSet<Client>)>,
}

impl Observers {
    pub(super) fn set(&mut self, client: Client, options: Option<Arc<ObserverOptions>>) {
        self.remove(client);
        let Some(options) = options else { return };
        if let Some(tracking) = &options.tracking {
            for prefix in &tracking.prefixes {
                let by_prefix = self.prefixes.entry(prefix.len()).or_default();
                by_prefix.entry(Name::clone(prefix)).or_default().insert(client);
            }
            self.trackers.insert(client, tracking.clone());
        }
        if options.monitors {
            self.monitors.insert(client);
        }
        if options.classes.has_channel() {
            match self.by_classes.iter_mut().find(|(classes, _)| *classes == options.classes) {
                Some((_, clients)) => clients.extend([client]),
                None => self.by_classes.push((options.classes, [client].into())),
            }
        }
    }

    pub(crate) fn tracker_count(&self) -> usize {
        self.trackers.len()
    }

    pub(crate) fn prefix_count(&self) -> usize {
        self.prefixes.values().map(BTreeMap::len).sum()
    }

    pub(super) fn tracking(&self, client: Client) -> Option<&Tracking> {
        self.trackers.get(&client)
    }

    pub(super) fn trackers(&self) -> impl Iterator<Item = (Client, &Tracking)> {
        self.trackers.iter().map(|(client, tracking)| (*client, tracking))
    }

    /// The BCAST prefixes that a key begins with.
    pub(super) fn matching_prefixes(&self, key: &[u8]) -> impl Iterator<Item = &Name> {
        let short_enough = self.prefixes.range(..=key.len());
        short_enough.filter_map(|(len, prefixes)| Some(prefixes.get_key_value(&key[..*len])?.0))
    }

    pub(super) fn trackers_for_prefix(
        &self,
        prefix: &[u8],
    ) -> impl Iterator<Item = (Client, &Tracking)> {
        let clients = self.prefixes.get(&prefix.len()).and_then(|prefixes| prefixes.get(prefix));
        clients.into_iter().flatten().filter_map(|client| Some((*client, self.tracking(*client)?)))
    }

    /// The events that this node's setting and the followers' subscribers ask for.
    pub(super) fn merged_classes(&self, configured: Classes) -> Classes {
        self.by_classes.iter().fold(configured, |merged, (classes, _)| merged | *classes)
    }

    fn remove(&mut self, client: Client) {
        self.monitors.remove(&client);
        self.by_classes.retain_mut(|(_, clients)| !clients.remove(&client) || !clients.is_empty());
        for prefix in self.trackers.remove(&client).into_iter().flat_map(|old| old.prefixes) {
            let Some(by_prefix) = self.prefixes.get_mut(&prefix.len()) else { continue };
            if by_prefix
                .get_mut(&prefix)
                .is_some_and(|trackers| trackers.remove(&client) && trackers.is_empty())
            {
                by_prefix.remove(&prefix);
            }
            if by_prefix.is_empty() {
                self.prefixes.remove(&prefix.len());
            }
        }
    }
}
