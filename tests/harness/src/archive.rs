//! Data directories written by earlier releases, with the expected replies for their data.
//! `make.py` and `features.py` in `tests/directories` create and describe the archives.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

/// The released commits that have an archive of `make.py`.
pub const COMMITS: &[&str] = &["553194d", "312513c", "ea21a0a", "bdab2cfc", "65366cce", "d9bc6168"];

/// Reply timeout, reached only if something hangs.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Shown on either side of a difference.
const CONTEXT_BYTES: usize = 120;

/// An unpacked archive.
pub struct Archive(TempDir);

impl Archive {
    pub fn unpack(commit: &str) -> Result<Archive> {
        let file =
            Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../directories/{commit}.tar.xz"));
        let folder = tempfile::tempdir()?;
        let mut plain = tempfile::NamedTempFile::new()?;
        lzma_rs::xz_decompress(&mut &std::fs::read(&file)?[..], &mut plain)?;
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "-xmf"]).arg(plain.path()).current_dir(folder.path());
        ensure!(tar.status().context("tar")?.success(), "cannot unpack {}", file.display());
        Ok(Archive(folder))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Sends the named command file. The replies must equal the expected ones, byte for byte.
    pub fn replay(&self, name: &str, address: SocketAddr) -> Result<()> {
        let commands = std::fs::read(self.path(&format!("{name}.commands")))?;
        let expected = std::fs::read(self.path(&format!("{name}.replies")))?;
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
        let mut got = Vec::new();
        std::thread::scope(|scope| {
            // A send that fails shows as missing replies.
            scope.spawn(|| (&stream).write_all(&commands));
            (&stream).read_to_end(&mut got)
        })?;
        if got == expected {
            return Ok(());
        }
        let common_len = got.iter().zip(&expected).take_while(|(a, b)| a == b).count();
        let excerpt = |bytes: &[u8]| {
            let range = common_len.saturating_sub(CONTEXT_BYTES)
                ..bytes.len().min(common_len + CONTEXT_BYTES);
            bytes[range].escape_ascii().to_string()
        };
        bail!("{name}, byte {common_len}:\n got {}\nwant {}", excerpt(&got), excerpt(&expected))
    }
}
