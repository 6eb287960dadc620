//! One core's index of all subscriptions on this node.
//!
//! Invariant: every name in it has a subscriber.

use std::collections::BTreeMap;
use std::ops::Bound;

use base::machine::io::ConnId;
use engine::command::glob;
use smallvec::SmallVec;

use super::channels::Channels;
use crate::connection::subscriptions::{Kind, Name};

/// The subscriber to add or remove.
#[derive(Clone, Copy, Debug)]
pub enum Subscriber {
    /// A client of this core, and the sequence number of the last message before it subscribed.
    Own(ConnId, u64),
    /// A client of another core.
    Core(u16),
}

/// The subscribers of one name.
#[derive(Debug, Default)]
pub struct Topic {
    /// This core's subscribers, each with the sequence number of the last message before it
    /// subscribed.
    pub own: BTreeMap<ConnId, u64>,
    /// Subscriber counts of the other cores, where not zero.
    other_cores: SmallVec<(u16, u64), 2>,
}

impl Topic {
    pub fn count(&self) -> u64 {
        self.own.len() as u64 + self.other_cores.iter().map(|(_, count)| count).sum::<u64>()
    }

    fn is_empty(&self) -> bool {
        self.own.is_empty() && self.other_cores.is_empty()
    }

    fn add(&mut self, subscriber: Subscriber) {
        match subscriber {
            Subscriber::Own(conn, since) => {
                self.own.insert(conn, since);
            }
            Subscriber::Core(core) => {
                match self.other_cores.iter_mut().find(|(listed_core, _)| *listed_core == core) {
                    Some((_, count)) => *count += 1,
                    None => self.other_cores.push((core, 1)),
                }
            }
        }
    }

    fn remove(&mut self, subscriber: Subscriber) {
        match subscriber {
            Subscriber::Own(conn, _) => {
                self.own.remove(&conn);
            }
            Subscriber::Core(core) => {
                if let Some((_, count)) =
                    self.other_cores.iter_mut().find(|(listed_core, _)| *listed_core == core)
                {
                    *count -= 1;
                }
                self.other_cores.retain(|(_, count)| *count > 0);
            }
        }
    }
}

/// Channel lists up to this length are sorted by name, for readability.
const SORTED_MAX: usize = 1024;

#[derive(Default)]
pub struct Directory {
    channels: Channels<Topic>,
    shard_channels: Channels<Topic>,
    /// By the length of their literal prefix, so that a message meets only the patterns whose
    /// prefix its channel has.
    patterns: BTreeMap<usize, BTreeMap<Name, Topic>>,
    pub(super) subscription_count: usize,
    /// This core's subscribers of any name, who get the notices of progress.
    pub(super) everyone: Topic,
}

/// The recipients of a message.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Recipients {
    /// Matching subscriptions. A client counts once per subscription.
    pub count: u64,
    /// Other cores with a matching subscription.
    pub cores: SmallVec<u16, 4>,
    /// Whether this core has a matching subscription.
    pub own: bool,
}

impl Recipients {
    fn add(&mut self, topic: &Topic) {
        self.count += topic.count();
        self.own |= !topic.own.is_empty();
        for (core, _) in &topic.other_cores {
            if !self.cores.contains(core) {
                self.cores.push(*core);
            }
        }
    }
}

impl Directory {
    pub(crate) fn topic(&self, kind: Kind, name: &[u8]) -> Option<&Topic> {
        match kind {
            Kind::Pattern => self.patterns.get(&glob::literal_len(name))?.get(name),
            _ => self.channels_of_kind(kind).get_key_value(name).map(|(_, topic)| topic),
        }
    }

    pub fn add(&mut self, kind: Kind, name: &Name, subscriber: Subscriber) {
        let name = Name::clone(name);
        self.subscription_count += 1;
        let topic = match kind {
            Kind::Channel => self.channels.get_or_insert(name),
            Kind::Pattern => {
                self.patterns.entry(glob::literal_len(&name)).or_default().entry(name).or_default()
            }
            Kind::Shard => self.shard_channels.get_or_insert(name),
        };
        topic.add(subscriber);
    }

    pub fn remove(&mut self, kind: Kind, name: &[u8], subscriber: Subscriber) {
        let remove_and_keep = |topic: &mut Topic| {
            topic.remove(subscriber);
            !topic.is_empty()
        };
        self.subscription_count = self.subscription_count.saturating_sub(1);
        match kind {
            Kind::Channel => self.channels.retain_one(name, remove_and_keep),
            Kind::Shard => self.shard_channels.retain_one(name, remove_and_keep),
            Kind::Pattern => {
                let len = glob::literal_len(name);
                if let Some(group) = self.patterns.get_mut(&len)
                    && !group.get_mut(name).is_none_or(remove_and_keep)
                    && group.remove(name).is_some()
                    && group.is_empty()
                {
                    self.patterns.remove(&len);
                }
            }
        }
    }

    /// The recipients of a message to this channel. Patterns do not match shard channels.
    pub fn reach(&self, kind: Kind, channel: &[u8]) -> Recipients {
        let mut recipients = Recipients::default();
        if let Some(topic) = self.topic(kind, channel) {
            recipients.add(topic);
        }
        if kind == Kind::Channel {
            self.matching_patterns(channel).for_each(|(_, topic)| recipients.add(topic));
        }
        recipients
    }

    /// The patterns that match a channel.
    fn matching_patterns(&self, channel: &[u8]) -> impl Iterator<Item = (&Name, &Topic)> {
        let candidates = self.patterns.range(..=channel.len()).flat_map(move |(len, group)| {
            let prefix = &channel[..*len];
            let from_prefix = group.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
            from_prefix.take_while(move |(pattern, _)| pattern.starts_with(prefix))
        });
        // As in Redis, `*` selects an empty key, but no empty channel.
        candidates.filter(move |(pattern, _)| match channel {
            [] => pattern.is_empty(),
            _ => glob::matches(pattern, channel),
        })
    }

