//! The watcher's connection to one node. Each has its own thread, so that an unresponsive node
//! delays neither other probes nor the end of the run.

use std::collections::HashMap;
use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};

use crate::load::Access;
use crate::load::links::is_refusal;
use crate::resp::{Value, command};
use crate::routes::Node;

/// Timeout of all queries but the first; the probe then reconnects.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(crate) enum Question {
    /// INFO and `appendfsync`, with this timeout.
    First(Duration),
    Info,
    InfoAndSlots,
}

pub(crate) struct Answer {
    pub info: HashMap<String, String>,
    pub slots: Option<Value>,
}

/// Each question gets one answer, with `index`. The thread ends after the sender is dropped.
pub(crate) fn start(
    index: usize,
    node: Node,
    access: Arc<Access>,
    answers: Sender<(usize, Result<Answer>)>,
) -> Result<Sender<Question>> {
    let (sender, questions) = channel();
    std::thread::Builder::new().name(format!("probe-{index}")).spawn(move || {
        let mut cached = None;
        for question in questions {
            // The watcher may have ended.
            let _ = answers.send((index, query(&mut cached, &node, &access, question)));
        }
    })?;
    Ok(sender)
}

fn query(
    cached: &mut Option<Connection>,
    node: &Node,
    access: &Access,
    question: Question,
) -> Result<Answer> {
    let timeout = if let Question::First(timeout) = question { timeout } else { WAIT_MAX };
    let mut connection =
        cached.take().map_or_else(|| Connection::open(node, access, timeout), Ok)?;
    let mut answer = Answer { info: connection.info()?, slots: None };
    match question {
        Question::First(_) => {
            let has_aof = answer.info.get("aof_enabled").is_some_and(|it| it == "1");
            if has_aof
                && !answer.info.contains_key("durability")
                && let Ok(reply) = connection.call(&command(&["CONFIG", "GET", "appendfsync"]))
                && let [name, value] = reply.elements()
            {
                answer.info.insert(name.text().into(), value.text().into());
            }
            return Ok(answer);
        }
        Question::Info => {}
        Question::InfoAndSlots => {
            answer.slots = Some(connection.call(&command(&["CLUSTER", "SLOTS"]))?);
        }
    }
    *cached = Some(connection);
    Ok(answer)
}

trait Duplex: Read + Write + Send {}

impl<T: Read + Write + Send> Duplex for T {}

/// A blocking connection.
struct Connection(BufReader<Box<dyn Duplex>>);

impl Connection {
    fn open(node: &Node, access: &Access, timeout: Duration) -> Result<Connection> {
        let socket = TcpStream::connect_timeout(&node.address, timeout)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        socket.set_nodelay(true)?;
        let mut connection = Connection(BufReader::new(match &access.tls {
            Some(tls) => Box::new(rustls::StreamOwned::new(tls.begin(&node.host)?, socket)),
            None => Box::new(socket),
        }));
        let hint = match access.tls {
            Some(_) => "no answer over TLS",
            None => "no answer; a port for TLS needs --tls",
        };
        for (index, greeting) in access.greeting.iter().enumerate() {
            match connection.call(greeting).context(hint)? {
                Value::Error(error) if error.starts_with("NOAUTH") => {
                    bail!("it requires a password: set QUORING_PASSWORD, or give --password")
                }
                Value::Error(error) if is_refusal(&error, index + 1 == access.greeting.len()) => {
                    bail!(error)
                }
                _ => {}
            }
        }
        Ok(connection)
    }

    fn call(&mut self, request: &[u8]) -> Result<Value> {
        let sent = self.0.get_mut().write_all(request).map_err(Into::into);
        sent.and_then(|()| Value::read(&mut self.0, 8)).map_err(|error| {
            match error.downcast_ref().map(std::io::Error::kind) {
                Some(std::io::ErrorKind::WouldBlock) => anyhow!("timed out"),
                _ => error,
            }
        })
    }

    /// Empty if the user lacks permission.
    fn info(&mut self) -> Result<HashMap<String, String>> {
        let reply = self.call(&command(&["INFO"]))?;
        let fields = reply.text().lines().filter_map(|line| line.split_once(':'));
        Ok(fields.map(|(name, value)| (name.into(), value.into())).collect())
    }
}
