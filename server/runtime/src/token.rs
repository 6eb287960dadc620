//! I/O completions and their tokens. A token identifies an operation in io_uring's 64-bit user
//! data, and must never hold a pointer.

use std::net::SocketAddr;

use io_uring::cqueue;
use io_uring::types::Timespec;
use rustix::net::SocketAddrAny;
use rustix::net::addr::SocketAddrArg;

/// Kinds of operations. The discriminants only have to differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// Multishot accept; the index is the listener's.
    Accept = 1,
    /// Multishot receive; index and generation are the connection's.
    Receive = 2,
    /// Send; index and generation are the connection's.
    Send = 3,
    /// Cancellation of another operation: its own end is of no interest.
    Cancel = 4,
    /// A read of this core's eventfd.
    Event = 5,
    /// A message ring wake-up, on the woken core and, if it failed, on the waking one.
    Wake = 6,
    /// A step of a file operation; the index is its slot's.
    File = 7,
    /// Connect; index and generation are the dial's.
    Connect = 8,
    /// A connect's timeout; same index and generation.
    ConnectTimeout = 9,
}

/// `kind` in 8 bits, generation modulo 2^24, index in 32.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    pub kind: Kind,
    pub generation: u32,
    pub index: u32,
}

pub(crate) const GENERATION_MASK: u32 = (1 << 24) - 1;

impl Token {
    pub fn new(kind: Kind, generation: u32, index: u32) -> Self {
        Self { kind, generation: generation & GENERATION_MASK, index }
    }

    pub fn pack(self) -> u64 {
        (u64::from(self.kind as u8) << 56)
            | (u64::from(self.generation) << 32)
            | u64::from(self.index)
    }

    /// `None` for a value that `pack` never makes.
    pub fn unpack(value: u64) -> Option<Self> {
        let kind = match (value >> 56) as u8 {
            1 => Kind::Accept,
            2 => Kind::Receive,
            3 => Kind::Send,
            4 => Kind::Cancel,
            5 => Kind::Event,
            6 => Kind::Wake,
            7 => Kind::File,
            8 => Kind::Connect,
            9 => Kind::ConnectTimeout,
            _ => return None,
        };
        let generation = (value >> 32) as u32 & GENERATION_MASK;
        Some(Self { kind, generation, index: value as u32 })
    }
}

/// `IORING_CQE_F_MORE`: more completions follow.
const MORE: u32 = 1 << 1;

/// The upper half names a buffer: `IORING_CQE_F_BUFFER`.
const BUFFER: u32 = 1;

#[derive(Clone, Copy, Debug)]
pub struct Completion {
    pub user_data: u64,
    pub result: i32,
    pub flags: u32,
}

impl Completion {
    /// An operation's final completion.
    pub fn last(token: Token, result: i32) -> Completion {
        Completion { user_data: token.pack(), result, flags: 0 }
    }

    /// A non-final multishot completion, with its buffer.
    pub fn one(token: Token, result: i32, buffer: Option<u16>) -> Completion {
        let buffer = buffer.map_or(0, |id| u32::from(id) << 16 | BUFFER);
        Completion { user_data: token.pack(), result, flags: MORE | buffer }
    }

    /// Whether more completions follow.
    pub fn more(&self) -> bool {
        cqueue::more(self.flags)
    }

    pub fn buffer(&self) -> Option<u16> {
        cqueue::buffer_select(self.flags)
    }
}

/// Where to connect to, and how long that may take.
pub(crate) struct Target {
    address: SocketAddrAny,
    pub limit: Timespec,
    pub limit_ns: u64,
}

impl Target {
    pub(crate) fn new(address: SocketAddr, limit_ns: u64) -> Target {
        let (s, ns) = (limit_ns / 1_000_000_000, (limit_ns % 1_000_000_000) as u32);
        let limit = Timespec::new().sec(s).nsec(ns);
        Target { address: address.as_any(), limit, limit_ns }
    }

    /// The address arguments for `connect`.
    pub(crate) fn address(&self) -> (*const libc::sockaddr, libc::socklen_t) {
        (self.address.as_ptr().cast(), self.address.addr_len() as libc::socklen_t)
    }
}
