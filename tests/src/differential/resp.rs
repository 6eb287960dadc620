//! A pipelining connection, whose replies are trees.

use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result};
pub use harness::resp::Node;

use super::step::{Words, encode};

/// Exceeded only if a server hangs.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Connection {
    reader: BufReader<TcpStream>,
}

impl Connection {
    pub fn open(address: SocketAddr) -> Result<Connection> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
        stream.set_nodelay(true)?;
        Ok(Connection { reader: BufReader::with_capacity(1 << 16, stream) })
    }

    pub fn send(&mut self, commands: &[Words]) -> Result<()> {
        let mut bytes = Vec::new();
        commands.iter().for_each(|args| encode(args, &mut bytes));
        Ok(self.reader.get_mut().write_all(&bytes)?)
    }

    pub fn call(&mut self, args: &Words) -> Result<Node> {
        self.send(std::slice::from_ref(args))?;
        self.read()
    }

    pub fn read(&mut self) -> Result<Node> {
        Node::read(&mut self.reader)?.context("the connection was closed")
    }
}
