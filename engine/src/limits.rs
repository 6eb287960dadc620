//! The engine's bounds, each with its reason.
//!
//! A turn is one iteration of a core's event loop, and an effect is a logged change. A large
//! command processes so many elements that it runs on a separate thread.

/// The databases that every server has: Redis's default, and all that cluster version 11 knows.
pub const DATABASES_MIN: usize = 16;

/// The upper bound of the setting `databases`. A database's number has 16 bits.
pub const DATABASES_MAX: usize = 1 << 16;

/// Capacity that an effect buffer keeps between entries; more is freed. Above a usual turn's worth
/// (1,000 SETs of 64 bytes are about 100 KiB), yet negligible for sixteen shards.
pub(crate) const EFFECT_BUFFER_KEPT_BYTES_MAX: usize = 256 * 1024;

/// The room behind joined effects, for their entry's header and the reply of their command.
pub(crate) const JOINED_SPARE_BYTES: usize = 4096;

/// Longest string embedded in its key's allocation. Embedding saves an allocation; for longer
/// values, updating without moving the key matters more.
pub(crate) const EMBEDDED_STRING_BYTES_MAX: usize = 192;

/// The same for the packed pairs of a hash. It saves 16 bytes and a cache miss; each change copies
/// the pairs twice.
pub(crate) const EMBEDDED_HASH_BYTES_MAX: usize = 192;

/// Most fields of a hash that stays packed although it has long values. A lookup may miss the cache
/// once for each field that it skips.
pub(crate) const MEDIUM_HASH_FIELDS_MAX: usize = 8;

/// The size limit of such a hash. Changing a value's length moves all later fields.
pub(crate) const MEDIUM_HASH_BYTES_MAX: usize = 8000;

/// Longest string that OBJECT ENCODING calls `embstr`, as in Redis.
pub(crate) const EMBSTR_BYTES_MAX: usize = 44;

/// Redis's default for `proto-max-bulk-len`: the longest string a command may build; one that would
/// build a longer one is refused.
pub const STRING_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The highest value of `proto-max-bulk-len`.
pub const STRING_BYTES_CEILING: usize = u32::MAX as usize / 4;

/// Longest reply, including earlier replies of the same transaction: the largest value that a
/// client can send by default (1 GiB), plus 64 MiB. A read can request elements repeatedly, so the
/// data size is no bound. Longer reads are refused.
pub const REPLY_BYTES_MAX: usize = scaled_for_tests((1 << 30) + (64 << 20));

/// A read reply longer than this is measured before it is built. The extra pass costs about 5 % of
/// copying that much.
pub(crate) const REPLY_UNMEASURED_BYTES_MAX: usize = scaled_for_tests(64 << 20);

/// A script, transaction or reply may grow by this much between checks of the free memory. A check
/// takes about 0.1 ms, a small part of the time needed to fill these bytes.
pub const UNCHECKED_BYTES_MAX: usize = 4 << 20;

/// Size at which a log entry is closed before the turn ends, equal to the log's backlog limit. The
/// next operation starts a new entry, and clients wait for the log.
pub(crate) const ENTRY_CLOSED_BYTES: usize = 16 * 1024 * 1024;

/// Maximum log bytes from the arguments of one command or transaction (each argument twice, plus
/// overhead): twice the default `client-query-buffer-limit`. Larger requests are refused. See
/// `docs/adr/0009`.
pub const ENTRY_WORDS_BYTES_MAX: usize = 2 << 30;

/// Maximum log entry size when adding data that does not come from arguments: copied, moved or
/// stored values, and popped members. A command over the limit is refused and changes nothing.
/// Arguments come on top, so an entry never exceeds this plus `ENTRY_WORDS_BYTES_MAX`.
pub const ENTRY_COPIED_BYTES_MAX: usize = 2 << 30;

/// Hash buckets that track the last log entry to change a key. With 100 keys written but not yet
/// durable, a read of another key waits needlessly one time in ten. 8 KiB fit in the L1 cache.
pub(crate) const TOUCHED_BUCKETS: usize = 1024;

/// Elements of a collection freed at once when it is deleted; larger ones are freed in slices.
/// 1,024 small allocations take some 50 µs.
pub(crate) const FREED_AT_ONCE_MAX: usize = 1024;

