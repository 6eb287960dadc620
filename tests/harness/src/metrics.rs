//! A client of the metrics port.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::ports::Port;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The status and the body of the response to these bytes.
pub fn exchange(port: &Port, request: &[u8]) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect(("127.0.0.1", port.number))?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.write_all(request)?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    Ok((head.split(' ').nth(1).context("no status")?.parse()?, body.into()))
}

pub fn get(port: &Port, path: &str) -> Result<(u16, String)> {
    exchange(port, format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes())
}

/// Polls a page until its body contains all `parts`.
pub fn await_page(port: &Port, path: &str, parts: &[&str]) -> Result<String> {
    let began = Instant::now();
    loop {
        let (_, body) = get(port, path)?;
        match parts.iter().find(|part| !body.contains(**part)) {
            None => return Ok(body),
            Some(part) if began.elapsed() > WAIT_TIMEOUT => bail!("no {part} in {path}: {body}"),
            Some(_) => std::thread::sleep(Duration::from_millis(20)),
        }
    }
}
