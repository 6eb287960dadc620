//! The engine's bounds, each with its reason.

/// Databases a client can SELECT; Redis's default.
pub const DATABASE_COUNT: usize = 16;

/// Capacity that an effect buffer keeps between entries; more is freed. Above a usual turn's worth
/// (1,000 SETs of 64 bytes are about 100 KiB), below what sixteen shards would notice.
pub const EFFECT_BUFFER_KEPT_BYTES_MAX: usize = 256 * 1024;

/// Longest string that shares one allocation with its key. One allocation fewer for most values;
/// beyond, changing a value in place without moving the key is worth more.
pub const EMBEDDED_STRING_BYTES_MAX: usize = 192;

/// The same for the packed pairs of a hash. It spares 16 bytes and a cache miss; each change copies
/// the pairs twice.
pub const EMBEDDED_HASH_BYTES_MAX: usize = 192;

/// Longest string that OBJECT ENCODING calls `embstr`, as in Redis.
pub const EMBSTR_BYTES_MAX: usize = 44;

/// Redis's default for `proto-max-bulk-len`: the longest string a command may build; one that would
/// build a longer one is refused.
pub const STRING_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Longest reply, with what stands before it of the same transaction: the largest value that a
/// client can send by default (1 GiB), and 64 MiB for what surrounds it. Elements may be asked for
/// again and again, so a reply is not bounded by the data: a read that would go beyond is refused.
pub const REPLY_BYTES_MAX: usize = in_tests_a_64th((1 << 30) + (64 << 20));

/// Length up to which the reply of a read is copied together without knowing how long it becomes.
/// Beyond, it is measured first: one more pass, some 5 % of what copying so much takes.
pub const REPLY_UNMEASURED_BYTES_MAX: usize = in_tests_a_64th(64 << 20);

/// Bytes of effects at which a shard's entry ends before its turn does: as much as may wait for the
/// log. The next operation begins another entry, and clients wait for the log.
pub const ENTRY_CLOSED_BYTES: usize = 16 * 1024 * 1024;

/// Effects that the words of one command, or of all in a transaction, may leave at most (each word
/// twice and some bytes): twice the default of `client-query-buffer-limit`. With more it is
/// refused. See `docs/adr/0009`.
pub const ENTRY_WORDS_BYTES_MAX: usize = 2 << 30;

/// Size of an entry up to which effects are appended that no word brings: values copied, moved or
/// stored, members popped. A command that would go beyond is refused and changes nothing. What
/// words leave may come on top, so no entry is longer than this and `ENTRY_WORDS_BYTES_MAX`.
pub const ENTRY_COPIED_BYTES_MAX: usize = 2 << 30;

/// Buckets of the table that remembers, per hash of a key, the last entry that changed it. 1,024
/// of 8 bytes: with 100 keys written but not yet released, a read of another key waits in vain
/// with a chance of one in ten; 8 KiB stay in the first cache.
pub const TOUCHED_BUCKETS: usize = 1024;

/// Elements of a collection freed at once when it is deleted; larger ones are freed in slices.
/// 1,024 small allocations take some 50 µs.
pub const FREED_AT_ONCE_MAX: usize = 1024;

/// The same for a collection in a database that is flushed: up to 800 of them, those of a whole
/// segment of its table, are freed at once.
pub const FREED_WITH_TABLE_MAX: usize = 16;

/// So much of a stream counts as one element when it is freed: four pending entries, some 80 ns.
pub const STREAM_FREED_UNIT_BYTES: usize = 256;

/// Nodes, pending entries or consumers in one chunk of a stream. An insertion moves 3 KiB of a
/// chunk at most. A snapshot of a million pending entries copies 8,000 pointers.
pub const STREAM_CHUNK_LEN: usize = if cfg!(test) { 4 } else { 128 };

/// A node of several entries is never larger, whatever the settings say: a lookup scans a node.
pub const STREAM_NODE_BYTES_MAX: usize = 64 * 1024;

/// Keys with expiring parts that a database lists in the packed form, which each lookup scans.
pub const TIMERS_PACKED_MAX: usize = 16;

/// A value up to this size is copied before a script changes it: cheaper than to note its parts.
pub const UNDO_WHOLE_BYTES_MAX: usize = 512;

/// Steps of an undo log that are searched one by one. Most scripts change fewer keys.
pub const UNDO_STEPS_SEARCHED_MAX: usize = 8;

/// Candidates for eviction that are kept; Redis's number. A better one takes the worst one's place.
pub const EVICTION_POOL_LEN: usize = 16;

/// Databases sampled for one key to evict, before the search is given up for now.
pub const EVICTION_TRIES: usize = 8;

