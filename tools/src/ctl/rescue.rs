//! `quoring-ctl rescue`: lets in an operator who is locked out, for one start of one node.

use std::io::Write;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use server::acl::password::Hash;
use server::config::access::RESCUE_FILE;
use server::storage::identity::{Identity, random_seeds};

use super::owner::write_as_owner_of;

pub fn rescue(directory: &Path, out: &mut impl Write) -> Result<bool> {
    Identity::load(directory).map_err(|error| anyhow!("{error}"))?;
    let parts = random_seeds().map_err(|error| anyhow!("{error}"))?;
    let password = parts.map(|part| format!("{part:016x}")).concat();
    write_as_owner_of(directory)?;
    let path = directory.join(RESCUE_FILE);
    let written = std::fs::File::create(&path).and_then(|mut file| {
        file.write_all(format!("{}\n", Hash::of(password.as_bytes())).as_bytes())?;
        file.sync_all()
    });
    written.with_context(|| format!("cannot write {}", path.display()))?;
    writeln!(
        out,
        "Restart this node. Until the start after that, this login may do everything there:\n\
         AUTH rescue {password}"
    )?;
    Ok(true)
}
