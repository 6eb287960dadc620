//! `quoring-ctl rescue`: lets in an operator who is locked out, for one start of one node.

use std::io::Write;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use base::acl::password::Hash;
use base::config::access::{RESCUE_FILE, RESCUE_PURPOSE};
use base::directory::identity::{Identity, random_seeds};

use super::encryption::KeyFlags;
use super::owner::write_as_owner_of;

pub fn rescue(directory: &Path, key: &KeyFlags, out: &mut impl Write) -> Result<bool> {
    Identity::load(directory).map_err(|error| anyhow!("{error}"))?;
    let parts = random_seeds().map_err(|error| anyhow!("{error}"))?;
    let password = parts.map(|part| format!("{part:016x}")).concat();
    let line = format!("{}\n", Hash::of(password.as_bytes())).into_bytes();
    let cipher = key.unlock(directory)?.begin(RESCUE_PURPOSE);
    let stored = cipher.map(|cipher| cipher.encrypt_once(&line)).unwrap_or(line);
    write_as_owner_of(directory)?;
    let path = directory.join(RESCUE_FILE);
    let written = std::fs::File::create(&path).and_then(|mut file| {
        file.write_all(&stored)?;
        file.sync_all()
    });
    written.with_context(|| format!("cannot write {}", path.display()))?;
    writeln!(
        out,
        "Restart this node. Until the restart after that, this login has full access:\nAUTH \
         rescue {password}"
    )?;
    Ok(true)
}
