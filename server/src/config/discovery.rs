//! The settings by which cluster clients and Sentinel clients find the nodes.

/// The longest name that the DNS has.
const NAME_BYTES_MAX: usize = 253;

#[derive(Clone, Debug)]
pub struct Discovery {
    pub cluster_enabled: bool,
    /// The address that clients are told. Empty or 0: the node's own.
    pub announced_host: String,
    pub announced_port: u16,
    /// 0: none.
    pub sentinel_port: u16,
    pub master_name: String,
    /// Whether `requirepass` holds on the Sentinel port.
    pub sentinel_auth: bool,
}

impl Default for Discovery {
    fn default() -> Discovery {
        Discovery {
            cluster_enabled: false,
            announced_host: String::new(),
            announced_port: 0,
            sentinel_port: 0,
            master_name: "mymaster".into(),
            sentinel_auth: true,
        }
    }
}

impl Discovery {
    /// As INFO and HELLO name it on the port of clients.
    pub fn mode(&self) -> &'static str {
        if self.cluster_enabled { "cluster" } else { "standalone" }
    }

    pub fn is_sentinel_port(&self, port: u16) -> bool {
        port != 0 && port == self.sentinel_port
    }
}

/// A name that can stand as one word in a line of a reply.
pub fn parse_name(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_:".contains(c);
    match text.len() <= NAME_BYTES_MAX && text.chars().all(is_allowed) {
        true => Ok(text.into()),
        false => {
            Err(format!("argument must have at most {NAME_BYTES_MAX} letters, digits or .-_:"))
        }
    }
}
