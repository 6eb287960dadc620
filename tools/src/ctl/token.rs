//! `quoring-ctl token`: replaces the cluster token in a stopped node's directory. The token comes
//! from a file or standard input, never the command line, where others could see it.

use std::io::{IsTerminal, Read, Write};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use base::directory::identity::Identity;
use storage::offline::replace_token;

use super::encryption::KeyFlags;
use super::owner::write_as_owner_of;

/// A longer file is assumed to be the wrong one.
const TOKEN_BYTES_MAX: u64 = 4096;

pub fn replace(
    directory: &Path,
    file: Option<&Path>,
    key: &KeyFlags,
    out: &mut impl Write,
) -> Result<bool> {
    let shown = directory.display();
    // A wrong directory is reported before the token is asked for.
    Identity::load(directory).map_err(|error| anyhow::anyhow!("{error}"))?;
    let token = read_token(file, "--file")?;
    let keyring = key.unlock(directory)?;
    write_as_owner_of(directory)?;
    let identity = replace_token(directory, &token, keyring)
        .map_err(|error| anyhow::anyhow!("{shown}: {error}"))?;
    writeln!(
        out,
        "node {} has the new token from its next start on. Start it, with that token wherever \
         --cluster-token is named, and wait until it is connected; then do the same at the next \
         node. The old token stays valid until all nodes have the new one",
        identity.node
    )?;
    Ok(true)
}

/// `flag` names the file on the command line.
pub(super) fn read_token(file: Option<&Path>, flag: &str) -> Result<String> {
    let mut bytes = Vec::new();
    match file {
        Some(path) => {
            let file = std::fs::File::open(path).with_context(|| path.display().to_string())?;
            file.take(TOKEN_BYTES_MAX + 1).read_to_end(&mut bytes)
        }
        None if std::io::stdin().is_terminal() => bail!(
            "pass the new token with {flag} FILE or on standard input. To generate one: openssl \
             rand -hex 16 > FILE"
        ),
        None => std::io::stdin().take(TOKEN_BYTES_MAX + 1).read_to_end(&mut bytes),
    }
    .context("the token cannot be read")?;
    let text = base::text::decode(&bytes).context("the token cannot be read")?;
    let token = text.trim();
    if token.len() as u64 > TOKEN_BYTES_MAX || token.contains('\n') {
        bail!("a token is one line of at most {TOKEN_BYTES_MAX} bytes");
    }
    Ok(token.to_owned())
}
