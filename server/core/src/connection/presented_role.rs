//! The role that INFO shows to a client (ADR 128). A follower takes writes, but some libraries send
//! none to a replica, while others need exactly one master. ROLE always has the true role.

use base::config::discovery::Discovery;
use engine::args::Args;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PresentedRole {
    True,
    /// The client is at a replica port.
    Replica,
    /// A follower calls itself a master.
    Master,
    /// A follower keeps its `role`, and adds a field that contains the text `role:master`. Redisson
    /// reads the former, and GLIDE searches for the latter.
    Both,
}

impl PresentedRole {
    /// Chooses by the client's CLIENT SETINFO LIB-NAME, and by its INFO command.
    pub(crate) fn of(discovery: &Discovery, library_name: &[u8], args: Args<'_>) -> PresentedRole {
        // Redisson gives no name, and neither does a GLIDE whose user lacks CLIENT SETINFO.
        let may_be_redisson = library_name.is_empty() && args.get(1) == Some(b"REPLICATION");
        let has_discovery = discovery.cluster_enabled || discovery.sentinel_port != 0;
        match discovery.follower_acts_as_master() {
            true if may_be_redisson => PresentedRole::Both,
            true => PresentedRole::Master,
            false if library_name.starts_with(b"SE.Redis") && !has_discovery => {
                PresentedRole::Master
            }
            false => PresentedRole::True,
        }
    }

    /// Rewrites a text of INFO that has the true role.
    pub(crate) fn rewrite(self, text: String) -> String {
        let writable = || text.replace("\nslave_read_only:1", "\nslave_read_only:0");
        match self {
            PresentedRole::True => text,
            PresentedRole::Replica => text.replace(
                "\nrole:master",
                "\nrole:slave\r\nmaster_link_status:up\r\nslave_read_only:1",
            ),
            PresentedRole::Master => writable().replace("\nrole:slave", "\nrole:master"),
            PresentedRole::Both => {
                writable().replace("\nrole:slave", "\nrole:slave\r\nquoring_acting_role:master")
            }
        }
    }
}
