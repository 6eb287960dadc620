//! Checks after each turn that every shard of a node has exactly one holder: a core, a message
//! between cores, or a worker thread. A shard that is being reloaded has none.

use base::machine::large::LargeWork;
use server_core::core::Core;
use server_core::mesh::message::Message;

#[derive(Default)]
pub(super) struct Holders {
    /// By shard: its holders, less the one that it must have.
    surplus: Vec<i32>,
}

impl Holders {
    /// Counts a core's shards after its turn with 1, and uncounts them before its next with -1.
    pub(crate) fn count_core(&mut self, core: &Core, sign: i32) {
        self.add(core.see().held_shards(), sign);
        self.add(core.see().loaded_shards(), -sign);
    }

    pub(crate) fn count_message(&mut self, message: &Message, sign: i32) {
        self.add(message.shards(), sign);
    }

    pub(crate) fn count_work(&mut self, work: &LargeWork, sign: i32) {
        let shards = match work {
            LargeWork::Command(it) => &it.shards,
            LargeWork::Entry(it) => &it.shards,
            LargeWork::Batch(it) => &it.shards,
            LargeWork::Undo(it) => &it.shards,
            LargeWork::Merge(_) | LargeWork::Rdb(_) => return,
        };
        self.add(shards.held().map(|shard| shard.id()), sign);
    }

    pub(super) fn check(&self) {
        for (shard, surplus) in self.surplus.iter().enumerate() {
            assert!(*surplus >= 0, "shard {shard} has no holder");
            assert!(*surplus <= 0, "shard {shard} has too many holders");
        }
    }

    fn add(&mut self, shards: impl IntoIterator<Item = u16>, sign: i32) {
        for shard in shards.into_iter().map(usize::from) {
            self.surplus.resize(self.surplus.len().max(shard + 1), 0);
            self.surplus[shard] += sign;
        }
    }
}
