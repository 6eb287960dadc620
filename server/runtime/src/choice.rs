//! The choice between io_uring and epoll, made once at startup.
//!
//! JUSTIFICATION: a trial registers buffers with a ring, as a core does.
#![allow(unsafe_code)]

use super::buffers::Buffers;
use super::config::{Io, Sizes};
use super::error::RuntimeError;
use super::ring::Ring;
use super::timer::Wait;

/// Chooses the I/O backend: the requested one, or else io_uring if it works for all cores. Lets
/// startup fail before it changes anything.
pub fn settle_io(requested: Option<Io>, cores: usize) -> Result<Io, RuntimeError> {
    if requested == Some(Io::Epoll) {
        return Ok(Io::Epoll);
    }
    match try_rings(cores) {
        Ok(()) => Ok(Io::Uring),
        Err(error) if requested.is_none() && error.is_lack_of_io_uring() => {
            tracing::warn!("falling back to epoll: same guarantees, similar speed. {error}");
            Ok(Io::Epoll)
        }
        Err(error) => Err(error),
    }
}

/// Creates and drops the rings of all cores together, since they share the locked-memory limit.
fn try_rings(cores: usize) -> Result<(), RuntimeError> {
    let sizes = Sizes::for_cores(cores);
    let mut rings = Vec::new();
    for _ in 0..cores {
        let mut ring = Ring::new(Io::Uring, &sizes)?;
        // SAFETY: the tuple drops the ring before the buffers.
        let mut buffers = unsafe { Buffers::new(&ring, sizes.receive_buffers, 1)? };
        // Seccomp may deny any of io_uring's three system calls.
        ring.enter(Wait::No, &mut buffers)?;
        rings.push((ring, buffers));
    }
    Ok(())
}
