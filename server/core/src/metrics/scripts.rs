//! Script statistics for INFO.

use super::memory_stats::human_bytes;

#[derive(Clone, Copy, Debug, Default)]
pub struct ScriptStats {
    pub cached: usize,
    pub cached_bytes: usize,
    /// The number of libraries, of their functions, and of their bytes.
    pub libraries: [usize; 3],
    pub evicted: u64,
    pub sandbox_bytes: usize,
    /// The part of the sandbox that function libraries use.
    pub function_bytes: usize,
    /// Running scripts that have outlasted one time slice.
    pub long: usize,
    /// Attempts that were rolled back.
    pub undone: u64,
    pub busy_shards: usize,
    pub large_commands: u64,
}

impl ScriptStats {
    /// Merges another core's statistics. Values that all cores duplicate take the maximum.
    pub fn add(&mut self, other: &ScriptStats) {
        self.cached = self.cached.max(other.cached);
        self.cached_bytes = self.cached_bytes.max(other.cached_bytes);
        self.libraries = self.libraries.max(other.libraries);
        self.evicted = self.evicted.max(other.evicted);
        self.busy_shards = self.busy_shards.max(other.busy_shards);
        self.sandbox_bytes += other.sandbox_bytes;
        self.function_bytes += other.function_bytes;
        self.long += other.long;
        self.undone += other.undone;
        self.large_commands += other.large_commands;
    }

    pub(crate) fn info_memory(&self) -> String {
        let ScriptStats { cached, cached_bytes, sandbox_bytes, function_bytes, .. } = *self;
        let eval_bytes = sandbox_bytes.saturating_sub(function_bytes);
        let eval = human_bytes(eval_bytes as u64);
        let [libraries, functions, library_bytes] = self.libraries;
        let all_bytes = cached_bytes + library_bytes;
        let (cache, sandbox) = (human_bytes(all_bytes as u64), human_bytes(sandbox_bytes as u64));
        format!(
            "used_memory_lua:{eval_bytes}\r\nused_memory_vm_eval:{eval_bytes}\r\n\
             used_memory_lua_human:{eval}\r\nused_memory_scripts_eval:{cached_bytes}\r\n\
             number_of_cached_scripts:{cached}\r\nnumber_of_functions:{functions}\r\n\
             number_of_libraries:{libraries}\r\nused_memory_vm_functions:{function_bytes}\r\n\
             used_memory_vm_total:{sandbox_bytes}\r\nused_memory_vm_total_human:{sandbox}\r\n\
             used_memory_functions:{library_bytes}\r\nused_memory_scripts:{all_bytes}\r\n\
             used_memory_scripts_human:{cache}\r\n"
        )
    }

    pub(crate) fn info_stats(&self) -> String {
        let ScriptStats { evicted, long, undone, busy_shards, large_commands, .. } = self;
        format!(
            "evicted_scripts:{evicted}\r\nlong_scripts:{long}\r\nundone_scripts:{undone}\r\n\
             busy_shards:{busy_shards}\r\nlarge_commands:{large_commands}\r\n"
        )
    }
}
