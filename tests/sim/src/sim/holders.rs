//! Checks after each turn that every shard of a node has exactly one holder: a core, a message
//! between cores, or a worker thread. A shard that is being reloaded has none.

use base::machine::large::LargeWork;
use server_core::core::Core;
use server_core::mesh::message::Message;

#[derive(Default)]
pub(super) struct Holders {
    /// By shard: its holders, less the one that it must have.
    surplus: Vec<i32>,
    /// The shards that each core has held after its last turn, and those that it had loaded.
    by_core: Vec<[Vec<u16>; 2]>,
}

impl Holders {
    /// Call this after each turn of the core.
    pub(crate) fn recount_core(&mut self, id: u16, core: &Core) {
        let id = usize::from(id);
        self.by_core.resize(self.by_core.len().max(id + 1), Default::default());
        let [mut held, mut loaded] = std::mem::take(&mut self.by_core[id]);
        if !core.see().held_shards().eq(held.iter().copied()) {
            self.add(held.drain(..), -1);
            held.extend(core.see().held_shards());
            self.add(held.iter().copied(), 1);
        }
        if !core.see().loaded_shards().eq(loaded.iter().copied()) {
            self.add(loaded.drain(..), 1);
            loaded.extend(core.see().loaded_shards());
            self.add(loaded.iter().copied(), -1);
        }
        self.by_core[id] = [held, loaded];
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
