//! TLS. The only place that knows `rustls`.
//!
//! - `session`: one connection, bytes in and bytes out.
//! - `layer`: sessions between a core's driver and its machine. `wire`: one client of it.
//! - `acceptor`: the server's certificate and rules, shared by all cores, and their replacement.
//! - `server_trust`: verification of the servers that this process connects to.
//! - `node_layer`: sessions with other nodes. `nodes`: what all cores share for them. `node_trust`:
//!   their rules. `node_key`: the node's own key.
//! - [`client`]: blocking connections, for tools. [`https`]: those of the archive.
//! - `files`: PEM files. `x509`: fields of a certificate. `suites`: versions and ciphers.
//! - `tickets`: session resumption. `error`: each error as one sentence.
//!
//! Invariant: a core's state machine sees a TLS client only after its handshake.

mod acceptor;
pub mod client;
mod error;
pub mod files;
pub mod https;
mod layer;
mod node_key;
mod node_layer;
mod node_trust;
mod nodes;
mod server_trust;
mod session;
mod suites;
mod tickets;
mod wire;
pub mod x509;

pub use acceptor::Acceptor;
pub use error::TlsError;
pub use layer::Layer;
pub use node_layer::NodeLayer;
pub use node_trust::Rules;
pub use nodes::NodeTls;
pub use session::Session;
pub use suites::provider;
