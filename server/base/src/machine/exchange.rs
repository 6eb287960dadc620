//! Commands for another server, and their outcome. A core orders the exchange, and a thread beside
//! it does the talking. Plain data.

use std::any::Any;

use super::io::ConnId;

/// An open connection. A core only keeps it, or drops it, which closes it.
pub type Socket = Box<dyn Any + Send>;

/// Encoded commands, each of which is answered with one line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Commands {
    pub bytes: Vec<u8>,
    pub count: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub host: String,
    pub port: u16,
    /// These must all succeed on a new connection before anything else is sent.
    pub greeting: Commands,
}

#[derive(Debug)]
pub struct Exchange {
    pub client: ConnId,
    pub target: Target,
    /// Left by an earlier exchange with the same target.
    pub socket: Option<Socket>,
    pub commands: Commands,
    /// The longest time without progress.
    pub timeout_ms: u64,
    pub outcome: Outcome,
}

#[derive(Debug, Default)]
pub struct Outcome {
    /// For each command that was answered, whether the answer was OK.
    pub confirmed: Vec<bool>,
    /// The first one.
    pub failure: Option<Failure>,
}

#[derive(Debug)]
pub enum Failure {
    Connecting,
    Writing,
    Reading,
    /// The text of an error reply.
    Refused(Vec<u8>),
}
