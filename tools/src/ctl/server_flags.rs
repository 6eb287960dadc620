//! Flags that select a running server and the login for it.

use anyhow::Context as _;

use super::client::Server;
use super::tls::TlsFlags;

/// The server's default address.
const AT_DEFAULT: &str = "127.0.0.1:6379";

/// A running server.
#[derive(clap::Args)]
pub struct ServerFlags {
    /// Client address of the server, as HOST:PORT
    #[arg(long, default_value = AT_DEFAULT, env = "QUORING_AT")]
    at: String,
    /// The user to log in as, if not `default`
    #[arg(long, env = "QUORING_USER")]
    user: Option<String>,
    /// The user's password; better in the environment as QUORING_PASSWORD, or as
    /// QUORING_REQUIREPASS, which the server reads too
    #[arg(long)]
    password: Option<String>,
    #[command(flatten)]
    pub(super) tls: TlsFlags,
}

impl ServerFlags {
    /// Combines the flags with the environment, and loads the TLS files.
    pub fn server(self) -> anyhow::Result<Server> {
        // An empty environment variable counts as unset.
        let at = if self.at.is_empty() { AT_DEFAULT } else { &self.at };
        let (host, port) = at.rsplit_once(':').context("--at must be HOST:PORT")?;
        let port = port.parse().context("--at must be HOST:PORT")?;
        // IPv6 addresses are bracketed.
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let env_var = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
        let password = self.password.or_else(|| env_var("QUORING_PASSWORD"));
        let password = password.or_else(|| env_var("QUORING_REQUIREPASS"));
        let user = self.user.filter(|name| !name.is_empty());
        Ok(Server { host: host.into(), port, user, password, tls: self.tls.connector()? })
    }
}

/// Whether `--at`, its variable or a profile has chosen the server.
pub(super) fn is_named(server: &Server) -> bool {
    format!("{}:{}", server.host, server.port) != AT_DEFAULT || super::plan::profile::is_applied()
}
