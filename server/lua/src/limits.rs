//! The sandbox's bounds, each with its reason.
//!
//! A tick is a unit of script work. After enough ticks the sandbox polls the host (the server),
//! which may pause or stop the script.

/// Memory of all scripts of a core: room for the largest default string (512 MiB). Luau's own
/// bounds for a string and for an array lie at this size too.
pub const MEMORY_BYTES_MAX: usize = 1 << 30;

/// The compiler cannot pause, and took 0.2 s for 65,000 statements of this size in all.
pub const SOURCE_BYTES_MAX: usize = 1 << 20;

/// Tables within tables, in replies, JSON and MessagePack: the default of cjson.
pub const DEPTH_MAX: usize = 1000;

/// Values that a function of the libraries returns, as in Redis.
pub(crate) const RESULTS_MAX: usize = 8000;

/// Calls and loop iterations between polls of the host: about a microsecond of plain Lua.
pub(crate) const TICKS_PER_QUESTION: i32 = 128;

/// Ticks charged per command.
pub(crate) const TICKS_PER_COMMAND: i32 = 8;

/// Bytes copied or allocated per tick charged.
pub(crate) const BYTES_PER_TICK: usize = 32 << 10;

/// Garbage that may stay until further scripts make the collector work.
pub(crate) const IDLE_GARBAGE_BYTES_MAX: usize = 8 << 20;

/// Capacity that the buffers for commands and replies keep between scripts.
pub(crate) const BUFFER_KEPT_BYTES_MAX: usize = 64 << 10;

/// Up to this many arguments are put into the previous script's KEYS and ARGV, which may have to
/// grow. More get new tables of the right size.
pub(crate) const REUSED_ARGUMENTS_MAX: usize = 32;

/// Elements of a reply that are converted between polls of the host: about 0.3 ms.
pub(crate) const ELEMENTS_PER_POLL: usize = 2048;

/// The native stack of a long script, as large as a core's. Only the used pages take memory.
pub(crate) const FIBER_STACK_BYTES: usize = 8 << 20;

/// Elements that `table.sort` orders without polling the host: about a millisecond.
pub(crate) const SORTED_AT_ONCE_MAX: usize = 4096;

/// Strings up to this length are left to Luau's quadratic search, and sorted without polling.
pub(crate) const SHORT_STRING_BYTES_MAX: usize = 1024;

/// Luau doubles a stack that is full, and raises an error by itself beyond 1 GiB. In a heap below
/// this size no stack is near that limit.
pub(crate) const SAFE_HEAP_BYTES_MAX: usize = MEMORY_BYTES_MAX / 4;

/// Stack slots that a function of the libraries uses at most: its results, and a table, a key and a
/// value for each level of nesting.
pub(crate) const NATIVE_SLOTS_MAX: usize = RESULTS_MAX + 4 * DEPTH_MAX;
