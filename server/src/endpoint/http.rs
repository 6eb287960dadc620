//! A non-blocking connection to the metrics port. It serves one HTTP/1 request and closes.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use base::limits::{METRICS_EXCHANGE_MS_MAX, METRICS_REQUEST_BYTES_MAX};
use rustix::event::{PollFd, PollFlags};

const PATHS: &str = "this port speaks plain HTTP: GET /metrics, /healthz, /readyz or /syncedz";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Metrics,
    Health,
    Readiness,
    Synced,
}

pub struct Response {
    pub status: &'static str,
    pub body: String,
}

impl Response {
    pub fn line(status: &'static str, text: &str) -> Response {
        Response { status, body: format!("{text}\n") }
    }
}

pub struct Exchange {
    stream: TcpStream,
    state: State,
    /// HEAD: the response has no body.
    is_head: bool,
    deadline: Instant,
}

enum State {
    Reading(Vec<u8>),
    Waiting(Route),
    /// The response, and the number of bytes sent.
    Writing(Vec<u8>, usize),
    /// Reading until the client closes: closing with unread bytes would discard the response.
    Draining,
}

impl Exchange {
    pub fn new(stream: TcpStream) -> Option<Exchange> {
        stream.set_nonblocking(true).ok()?;
        let deadline = Instant::now() + Duration::from_millis(METRICS_EXCHANGE_MS_MAX);
        Some(Exchange { stream, state: State::Reading(Vec::new()), is_head: false, deadline })
    }

    pub(crate) fn interest(&self) -> Option<PollFd<'_>> {
        match self.state {
            State::Reading(_) | State::Draining => Some(PollFd::new(&self.stream, PollFlags::IN)),
            State::Writing(..) => Some(PollFd::new(&self.stream, PollFlags::OUT)),
            State::Waiting(_) => None,
        }
    }

    /// The requested route, while its response is pending.
    pub fn awaited(&self) -> Option<Route> {
        if let State::Waiting(route) = self.state { Some(route) } else { None }
    }

    pub(crate) fn respond(&mut self, Response { status, body }: &Response) {
        let mut text = format!(
            "HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\n\
             Content-Length: {}\r\nAllow: GET, HEAD\r\nCache-Control: no-store\r\n\
             Connection: close\r\n\r\n",
            body.len()
        );
        if !self.is_head {
            text += body;
        }
        self.state = State::Writing(text.into_bytes(), 0);
    }

    /// Reads or writes once. Returns false if the connection should be closed.
    pub fn advance(&mut self, now: Instant) -> bool {
        let keep_open = self.transfer().unwrap_or_else(|error| {
            matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
        });
        keep_open && now < self.deadline
    }

    fn transfer(&mut self) -> std::io::Result<bool> {
        let mut buffer = [0; 4096];
        match &mut self.state {
            State::Reading(request) => {
                let count = self.stream.read(&mut buffer)?;
                request.extend_from_slice(&buffer[..count]);
                self.is_head = request.starts_with(b"HEAD ");
                match parse(request) {
                    Ok(Some(route)) => self.state = State::Waiting(route),
                    Ok(None) => return Ok(count > 0),
                    Err(status) => self.respond(&Response::line(status, PATHS)),
                }
            }
            State::Waiting(_) => {}
            State::Writing(response, sent) => {
                *sent += self.stream.write(&response[*sent..])?;
                if *sent == response.len() {
                    self.stream.shutdown(Shutdown::Write)?;
                    self.state = State::Draining;
                }
            }
            State::Draining => return Ok(self.stream.read(&mut buffer)? > 0),
        }
        Ok(true)
    }
}

/// Returns `None` for an incomplete request, and the HTTP status for a rejected one.
pub fn parse(request: &[u8]) -> Result<Option<Route>, &'static str> {
    const MALFORMED: &str = "400 Bad Request";
    // For example a TLS ClientHello or a RESP command.
    if request.first().is_some_and(|byte| !byte.is_ascii_uppercase()) {
        return Err(MALFORMED);
    }
    let head = String::from_utf8_lossy(&request[..request.len().min(METRICS_REQUEST_BYTES_MAX)]);
    let words = head.split_once('\n').map(|(line, _)| line.split_whitespace().collect::<Vec<_>>());
    let request_line = match words.as_deref() {
        Some([method, target, version]) if version.starts_with("HTTP/1.") => {
            Some((*method, *target))
        }
        Some(_) => return Err(MALFORMED),
        None => None,
    };
    let is_complete = head.contains("\n\r\n") || head.contains("\n\n");
    match request_line.filter(|_| is_complete) {
        None if request.len() >= METRICS_REQUEST_BYTES_MAX => {
            Err("431 Request Header Fields Too Large")
        }
        None => Ok(None),
        Some(("GET" | "HEAD", target)) => match target.split('?').next() {
            Some("/metrics") => Ok(Some(Route::Metrics)),
            Some("/healthz") => Ok(Some(Route::Health)),
            Some("/readyz") => Ok(Some(Route::Readiness)),
            Some("/syncedz") => Ok(Some(Route::Synced)),
            _ => Err("404 Not Found"),
        },
        Some(_) => Err("405 Method Not Allowed"),
    }
}
