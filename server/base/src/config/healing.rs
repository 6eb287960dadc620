//! Settings for a cluster that forms and replaces nodes without an operator (`docs/adr/0076`).

/// Longer than a reboot followed by the recovery of a large data set.
const DEAD_NODE_TIMEOUT_MS: u64 = 10 * 60 * 1000;

/// Time to notice a fault in a new release, and to go back.
const VERSION_RAISE_DELAY_MS: u64 = 24 * 60 * 60 * 1000;

#[derive(Clone, Debug)]
pub struct Healing {
    /// Only the simulator turns this off, to replay seeds that predate healing.
    pub is_enabled: bool,
    /// Empty: see `Config::node_name`.
    pub node_name: String,
    /// `None`: a node is replaced only when another joins under its name.
    pub dead_node_timeout_ms: Option<u64>,
    /// `None`: only an operator raises the cluster version.
    pub version_raise_delay_ms: Option<u64>,
    pub auto_init: AutoInit,
    pub auto_rejoin: bool,
}

/// Whether the first node of `join` forms the cluster by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AutoInit {
    No,
    /// Only if this shell command succeeds.
    Command(String),
}

impl Default for Healing {
    fn default() -> Healing {
        Healing {
            is_enabled: true,
            node_name: String::new(),
            dead_node_timeout_ms: Some(DEAD_NODE_TIMEOUT_MS),
            version_raise_delay_ms: Some(VERSION_RAISE_DELAY_MS),
            auto_init: AutoInit::No,
            auto_rejoin: false,
        }
    }
}

impl AutoInit {
    pub fn parse(text: &str) -> Result<AutoInit, String> {
        match (text, text.strip_prefix("command:")) {
            ("no", _) => Ok(AutoInit::No),
            (_, Some(command)) if !command.trim().is_empty() => {
                Ok(AutoInit::Command(command.into()))
            }
            _ => Err("argument must be no or command:COMMAND".into()),
        }
    }

    pub fn text(&self) -> String {
        match self {
            AutoInit::No => "no".into(),
            AutoInit::Command(command) => format!("command:{command}"),
        }
    }
}
