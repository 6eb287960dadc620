//! Identifies one start of a data directory. Each start durably increments a counter before it
//! contacts a peer, and draws a random number. So all starts of a directory and its copies differ,
//! and peers can order them.

/// A start's counter and random number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StartId {
    pub count: u32,
    /// The random number.
    pub chance: u32,
}

/// A peer's last known start, shortened but sufficient for that peer to recognize.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KnownStart {
    count: u32,
    random: u16,
}

/// A directory's latest starts, in order. However often a copy is started, it lacks the original's
/// starts since the copy was made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StartHistory(Vec<StartId>);

impl StartHistory {
    pub const NONE: StartHistory = StartHistory(Vec::new());
    const COUNT_MAX: usize = 64;

    pub fn new(mut starts: Vec<StartId>) -> StartHistory {
        starts.sort_unstable();
        starts.drain(..starts.len().saturating_sub(StartHistory::COUNT_MAX));
        StartHistory(starts)
    }

    pub fn begin(&mut self, start: StartId) {
        *self = StartHistory::new(std::mem::take(&mut self.0).into_iter().chain([start]).collect());
    }

    pub fn iter(&self) -> impl Iterator<Item = StartId> {
        self.0.iter().copied()
    }

    /// Whether a start that a peer knows belongs to another copy of this directory. False for
    /// starts older than the retained history.
    pub fn lack(&self, known: KnownStart) -> bool {
        let is_in_history = self.0.first().is_some_and(|first| first.count <= known.count);
        is_in_history && !self.iter().any(|start| known == start.into())
    }
}

impl StartId {
    /// No start is known, or none is revealed.
    pub const UNSAID: StartId = StartId { count: 0, chance: 0 };

    /// Whether the peer has reported a start.
    pub fn is_said(self) -> bool {
        self.count > 0
    }

    /// Whether this start cannot be `known` or a successor, so its directory is stale or a copy.
    pub fn is_behind(self, known: StartId) -> bool {
        self.is_said() && self != known && self.count <= known.count
    }

    pub fn encode(self) -> [u8; 8] {
        (u64::from(self.chance) << 32 | u64::from(self.count)).to_le_bytes()
    }

    pub fn decode(bytes: [u8; 8]) -> StartId {
        let packed = u64::from_le_bytes(bytes);
        StartId { count: packed as u32, chance: (packed >> 32) as u32 }
    }
}

impl From<StartId> for KnownStart {
    fn from(start: StartId) -> KnownStart {
        KnownStart { count: start.count, random: start.chance as u16 }
    }
}

impl KnownStart {
    /// Whether this start is later than `local`, or a different one with an equal count.
    pub fn passes(self, local: StartId) -> bool {
        local.is_said() && self != local.into() && local.count <= self.count
    }

    pub fn encode(self) -> [u8; 6] {
        let [a, b, c, d] = self.count.to_le_bytes();
        let [e, f] = self.random.to_le_bytes();
        [a, b, c, d, e, f]
    }

    pub fn decode([a, b, c, d, e, f]: [u8; 6]) -> KnownStart {
        KnownStart { count: u32::from_le_bytes([a, b, c, d]), random: u16::from_le_bytes([e, f]) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_lacks_the_starts_of_its_original_however_often_it_is_started() {
        let start = |count, chance| StartId { count, chance };
        let mut original = StartHistory::default();
        assert!(!original.lack(start(3, 1).into()), "nothing is kept");
        (10..100).for_each(|count| original.begin(start(count, count)));
        let mut copy = original.clone();
        original.begin(start(100, 5));
        (100..110).for_each(|count| copy.begin(start(count, 6)));
        assert!(copy.lack(start(100, 5).into()) && original.lack(start(100, 6).into()));
        assert!(!original.lack(start(100, 5).into()) && !copy.lack(start(100, 6).into()));
        for known in [start(99, 99), start(60, 60), start(10, 10), start(10, 3), StartId::UNSAID] {
            assert!(!copy.lack(known.into()), "{known:?}");
        }
        assert_eq!(copy.iter().count(), StartHistory::COUNT_MAX);
        assert_eq!(StartHistory::new(copy.iter().collect()), copy);
    }

    #[test]
    fn a_start_is_behind_later_and_diverged_starts() {
        let start = |count, chance| StartId { count, chance };
        let known = start(5, 70_000);
        for (local, is_behind) in [
            (start(4, 1), true),
            (start(5, 1), true),
            (known, false),
            (start(6, 1), false),
            (StartId::UNSAID, false),
        ] {
            assert_eq!(local.is_behind(known), is_behind, "{local:?}");
            assert_eq!(KnownStart::from(known).passes(local), is_behind, "{local:?}");
            assert!(!local.is_behind(StartId::UNSAID), "nothing is known");
            assert_eq!(StartId::decode(local.encode()), local);
        }
        let known = KnownStart::from(known);
        assert_eq!(KnownStart::decode(known.encode()), known);
    }
}