/// The same limit within a flushed database, where a whole table segment of up to 800 collections
/// is freed at once.
pub(crate) const FREED_WITH_TABLE_MAX: usize = 16;

/// Stream bytes that count as one element when freeing: four pending entries, about 80 ns.
pub(crate) const STREAM_FREED_UNIT_BYTES: usize = 256;

/// Nodes, pending entries or consumers in one chunk of a stream. An insertion moves 3 KiB of a
/// chunk at most. A snapshot of a million pending entries copies 8,000 pointers.
pub(crate) const STREAM_CHUNK_LEN: usize = if cfg!(test) { 4 } else { 128 };

/// A node of several entries is never larger, whatever the settings say: a lookup scans a node.
pub(crate) const STREAM_NODE_BYTES_MAX: usize = 64 * 1024;

/// Keys with expiring parts that a database lists in the packed form, which each lookup scans.
pub(crate) const TIMERS_PACKED_MAX: usize = 16;

/// A value up to this size is copied before a script changes it: cheaper than saving its parts.
pub const UNDO_WHOLE_BYTES_MAX: usize = 512;

/// Steps of an undo log that are searched one by one. Most scripts change fewer keys.
pub(crate) const UNDO_STEPS_SEARCHED_MAX: usize = 8;

/// Size of the eviction candidate pool, as in Redis.
pub(crate) const EVICTION_POOL_LEN: usize = 16;

/// Databases sampled for one key to evict, before the search is given up for now.
pub(crate) const EVICTION_TRIES: usize = 8;

/// Keys examined per sample when only some are evictable: about 10 µs.
pub(crate) const SAMPLED_KEYS_MAX: usize = 128;

/// Segments searched for keys with a TTL: about 10 µs.
pub(crate) const SAMPLED_SEGMENTS_MAX: usize = 512;

/// Keys prefetched together. More would evict each other from the L1 cache before use.
pub const PREFETCHED_KEYS_MAX: usize = 32;

/// Scales sizes down in this crate's tests, so that a few commands reach every boundary.
const fn scaled_for_tests(bytes: usize) -> usize {
    if cfg!(test) { bytes / 64 } else { bytes }
}

/// A checkpoint's block, before compression: what a device writes in a fraction of a millisecond.
/// One record may make a block longer.
pub(crate) const CHECKPOINT_BLOCK_BYTES: usize = scaled_for_tests(256 * 1024);

/// Buffered checkpoint output at which the walker pauses. Writes continue, and each may still force
/// out a few keys.
pub(crate) const CHECKPOINT_WAITING_BYTES_MAX: usize = 4 * CHECKPOINT_BLOCK_BYTES;

/// A larger value is written in pieces. Up to fourteen values are written at once because a change
/// is about to touch one of them: 448 KiB, some 50 µs.
pub(crate) const CHECKPOINT_WHOLE_BYTES_MAX: usize = scaled_for_tests(32 * 1024);

/// Target size of a piece, about 10 µs of work. Elements are never split.
pub(crate) const CHECKPOINT_PIECE_BYTES: usize = scaled_for_tests(32 * 1024);

/// The work of one read of an export, about half a millisecond, and the most that it returns.
pub(crate) const EXPORT_SLICE_BYTES: usize = CHECKPOINT_BLOCK_BYTES / 2;
pub(crate) const EXPORT_REPLY_BYTES_MAX: usize = 2 * CHECKPOINT_BLOCK_BYTES;

/// An export holds back checkpoints, so it ends after this time without a read. Its client needs
/// some seconds for a value of gigabytes.
pub(crate) const EXPORT_IDLE_MS_MAX: u64 = 60_000;

/// How long new checkpoints wait for an export that was told to retry.
pub(crate) const EXPORT_RESERVED_MS: u64 = 2_000;

/// Old values that writes may force out of one shard ahead of an export's client.
pub(crate) const EXPORT_WAITING_BYTES_MAX: usize = 256 << 20;

/// A suggestion is one edit, which a checkpoint cannot split.
pub(crate) const SUGGESTION_PAYLOAD_BYTES_MAX: usize = 1 << 20;

