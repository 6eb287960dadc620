//! Warns when data moves to a server that anyone may read.

use super::client::{Link, Server, Value};

/// For a directory that has left its cluster or its archive.
pub const SETTINGS_NOTE: &str = "The password and the users come with the data. Give the server \
    its other settings, such as --maxmemory.";

/// Whether a new connection needs no login. False if the server does not say.
pub fn is_open(server: &Server) -> bool {
    let user =
        Link::open(server).and_then(|mut it| it.ask(&["ACL", "GETUSER", "default"])?.items());
    let Some(Value::Array(flags)) = user.ok().and_then(|fields| fields.into_iter().nth(1)) else {
        return false;
    };
    ["on", "nopass"].iter().all(|flag| flags.contains(&Value::Text(flag.as_bytes().into())))
}
