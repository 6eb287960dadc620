//! Takes a core and its clients through a change of leader. `replica::lead` decides which node
//! leads. The architecture page traces a failover step by step.
//!
//! - `lead`: the start and the end of this node's leadership. Read first.
//! - `barrier`: the pause of a planned hand-over. `subscribers`: their move to the next leader.
//! - `outcomes`: a leader logs the replies of forwarded commands with their effects.
//! - `doubt`: a follower keeps the writes that were in flight when the leader was lost.
//! - `fence`: the follower finds their outcomes in the log, and learns when the last has arrived.
//! - `deposition`: a deposed leader does the same for its own clients.
//! - `messages`: Pub/Sub messages go through the log, so that subscribers outlast any leader.
//! - `client_drain`: a node closes its clients' connections before planned work.

mod barrier;
mod client_drain;
pub(crate) mod deposition;
pub(crate) mod doubt;
mod fence;
pub mod lead;
mod messages;
mod outcomes;
pub(crate) mod subscribers;