/// Records per system section. A lagging follower receives all of them.
pub(crate) const SYSTEM_RECORDS_MAX: usize = 16_384;

/// One record: the longest source that is compiled, and as much for its declarations.
pub const SYSTEM_RECORD_BYTES_MAX: usize = 2 << 20;

/// Total size of all system records. FUNCTION DUMP copies them in one turn.
pub(crate) const SYSTEM_BYTES_MAX: usize = 16 << 20;

/// Table length from which prefetching pays off: about 500 KB.
pub(crate) const PREFETCHED_TABLE_LEN_MIN: usize = 8192;

/// A string from this length on is shared, not copied. Sharing costs about as much as a copy of
/// 8 KiB. A command with such a string never fits one receive buffer, so it has a block of its own.
pub const SHARED_BYTES_MIN: usize = 32 * 1024;

/// A string may share a buffer whose excess is at most a quarter of the string plus this, which
/// allows for the other arguments and the start of the next command.
pub(crate) const SHARED_WASTE_BYTES: usize = 1024;

/// Without a log, strings of at least this length are omitted from effects.
pub(crate) const UNLOGGED_STRING_BYTES_MIN: usize = 4096;

/// Bytes of a string that count as one element of a large command: with fresh pages both take
/// some 0.3 µs.
pub(crate) const STRING_ELEMENT_BYTES: usize = 256;

/// The same for the memory of an extension value, which may have to be printed or parsed.
pub(crate) const EXTENSION_ELEMENT_BYTES: usize = 64;

/// The steps of a JSON command that take as long as one element of a collection.
pub(crate) const JSON_STEPS_PER_ELEMENT: usize = 4;

/// A transaction with a longer JSON command runs as a job, which can pause while it is parsed.
pub(crate) const JSON_SHORT_COMMAND_BYTES_MAX: usize = 64 * 1024;

/// The memory assumed for a snapshot in an undo log, which owns only the parts that have changed.
pub(crate) const SNAPSHOT_BYTES_USUAL: usize = 32 * 1024;

/// The bitmaps of one Bloom filter, so that its DUMP fits a reply: 778 million items at 1 %.
pub(crate) const BLOOM_BYTES_MAX: u64 = 1 << 30;

/// An error rate can be halved 1,074 times. Each time adds a layer, with one more hash function.
pub(crate) const BLOOM_LAYERS_MAX: usize = 1100;
pub(crate) const BLOOM_HASHES_MAX: u64 = 1100;

/// The unit in which a filter is allocated and copied. With its reference counts it fills a class
/// of the allocator. The pointers to pages add 1 %.
pub(crate) const BLOOM_PAGE_BYTES: usize = scaled_for_tests(4096) - 16;

/// A reply of BF.SCANDUMP, which takes about 0.2 ms to copy.
pub(crate) const BLOOM_CHUNK_BYTES: usize = scaled_for_tests(512 * 1024);

/// The cells of one sketch, so that its DUMP fits a reply.
pub(crate) const SKETCH_BYTES_MAX: u64 = 1 << 30;

/// The rows of a count-min or top-k sketch. Each hashes an item again: about 10 ms for all.
pub(crate) const SKETCH_DEPTH_MAX: u64 = 65_536;

/// Redis refuses further insertions at 32 layers, but one command or an import can exceed that.
pub(crate) const CUCKOO_LAYERS_MAX: u64 = 1024;

/// A lookup scans 16 bytes for each of the k items: about 3 ms for all.
pub(crate) const TOP_K_MAX: u64 = 1_000_000;

/// A query sorts up to six centroids for each unit of compression: about 50 ms for all.
pub(crate) const T_DIGEST_COMPRESSION_MAX: u64 = 100_000;

/// A read of an array takes a step for each index, and one for so many bytes of an element. The
/// steps that take as long as one element of a collection follow.
pub(crate) const ARRAY_STEP_BYTES: usize = 32;
pub(crate) const ARRAY_STEPS_PER_ELEMENT: usize = 8;

/// Removing a page of an array takes as long as this many elements of a collection.
pub(crate) const ARRAY_PART_ELEMENTS: usize = 4;

