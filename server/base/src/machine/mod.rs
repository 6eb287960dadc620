//! The boundary between a core and the world. The runtime and the simulators stand behind it.
//!
//! - [`io`]: inputs and outputs. [`host`]: questions within a turn. [`known_peers`]: known nodes.
//! - [`line_rate`]: the bound on log lines that outsiders cause.
//! - [`exchange`]: commands for another server. [`founding`]: a lone server becomes a node.
//! - [`tls`]: settings and figures of TLS. [`large`]: work for a thread beside its core.
//! - [`keyring`]: the issuers of tokens. [`audit`]: the queue of the audit log.

pub mod audit;
pub mod exchange;
pub mod founding;
pub mod host;
pub mod io;
pub mod keyring;
pub mod known_peers;
pub mod large;
pub mod limits;
pub mod line_rate;
pub mod split;
pub mod tls;
pub mod toml_fault;

#[doc(hidden)] // Names of version 0.2.
pub use self::known_peers as acquaintances;
