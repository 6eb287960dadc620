//! A TCP proxy on loopback that records traffic, and flips a bit on demand.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Result;

/// The address of proxied servers. The proxy listens on the same ports of 127.0.0.1.
pub const BEHIND: &str = "127.0.0.2";
/// Longer than any message of a handshake.
const FLIPPED_BYTES_MIN: usize = 4096;

#[derive(Default)]
pub struct Proxy {
    shared: Arc<Shared>,
    addresses: Vec<SocketAddr>,
}

#[derive(Default)]
struct Shared {
    /// One for each connection and direction.
    streams: Mutex<Vec<Vec<u8>>>,
    flips_next_chunk: AtomicBool,
    is_shut_down: AtomicBool,
}

impl Proxy {
    pub fn add(&mut self, port: u16) -> Result<()> {
        let (listener, shared) = (TcpListener::bind(("127.0.0.1", port))?, self.shared.clone());
        self.addresses.push(listener.local_addr()?);
        std::thread::spawn(move || {
            let incoming = listener.incoming().flatten();
            for client in incoming.take_while(|_| !shared.is_shut_down.load(Ordering::Relaxed)) {
                let Ok(server) = TcpStream::connect((BEHIND, port)) else { continue };
                let (client, server) = (Arc::new(client), Arc::new(server));
                for (from, to) in [(client.clone(), server.clone()), (server, client)] {
                    let shared = shared.clone();
                    std::thread::spawn(move || shared.forward(&from, &to));
                }
            }
        });
        Ok(())
    }

    /// Takes the traffic recorded since the last call.
    pub fn take(&self) -> Vec<Vec<u8>> {
        self.shared.streams().iter_mut().map(std::mem::take).collect()
    }

    /// Corrupts the next long chunk, in either direction.
    pub fn flip_a_bit(&self) {
        self.shared.flips_next_chunk.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    fn streams(&self) -> std::sync::MutexGuard<'_, Vec<Vec<u8>>> {
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn forward(&self, mut from: &TcpStream, mut to: &TcpStream) {
        let index = {
            let mut streams = self.streams();
            streams.push(Vec::new());
            streams.len() - 1
        };
        let (mut bytes, _) = (vec![0; 64 << 10], to.set_nodelay(true));
        while let Ok(len @ 1..) = from.read(&mut bytes) {
            self.streams()[index].extend_from_slice(&bytes[..len]);
            if len >= FLIPPED_BYTES_MIN && self.flips_next_chunk.swap(false, Ordering::Relaxed) {
                bytes[len / 2] ^= 1;
            }
            if to.write_all(&bytes[..len]).is_err() {
                break;
            }
        }
        // The other side may be gone.
        let _ = to.shutdown(Shutdown::Write);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.is_shut_down.store(true, Ordering::Relaxed);
        // Wake each listener, so that it exits.
        self.addresses.iter().for_each(|address| drop(TcpStream::connect(address)));
    }
}
