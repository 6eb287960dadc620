//! A small client: sends commands, reads replies as values.

use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use runtime::tls::client::{Connector, Stream};

use crate::resp::Node;

/// Reply timeout, reached only if something hangs.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// A reply. The maps, sets and pushes of RESP3 are arrays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Simple(String),
    Error(String),
    Integer(i64),
    Bulk(Vec<u8>),
    Null,
    Array(Vec<Value>),
}

impl Value {
    pub fn bulk(text: &str) -> Value {
        Value::Bulk(text.as_bytes().to_vec())
    }

    /// The value flattened to one line.
    pub fn flat(&self) -> String {
        match self {
            Value::Simple(text) | Value::Error(text) => text.clone(),
            Value::Integer(integer) => integer.to_string(),
            Value::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Value::Null => "nil".to_owned(),
            Value::Array(parts) => parts.iter().map(Value::flat).collect::<Vec<_>>().join(" "),
        }
    }

    pub fn ok() -> Value {
        Value::Simple("OK".into())
    }
}

impl TryFrom<Node> for Value {
    type Error = anyhow::Error;

    fn try_from(node: Node) -> Result<Value> {
        Ok(match node {
            Node::Blob(_, bytes) => Value::Bulk(bytes),
            Node::Many(_, items) => {
                Value::Array(items.into_iter().map(Value::try_from).collect::<Result<_>>()?)
            }
            Node::Line(line) => {
                let text = String::from_utf8_lossy(line[1..].trim_ascii_end());
                match line[0] {
                    b'+' => Value::Simple(text.into()),
                    b'-' => Value::Error(text.into()),
                    b':' => Value::Integer(text.parse()?),
                    b'_' | b'$' | b'*' => Value::Null,
                    _ => bail!("no reply begins like this: {}", line.escape_ascii()),
                }
            }
        })
    }
}

pub struct Client {
    reader: BufReader<Stream>,
}

impl Client {
    pub fn connect(address: SocketAddr) -> Result<Client> {
        Client::connect_with(address, None)
    }

    pub fn connect_with(address: SocketAddr, tls: Option<&Connector>) -> Result<Client> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        stream.set_nodelay(true)?;
        let stream = match tls {
            Some(tls) => tls.secure(stream, &address.ip().to_string())?,
            None => Box::new(stream),
        };
        Ok(Client { reader: BufReader::new(stream) })
    }

    pub fn send_raw(&mut self, bytes: &[u8]) -> Result<()> {
        Ok(self.reader.get_mut().write_all(bytes)?)
    }

    pub fn send(&mut self, args: &[&str]) -> Result<()> {
        self.send_raw(&encode(args))
    }

    /// Sends a space-separated command, and returns its reply.
    pub fn run(&mut self, command: &str) -> Result<Value> {
        self.send(&command.split(' ').collect::<Vec<_>>())?;
        self.read()
    }

    /// Repeats a command until its reply contains `part`.
    pub fn await_reply(&mut self, command: &str, part: &str) -> Result<()> {
        let began = Instant::now();
        while !self.run(command)?.flat().contains(part) {
            if began.elapsed() > REPLY_TIMEOUT {
                bail!("{command} never answers {part}");
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// The next reply; an error if the server closed the connection.
    pub fn read(&mut self) -> Result<Value> {
        Node::read(&mut self.reader)?.context("the connection was closed")?.try_into()
    }
}

/// Encodes a command in RESP.
pub fn encode(args: &[&str]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend_from_slice(format!("${}\r\n{arg}\r\n", arg.len()).as_bytes());
    }
    bytes
}
