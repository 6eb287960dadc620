//! The Unix socket for clients. The first core accepts them, and deals them out like all others.
//!
//! Invariant: no file is removed except a socket on which nobody listens.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketAddrUnix, SocketFlags, SocketType};

use super::limits::LISTEN_BACKLOG;
use super::socket::{Listening, bind_with_retries};

/// Linux takes one byte more, but clients need that for a terminator.
const PATH_BYTES_MAX: usize = 107;

/// Removes the socket's file when dropped, which must be after the cores have ended.
pub struct SocketFile(PathBuf);

impl SocketFile {
    /// Finds the mistakes in a path that need no attempt to listen.
    pub fn check_path(path: &Path) -> io::Result<()> {
        let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
        let mistake = if path.as_os_str().len() > PATH_BYTES_MAX {
            format!("the path has more than {PATH_BYTES_MAX} bytes")
        } else if parent.is_some_and(|it| it.try_exists().is_ok_and(|exists| !exists)) {
            "its directory does not exist".into()
        } else if path.symlink_metadata().is_ok_and(|file| !file.file_type().is_socket()) {
            "a file that is not a socket has this name".into()
        } else {
            return Ok(());
        };
        Err(io::Error::other(mistake))
    }

    /// Adds a listener to `listening`. With a `mode` of 0 the umask decides.
    pub fn listen(path: &Path, mode: u32, listening: &Listening) -> io::Result<SocketFile> {
        SocketFile::check_path(path)?;
        let address = SocketAddrUnix::new(path)?;
        let fd = bind_with_retries(|| {
            remove_if_abandoned(path);
            let fd = stream_socket(SocketFlags::empty())?;
            net::bind(&fd, &address).map(|()| fd)
        })?;
        let file = SocketFile(path.into());
        // Nobody can connect before `listen`, so nobody does under the wrong mode.
        if mode != 0 {
            fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
        net::listen(&fd, LISTEN_BACKLOG)?;
        *listening.unix_listener() = Some(fd);
        Ok(file)
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        remove_if_abandoned(&self.0);
    }
}

fn remove_if_abandoned(path: &Path) {
    let connect =
        || net::connect(stream_socket(SocketFlags::NONBLOCK)?, &SocketAddrUnix::new(path)?);
    let is_socket = path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket());
    if is_socket && connect() == Err(Errno::CONNREFUSED) {
        // If it stays, the next bind reports that.
        let _ = fs::remove_file(path);
    }
}

fn stream_socket(flags: SocketFlags) -> Result<OwnedFd, Errno> {
    net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags | SocketFlags::CLOEXEC, None)
}
