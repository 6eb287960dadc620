//! Bounds on documents, paths and work.

/// Arrays and objects inside each other. Bounds all recursion over values.
pub const DEPTH_MAX: usize = 128;
/// The memory of one document, and the edits of one command.
pub const DOCUMENT_BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { 256 << 20 };
/// One printed reply: the longest string that clients accept.
pub const TEXT_BYTES_MAX: usize = 512 << 20;

pub const PATH_BYTES_MAX: usize = 128 << 10;
/// Filters, parentheses and operators inside each other.
pub(crate) const PATH_NESTING_MAX: usize = 64;
/// The memory of the matches that a path holds at one time: about four million.
pub(crate) const MATCHES_BYTES_MAX: usize = 256 << 20;
pub const PATTERN_BYTES_MAX: usize = 4 << 10;
pub(crate) const PATTERN_COMPILED_BYTES_MAX: usize = 2 << 20;
pub(crate) const PATTERNS_CACHED_MAX: usize = 8;

/// The steps that any command may take. A step visits one value, in 10 to 30 ns.
pub const STEPS_BASE: usize = 10_000_000;
/// Further steps for each byte of the command's arguments and documents.
pub(crate) const STEPS_PER_BYTE: usize = 128;
/// No command takes more steps than this.
pub(crate) const STEPS_MAX: usize = 400_000_000;
/// A command asks before it holds more memory than this.
pub(crate) const UNASKED_BYTES_MAX: usize = 4 << 20;
/// Parsing or printing this many bytes is one step.
pub const STEP_BYTES: usize = 4;

/// A larger array or object is a tree. A lookup scans, and an edit copies, this much at most.
pub(crate) const PACKED_BYTES_MAX: usize = if cfg!(test) { 256 } else { 4096 };
/// The same for strings and unboxed arrays, which need no scan. Holds 4,096 floats of 32 bits.
pub(crate) const FLAT_BYTES_MAX: usize = 4 * PACKED_BYTES_MAX + 8;
/// A leaf with several items. Its node and allocation add 64 bytes.
pub(crate) const RUN_BYTES_MAX: usize = if cfg!(test) { 64 } else { 640 };
/// The children of a branch. An edit of a shared tree counts a reference to each, on each level.
pub(crate) const BRANCH_LEN_MAX: usize = if cfg!(test) { 4 } else { 16 };
