//! Names of earlier releases. Nothing in the workspace may use them.
//!
//! Each module here is re-exported by the module that it is named after. Enums, tuple structs,
//! functions and modules are aliased by `use`, on which Rust ignores `#[deprecated]`.

use engine::tier::ValueStore;
use replication::checkpoint::CheckpointSource;
use replication::cipher::Keyring;

use crate::Result;

impl crate::values::Collector {
    #[deprecated = "use `collect`, which syncs the directory of checkpoints first"]
    pub fn run<S: CheckpointSource>(
        &mut self,
        files: (&ValueStore, &Keyring),
        list: impl Fn() -> Result<Vec<(String, u64)>>,
        open: impl Fn(&str) -> Result<S>,
    ) -> Result<()> {
        self.collect(files, list, open, || Ok(()))
    }
}

pub mod node {
    #[deprecated = "use `StepInput`"]
    pub type Situation = crate::node::StepInput;
}
