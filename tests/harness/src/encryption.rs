//! The switch `QUORING_TEST_ENCRYPTION=1`: every server under test encrypts its files, and so does
//! every simulated node. A test that names a key of its own keeps that.
//! The value `links` also gives every simulated cluster a token and encrypted links.

use std::cell::Cell;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use base::config::encryption::{Encryption, KeySource};
use base::directory::identity::Identity;
use replication::cipher::Keyring;
use storage::keys::unlock;
use storage::offline;

pub const KEY_VARIABLE: &str = "QUORING_ENCRYPTION_KEY";

const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f\n";

thread_local! {
    static IS_EXEMPT: Cell<bool> = const { Cell::new(false) };
}

static SWITCH: LazyLock<String> =
    LazyLock::new(|| std::env::var("QUORING_TEST_ENCRYPTION").unwrap_or_default());

/// Whether servers started by this thread must encrypt their files.
pub fn is_on() -> bool {
    matches!(SWITCH.as_str(), "1" | "links") && !IS_EXEMPT.get()
}

/// Whether a simulated cluster must encrypt its links. Real nodes always do.
pub fn covers_links() -> bool {
    is_on() && *SWITCH == "links"
}

/// A guard that disables the switch on this thread.
#[must_use]
pub struct Exemption(bool);

/// For a test that is about plain files.
pub fn exempt(reason: &str) -> Exemption {
    if is_on() {
        println!("exempt from QUORING_TEST_ENCRYPTION: {reason}");
    }
    Exemption(IS_EXEMPT.replace(true))
}

impl Drop for Exemption {
    fn drop(&mut self) {
        IS_EXEMPT.set(self.0);
    }
}

/// The value of `--encryption-key`, if the switch is on.
pub(crate) fn key_source() -> Option<&'static str> {
    static SOURCE: LazyLock<String> = LazyLock::new(|| write_key().expect("a file for the key"));
    is_on().then(|| SOURCE.as_str())
}

/// Gives the key to a command that runs the server or `quoring-ctl`, if the switch is on.
pub fn give_key(command: &mut Command) -> &mut Command {
    let has_key = command.get_envs().any(|(name, _)| name == KEY_VARIABLE);
    command.envs(key_source().filter(|_| !has_key).map(|source| (KEY_VARIABLE, source)))
}

/// The data keys of a directory; none if the switch is off.
pub(crate) fn keyring_of(directory: &Path) -> Result<Keyring, String> {
    let key = KeySource::parse_setting(key_source().unwrap_or_default())?;
    unlock(directory, &Encryption { key, ..Encryption::default() })
}

/// Loads a node's identity, including the cluster's keys, encrypted or not.
pub fn identity_of(directory: &Path) -> Result<Identity, String> {
    let mut identity = Identity::load(directory)?;
    identity.unlock(keyring_of(directory)?).map(|()| identity)
}

/// As `quoring-ctl token`.
pub fn replace_token(directory: &Path, token: &str) -> Result<Identity, String> {
    offline::replace_token(directory, token, keyring_of(directory)?)
        .map_err(|error| error.to_string())
}

/// All runs of one user share the file. Some tests run the server as another user.
fn write_key() -> std::io::Result<String> {
    let user = rustix::process::getuid().as_raw();
    let path = std::env::temp_dir().join(format!("quoring-tests-{user}.key"));
    let draft = tempfile::NamedTempFile::new()?;
    std::fs::write(&draft, KEY)?;
    std::fs::set_permissions(&draft, PermissionsExt::from_mode(0o644))?;
    draft.persist(&path)?;
    Ok(format!("file:{}", path.display()))
}