/// Keys looked at in one sample, where only some of them may go: some 10 µs.
pub const SAMPLED_KEYS_MAX: usize = 128;

/// Segments looked at for one in which keys have an expiry: some 10 µs.
pub const SAMPLED_SEGMENTS_MAX: usize = 512;

/// Keys of one command prefetched together: more lines than that at once would push each other out
/// of the first cache before they are used.
pub const PREFETCHED_KEYS_MAX: usize = 32;

/// Sizes of a checkpoint's parts are small in this crate's own tests, so that a few commands meet
/// every boundary.
const fn in_tests_a_64th(bytes: usize) -> usize {
    if cfg!(test) { bytes / 64 } else { bytes }
}

/// A checkpoint's block, before compression: what a device writes in a fraction of a millisecond.
/// One record may make a block longer.
pub const CHECKPOINT_BLOCK_BYTES: usize = in_tests_a_64th(256 * 1024);

/// Blocks of a checkpoint that wait to be written: with more the walk stops. Changes go on and
/// copy out what they are about to touch, a few keys each.
pub const CHECKPOINT_WAITING_BYTES_MAX: usize = 4 * CHECKPOINT_BLOCK_BYTES;

/// A larger value is written in pieces. Up to fourteen values are written at once because a change
/// is about to touch one of them: 448 KiB, some 50 µs.
pub const CHECKPOINT_WHOLE_BYTES_MAX: usize = in_tests_a_64th(32 * 1024);

/// Bytes of a piece, but that an element is never cut: some 10 µs of work.
pub const CHECKPOINT_PIECE_BYTES: usize = in_tests_a_64th(32 * 1024);

/// The work of one read of an export, about half a millisecond, and the most that it returns.
pub const EXPORT_SLICE_BYTES: usize = CHECKPOINT_BLOCK_BYTES / 2;
pub const EXPORT_REPLY_BYTES_MAX: usize = 2 * CHECKPOINT_BLOCK_BYTES;

/// An export holds back checkpoints, so it ends after this time without a read. Its client needs
/// some seconds for a value of gigabytes.
pub const EXPORT_IDLE_MS_MAX: u64 = 60_000;

/// New checkpoints wait so long for an export that was told to try again.
pub const EXPORT_RESERVED_MS: u64 = 2_000;

/// Old values that writes may force out of one shard ahead of an export's client.
pub const EXPORT_WAITING_BYTES_MAX: usize = 256 << 20;

/// Users, and libraries. A change copies the table of its section: about 0.3 ms at this size.
pub const SYSTEM_RECORDS_MAX: usize = 16_384;

/// One record: the longest source that is compiled, and as much for its declarations.
pub const SYSTEM_RECORD_BYTES_MAX: usize = 2 << 20;

/// All records. FUNCTION DUMP copies them in one turn.
pub const SYSTEM_BYTES_MAX: usize = 16 << 20;

/// Members of a collection from which lookups are worth a prefetch: some 500 KB.
pub const PREFETCHED_TABLE_LEN_MIN: usize = 8192;

/// A string from this length on is shared, not copied. Sharing costs about as much as a copy of
/// 8 KiB. A command with such a string never fits one receive buffer, so it has a block of its own.
pub const SHARED_BYTES_MIN: usize = 32 * 1024;

/// A block is kept for a string in it if the rest takes at most a quarter of the string and this:
/// the other words of its command, and the start of the next.
pub const SHARED_WASTE_BYTES: usize = 1024;

/// A string from this length on is left out of effects that no log takes.
pub const UNLOGGED_STRING_BYTES_MIN: usize = 4096;

/// Bytes of a string that count as one element of a large command: with fresh pages both take
/// some 0.3 µs.
pub const STRING_ELEMENT_BYTES: usize = 256;

/// What an element takes in an entry, where their number is estimated: a short member and a length.
pub const ELEMENT_BYTES_USUAL: usize = 16;

/// A SCAN up to this COUNT is no large command. Tools often ask for as much, call after call.
pub const SCAN_IN_PLACE_COUNT_MAX: usize = 10_000;

/// XPENDING lists so many entries in about 100 µs, which is less than a thread would cost.
pub const PENDING_LISTED_IN_PLACE_MAX: usize = 256;

/// The removal of a group or consumer with more pending entries logs so many of their ids. At two
/// bytes or more each, followers count that log entry as large.
pub const PENDING_REMOVED_SILENTLY_MAX: usize = 100_000;

/// An undo, or the command of a woken client, leaves its core from so many elements on. Fewer take
/// about 30 ms at most, a tenth of the default election timeout.
pub const HUGE_ELEMENTS_MIN: usize = 50_000;