    /// The channel and the matching patterns, where they have subscribers on this core.
    pub(crate) fn own_topics(
        &self,
        kind: Kind,
        channel: &[u8],
    ) -> impl Iterator<Item = (Kind, Name)> {
        let exact = match kind {
            Kind::Shard => self.shard_channels.get_key_value(channel),
            _ => self.channels.get_key_value(channel),
        };
        let patterns = (kind == Kind::Channel).then(|| self.matching_patterns(channel));
        let patterns = patterns.into_iter().flatten().map(|found| (Kind::Pattern, found));
        let topics = exact.map(|found| (kind, found)).into_iter().chain(patterns);
        topics
            .filter(|(_, (_, topic))| !topic.own.is_empty())
            .map(|(kind, (name, _))| (kind, Name::clone(name)))
    }

    pub fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.patterns.is_empty() && self.shard_channels.is_empty()
    }

    pub(crate) fn pattern_count(&self) -> usize {
        self.patterns.values().map(BTreeMap::len).sum()
    }

    pub(crate) fn channel_count(&self, kind: Kind) -> usize {
        self.channels_of_kind(kind).len()
    }

    /// Subscribed channels that match `pattern`. Pattern subscriptions do not count.
    pub(crate) fn channels_like(&self, kind: Kind, pattern: Option<&[u8]>) -> Vec<&Name> {
        let matches_pattern =
            |name: &&Name| pattern.is_none_or(|pattern| glob::matches(pattern, name));
        let mut names: Vec<&Name> =
            self.channels_of_kind(kind).names().filter(matches_pattern).collect();
        if names.len() <= SORTED_MAX {
            names.sort();
        }
        names
    }

    fn channels_of_kind(&self, kind: Kind) -> &Channels<Topic> {
        if kind == Kind::Shard { &self.shard_channels } else { &self.channels }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn conn(index: u32) -> ConnId {
        ConnId { index, generation: 0 }
    }

    #[test]
    fn topic_is_removed_with_its_last_subscriber() {
        let mut directory = Directory::default();
        let (news, topics): (Name, Name) = (b"news"[..].into(), b"n*"[..].into());
        directory.add(Kind::Channel, &news, Subscriber::Own(conn(1), 0));
        directory.add(Kind::Channel, &news, Subscriber::Core(2));
        directory.add(Kind::Channel, &news, Subscriber::Core(2));
        directory.add(Kind::Pattern, &topics, Subscriber::Core(1));
        let recipients = directory.reach(Kind::Channel, b"news");
        assert_eq!(recipients, Recipients { count: 4, cores: SmallVec::from([2, 1]), own: true });
        assert_eq!(directory.reach(Kind::Shard, b"news"), Recipients::default());
        assert_eq!(directory.channels_like(Kind::Channel, Some(b"*s")), [&news]);
        assert_eq!(directory.reach(Kind::Channel, b"nobody").count, 1);
        directory.remove(Kind::Channel, b"news", Subscriber::Own(conn(1), 0));
        directory.remove(Kind::Channel, b"news", Subscriber::Core(2));
        let recipients = directory.reach(Kind::Channel, b"news");
        assert_eq!(recipients, Recipients { count: 2, cores: SmallVec::from([2, 1]), own: false });
        directory.remove(Kind::Channel, b"news", Subscriber::Core(2));
        directory.remove(Kind::Pattern, b"n*", Subscriber::Core(1));
        assert_eq!(directory.channel_count(Kind::Channel) + directory.pattern_count(), 0);
    }

    #[test]
    fn message_reaches_the_patterns_that_match_its_channel() {
        let texts = |alphabet: &'static [u8]| {
            (0..5).flat_map(move |len| {
                let (base, count) = (alphabet.len(), alphabet.len().pow(len));
                let text = move |number: usize| {
                    (0..len).map(|at| alphabet[number / base.pow(at) % base]).collect::<Name>()
                };
                (0..count).map(text)
            })
        };
        let (mut directory, patterns) = (Directory::default(), Vec::from_iter(texts(b"ab*?[]\\")));
        patterns.iter().for_each(|it| directory.add(Kind::Pattern, it, Subscriber::Core(1)));
        assert_eq!(directory.reach(Kind::Channel, b"").count, 1);
        for channel in texts(b"ab*").skip(1) {
            let expected = patterns.iter().filter(|it| glob::matches(it, &channel)).count();
            assert_eq!(directory.reach(Kind::Channel, &channel).count, expected as u64);
        }
        patterns.iter().for_each(|it| directory.remove(Kind::Pattern, it, Subscriber::Core(1)));
        assert!(directory.is_empty() && directory.subscription_count == 0);
    }

    #[test]
    fn adds_and_removes_many_channels() {
        for kind in [Kind::Channel, Kind::Shard] {
            let mut directory = Directory::default();
            let names: Vec<Name> = (0u32..100_000).map(|n| n.to_be_bytes()[..].into()).collect();
            let subscriber = Subscriber::Own(conn(1), 0);
            names.iter().for_each(|name| directory.add(kind, name, subscriber));
            assert_eq!(directory.channel_count(kind), names.len());
            names.iter().skip(1).for_each(|name| directory.remove(kind, name, subscriber));
            assert_eq!(directory.channels_like(kind, None), [&names[0]]);
            assert_eq!(directory.channel_count(kind), 1);
        }
    }
}