/// The dimensions, M and EF of a vector set, as in Redis.
pub(crate) const VECTOR_DIMENSIONS_MAX: usize = 1 << 16;
pub(crate) const VECTOR_M: std::ops::RangeInclusive<usize> = 4..=4096;
pub(crate) const VECTOR_EFFORT_MAX: usize = 1_000_000;

/// An RDB value has the matrix of REDUCE, in 64 MiB at most.
pub(crate) const PROJECTION_ENTRIES_MAX: usize = 1 << 24;

/// The estimated time of a vector set's work that counts as one element of a collection.
pub(crate) const VECTOR_NS_PER_ELEMENT: usize = 300;

/// The compiled form of a FILTER expression is up to 100 times as large.
pub(crate) const FILTER_BYTES_MAX: usize = 1 << 20;

/// Arrays that are nested in a field that a FILTER reads. The parser recurses.
pub(crate) const ATTRIBUTE_DEPTH_MAX: usize = 64;

/// The states of all regular expressions of one ARGREP, with their repetitions expanded: about
/// 5 MiB, compiled in 20 ms.
pub(crate) const REGEX_STATES_MAX: usize = 200_000;

/// Groups, and repetitions, that are nested in each other. The compiler recurses.
pub(crate) const REGEX_DEPTH_MAX: usize = 50;

/// The automaton that one expression builds while it matches. 250 of them take 64 MiB at most.
pub(crate) const REGEX_CACHE_BYTES_MAX: usize = 256 * 1024;

/// Looking up a member in so many sets counts as one element of a large command.
pub(crate) const LOOKUPS_PER_ELEMENT: usize = 8;

/// Assumed log bytes per element when estimating counts: a short member and its length.
pub(crate) const ELEMENT_BYTES_USUAL: usize = 16;

/// A SCAN up to this COUNT runs inline. Tools often use such counts on every call.
pub(crate) const SCAN_IN_PLACE_COUNT_MAX: usize = 10_000;

/// Longest inline command, and longest line that announces a count or a length; a longer one is a
/// protocol error, which closes the connection.
pub const INLINE_BYTES_MAX: usize = 64 * 1024;

/// XPENDING lists this many entries in about 100 µs, which is less than a thread would cost.
pub(crate) const PENDING_LISTED_IN_PLACE_MAX: usize = 256;

/// The removal of a group or consumer with more pending entries logs this many of their ids. At two
/// bytes or more each, followers count that log entry as large.
pub(crate) const PENDING_REMOVED_SILENTLY_MAX: usize = 100_000;

/// A rollback or an unblocked command moves off its core at this many elements. Fewer take at most
/// about 30 ms, a tenth of the default election timeout.
pub const HUGE_ELEMENTS_MIN: usize = 50_000;

/// LPOS, LINSERT and LREM examine this many elements on their core, in about 2.5 ms.
pub(crate) const LIST_SEARCH_ELEMENTS_MAX: usize = 100_000;

/// Results of PFCOUNT that a shard caches, in 8 KiB. A miss costs about 10 µs.
pub(crate) const CACHED_COUNTS: usize = 256;

/// Larger values stay in memory. A core serializes a collection in one turn, but shares a string.
pub(crate) const TIERED_STRING_BYTES_MAX: usize = 128 << 20;
pub(crate) const TIERED_COLLECTION_BYTES_MAX: usize = 1 << 20;
/// Sweeps copy keys, about 500 at a time.
pub(crate) const TIERED_KEY_BYTES_MAX: usize = 4096;
/// Offsets have 32 bits, and converting a file to encryption holds it in memory.
pub(crate) const VALUE_FILE_BYTES_MAX: u64 = 512 << 20;
/// One write to a value file. A core applies its results in about a millisecond.
pub(crate) const TIER_BATCH_BYTES: usize = scaled_for_tests(2 << 20);
pub(crate) const TIER_BATCH_VALUES: usize = 2048;
/// The table segments that a sweep visits in one turn: about 8,000 keys in 0.1 ms.
pub(crate) const TIER_SLICE_SEGMENTS: usize = 16;
/// A larger value is read and decoded on a thread.
pub(crate) const TIER_DECODED_BYTES_MAX: usize = 128 << 10;
