//! The runtime with real sockets, threads and files, and small machines of its own: each test once
//! with the backend that a server would choose, and once with epoll.
//! No sleeps: clients block on sockets with a time limit, machines report through channels.

#[path = "tests"]
mod chosen {
    mod files;
    mod links;
    mod machines;
    mod mesh;
    mod network;
    mod side;
    mod stand_ins;

    use super::{Config, Sizes, WAIT_MAX, check_echo, connect, pattern};

    fn config(cores: usize) -> Config {
        super::config(*super::CHOSEN, cores)
    }

    fn config_with(cores: usize, change: impl FnOnce(&mut Sizes)) -> Config {
        super::config_with(*super::CHOSEN, cores, change)
    }
}

#[path = "tests"]
#[allow(clippy::duplicate_mod)] // That is what it is for.
mod epoll {
    mod files;
    mod links;
    mod machines;
    mod mesh;
    mod network;
    mod side;
    mod stand_ins;

    const IO: super::Io = super::Io::Epoll;
    use super::{Config, Sizes, WAIT_MAX, check_echo, connect, pattern};

    fn config(cores: usize) -> Config {
        super::config(IO, cores)
    }

    fn config_with(cores: usize, change: impl FnOnce(&mut Sizes)) -> Config {
        super::config_with(IO, cores, change)
    }
}

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::LazyLock;
use std::time::Duration;

use super::config::{Config, Io, Sizes};

/// No wait of these tests is longer; reaching it is a failure.
const WAIT_MAX: Duration = Duration::from_secs(60);

static CHOSEN: LazyLock<Io> = LazyLock::new(|| crate::choice::settle_io(None, 1).unwrap());

#[test]
#[ignore = "needs io_uring; without it the `chosen` tests use epoll too"]
fn chosen_backend_is_io_uring() {
    assert_eq!(*CHOSEN, Io::Uring);
}

fn config(io: Io, cores: usize) -> Config {
    Config { io, cores: Some(cores), ..Config::default() }
}

fn config_with(io: Io, cores: usize, change: impl FnOnce(&mut Sizes)) -> Config {
    let mut config = config(io, cores);
    change(&mut config.sizes);
    config
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
    stream.set_write_timeout(Some(WAIT_MAX)).unwrap();
    stream
}

/// Bytes that differ from place to place, so that a lost or doubled piece shows.
fn pattern(len: usize, seed: u64) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    (0..len)
        .map(|_| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state as u8
        })
        .collect()
}

fn check_echo(stream: &mut TcpStream, bytes: &[u8]) {
    stream.write_all(bytes).unwrap();
    let mut back = vec![0; bytes.len()];
    stream.read_exact(&mut back).unwrap();
    assert!(back == bytes, "the echo differs");
}
