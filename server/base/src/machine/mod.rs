//! The interface between a core (a deterministic state machine) and the runtime or a simulator.
//!
//! - [`io`]: inputs and outputs. [`host`]: synchronous calls. [`known_peers`]: peer identities.
//! - [`node`], with [`totals`], [`accounts`] and [`messages`]: the state that the cores share.
//! - [`logging`], [`line_rate`]: the log's settings and rate. [`rdb_transfer`]: the reply to SYNC.
//! - [`exchange`]: MIGRATE's requests. [`founding`]: a standalone server becomes a cluster.
//! - [`tls`]: TLS settings and statistics. [`large`]: work for a background thread.
//! - [`keyring`]: token issuers. [`audit`]: the audit log's queue.
//! - [`online_split`]: what a node stores about splits. [`busy`]: long turns.
//! - [`file_watch`]: the files that a restart needs. [`doubles`]: stand-ins for tests.

pub mod accounts;
pub mod audit;
pub mod busy;
pub mod doubles;
pub mod exchange;
pub mod file_watch;
pub mod founding;
pub mod host;
pub mod io;
pub mod keyring;
pub mod known_peers;
pub mod large;
pub mod limits;
pub mod line_rate;
pub mod logging;
pub mod messages;
pub mod node;
pub mod online_split;
pub mod rdb_transfer;
pub mod split;
pub mod tls;
pub mod toml_fault;
pub mod totals;
