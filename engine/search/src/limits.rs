//! The bounds of indexes and queries, each with its reason.

/// Every shard has a part of each index.
pub const INDEXES_MAX: usize = 1000;
pub(crate) const PREFIXES_MAX: usize = 64;

/// As in Redis. A set of text fields is one `u128`.
pub(crate) const FIELDS_MAX: usize = 1024;
pub(crate) const TEXT_FIELDS_MAX: usize = 128;

/// Every core parses a definition.
pub const DEFINITION_BYTES_MAX: usize = 256 << 10;

/// Two polygons are compared in one step, which then takes about 10 ms.
pub(crate) const SHAPE_POINTS_MAX: usize = 10_000;

/// As MemoryDB.
pub(crate) const DIMENSIONS_MAX: usize = 32_768;

/// As a string. Four times as much must fit the `u32` of a document's size. A document is copied
/// and validated in one step, which costs about as much as the write that has stored it.
pub const DOCUMENT_BYTES_MAX: usize = 512 << 20;

/// An expression is evaluated in one step.
pub(crate) const OPERAND_BYTES_MAX: usize = 2 << 20;

/// A document is indexed in pieces of this size. One takes under 1 ms.
pub const PIECE_BYTES: usize = if cfg!(test) { 4 } else { 2 << 10 };

/// A clause matches one segment in one step. A simple one then takes under 0.2 ms.
pub(crate) const SEGMENT_DOCUMENTS_MAX: usize = if cfg!(test) { 128 } else { 1 << 14 };
pub(crate) const SEGMENT_BYTES_MAX: usize = 4 << 20;

/// Even at `maxmemory`, a query may keep this much of a shard's index from being freed, so that
/// routine compaction does not fail short queries.
pub const RETAINED_BYTES_MIN: usize = 2 * SEGMENT_BYTES_MAX;

/// With less waste a segment is not compacted, since it is likely to take more documents.
pub(crate) const WASTE_BYTES_MIN: usize = if cfg!(test) { 1 << 10 } else { 32 << 10 };

/// An index keeps this many live bytes for each removed one, so compaction moves at most as many
/// to free one.
pub(crate) const LIVE_PER_REMOVED: usize = 3;

/// A query that needs longer for one segment, in all its slices, is refused.
pub(crate) const SEGMENT_NS_MAX: usize = 50_000_000;

/// Enough for a filter of several thousand ids.
pub(crate) const QUERY_BYTES_MAX: usize = 256 << 10;
pub const CLAUSES_MAX: usize = 8192;
pub(crate) const VECTOR_CLAUSES_MAX: usize = 16;

/// Parsers recurse, also on the small stacks of scripts.
pub const DEPTH_MAX: usize = 64;

/// Matching a wildcard or fuzzy pattern takes the product of both lengths.
pub const PATTERN_BYTES_MAX: usize = 256;

/// As Redis's MAXSEARCHRESULTS.
pub const RESULTS_MAX: usize = 1_000_000;

/// Properties of a row, and steps of a pipeline.
pub const COLUMNS_MAX: usize = 256;

/// A row is copied in one step.
pub(crate) const ROW_BYTES_MAX: usize = 64 << 20;

/// The rows of one query, from all shards together.
pub const RESULT_BYTES_MAX: usize = 512 << 20;

/// Free memory is checked after this much growth. A check reads files in /proc, for some 50 µs.
pub const MEMORY_CHECK_BYTES: usize = 1 << 20;

/// Even a small query stops growing unless a buffer of this size could grow. That leaves room for
/// what the queries of all cores allocate between their checks.
pub(crate) const HEADROOM_BYTES: usize = 16 << 20;

/// Long enough for the backfill of several million documents.
pub const TIMEOUT_MS_DEFAULT: u64 = 30_000;

/// As Redis's CURSOR_MAX_IDLE.
pub const CURSOR_IDLE_MS_MAX: u64 = 300_000;
