//! Finds out what a server lets its users see: too much for a copy, or too little for a scan.

use anyhow::{Context, Result, bail};
use engine::command::scan::HIDES_KEYS;

use super::client::{Link, Server, UNEXPECTED, Value, is_transient, refusal_of};

/// For a directory that has left its cluster or its archive.
pub(crate) const SETTINGS_NOTE: &str = "The password and the users come with the data. Give the \
    server its other settings, such as --maxmemory.";

/// Whether a new connection needs no login. False if the server does not say.
pub(crate) fn is_open(server: &Server) -> bool {
    Link::open(server).and_then(|mut link| needs_no_login(&mut link)).unwrap_or(false)
}

pub(crate) fn needs_no_login(link: &mut Link) -> Result<bool> {
    let fields = link.ask(&["ACL", "GETUSER", "default"])?.items()?;
    let flags = fields.into_iter().nth(1).context(UNEXPECTED)?.items()?;
    Ok(["on", "nopass"].iter().all(|flag| flags.contains(&Value::Text(flag.as_bytes().into()))))
}

/// A scan that fails if its user's key patterns hide any key of the selected database.
pub(crate) const SCAN_PROBE: [&str; 5] = ["SCAN", "0", "COUNT", "1", "STRICT"];

/// Judges the reply to a scan with STRICT. A server that lacks the option hides no key, and any
/// other refusal shows at the real scan.
pub(crate) fn require_visible(reply: Result<Value>) -> Result<()> {
    let Err(error) = reply else { return Ok(()) };
    match refusal_of(&error) {
        Some(HIDES_KEYS) => bail!(
            "the user's key patterns may hide keys that this command must see. Use a user with \
             %R~*"
        ),
        Some(_) if !is_transient(&error) => Ok(()),
        _ => Err(error),
    }
}
