//! The period after a flush in which shards log [tombstones](crate::keyspace::tombstones).

use super::{Records, SYSTEM_SHARD, Section};
use crate::keyspace::Space;

/// Long enough to notice a flush. Until then, such deletions cost as much as any write.
pub const PERIOD_MS: i64 = 3_600_000;

/// The setting with the time until which all shards log tombstones.
pub const RECORD: &[u8] = b"tombstones";

/// The cluster version from which every possible leader logs them.
const VERSION: u16 = 12;

pub fn decode(record: &[u8]) -> Option<i64> {
    crate::number::parse_i64(record)
}

/// The time in the [`RECORD`].
pub fn until_ms(records: &Records) -> i64 {
    records.get(Section::Settings, RECORD).and_then(|it| decode(it)).unwrap_or(i64::MIN)
}

impl Space<'_> {
    /// Call at a flush. The shards know the time at once, and the record carries it through a
    /// failover or a restart.
    pub(crate) fn begin_tombstones(&mut self) {
        let (settings, until_ms) = (self.settings, self.now_ms().saturating_add(PERIOD_MS));
        for shard in self.scoped_shards().filter(|_| settings.has_archive) {
            shard.tombstones_until_ms = until_ms;
            if shard.id() == SYSTEM_SHARD && shard.cluster_version >= VERSION {
                let edit = (RECORD.into(), Some(until_ms.to_string().as_bytes().into()));
                // Without the record, `undo-flush` says that it cannot know of deletions.
                let _ = shard.edit_system(settings, Section::Settings, vec![edit]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PERIOD_MS;
    use crate::command::testing::Fixture;

    /// The fixture replays each entry, and compares the result with the data.
    #[test]
    fn deletions_of_missing_keys_are_logged_only_for_a_while_after_an_archived_flush() {
        let deletions = [
            "DEL k",
            "UNLINK k",
            "GETDEL k",
            "DELEX k",
            "EXPIRE k 0",
            "JSON.DEL k",
            "SUNIONSTORE k none",
            "SET k v PXAT 5",
        ];
        let count_logged = |fixture: &mut Fixture| {
            deletions.iter().filter(|line| fixture.logged_bytes(line) > 0).count()
        };
        for flush in ["FLUSHALL", "FLUSHDB"] {
            let mut fixture = Fixture::new(1);
            fixture.run(flush);
            fixture.settings.has_archive = true;
            assert_eq!(count_logged(&mut fixture), 0);
            let replies = deletions.map(|line| fixture.run(line));
            fixture.run(flush);
            fixture.advance_ms(PERIOD_MS);
            assert_eq!(count_logged(&mut fixture), deletions.len());
            assert_eq!(deletions.map(|line| fixture.run(line)), replies);
            assert_eq!(fixture.logged_bytes("EXPIRE k 10"), 0);
            fixture.advance_ms(1);
            assert_eq!(count_logged(&mut fixture), 0);
        }
    }
}
