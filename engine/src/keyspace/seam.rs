//! The keyspace's only imports from the floors above it: checkpoints, search, the system keyspace
//! and tiering. A shard carries the state of these services, and notifies them of its changes.
//!
//! No other file of the keyspace may import from those floors. The services also add methods to the
//! keyspace's types. The keyspace may call only the following ones, as the tidy check enforces:
//!
//! | floor | methods | purpose |
//! | --- | --- | --- |
//! | checkpoints | `before_patch`, `before_rename`, `before_move` | save what a walk still needs |
//! | checkpoints | `finish_checkpoint` | ends the walk of a shard that is discarded |
//! | search | `reindex`, `reindex_all` | note changed documents |
//! | search | `divide_indexes`, `unindexed_child_keys` | follow a split |
//! | search | `index_bytes` | counts the memory of indexes |
//! | tiering | `on_keys_moved` | restarts the sweeps after SWAPDB or a split |
//! | tiering | `may_have_cold_values`, `for_each_digest` | find and read values on disk |

pub(super) use crate::checkpoint::export::Export;
pub(super) use crate::checkpoint::record::Head;
pub(super) use crate::checkpoint::walker::{Left, Walker};
pub(super) use crate::search::Indexes;
pub(super) use crate::system::System;
pub(super) use crate::tier::{COLD, Flag, Slot, Tier};
