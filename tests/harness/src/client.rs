//! A small client: sends commands, reads replies as values.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use runtime::tls::client::{Connector, Stream};

/// Reply timeout, reached only if something hangs.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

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
        let mut line = String::new();
        if self.reader.read_line(&mut line)? == 0 {
            bail!("the connection was closed");
        }
        let line = line.trim_end();
        let (kind, rest) = line.split_at_checked(1).context("an empty line")?;
        Ok(match kind {
            "+" => Value::Simple(rest.into()),
            "-" => Value::Error(rest.into()),
            ":" => Value::Integer(rest.parse()?),
            "_" => Value::Null,
            "$" | "=" => match usize::try_from(rest.parse::<i64>()?) {
                Err(_) => Value::Null,
                Ok(len) => {
                    let mut bytes = vec![0; len + 2];
                    self.reader.read_exact(&mut bytes)?;
                    bytes.truncate(len);
                    Value::Bulk(bytes)
                }
            },
            "*" | "~" | ">" | "%" => match usize::try_from(rest.parse::<i64>()?) {
                Err(_) => Value::Null,
                Ok(len) => {
                    let len = if kind == "%" { len * 2 } else { len };
                    Value::Array((0..len).map(|_| self.read()).collect::<Result<_>>()?)
                }
            },
            _ => bail!("no reply begins like this: {line}"),
        })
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
