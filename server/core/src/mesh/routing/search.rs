//! The messages of a search query between the client's core and the others.

use std::sync::Arc;

use engine::args::OwnedArgs;
use engine::reply::Protocol;
use search::request::Request;
use search::rows::{Cell, Partial};

use crate::mesh::kinds::SEARCH_RESULT;
use crate::mesh::lead::LeaderEpoch;

/// The error with which a node asks another to send its request again.
pub(crate) const RETRY_ERROR: &str = "TRYAGAIN the node does not run this query";

pub enum SearchMessage {
    /// Each shard of the receiver answers with a `Result`. For FT.INFO, so does the core itself.
    Run {
        origin: u16,
        id: u64,
        query: Arc<Query>,
    },
    Result {
        id: u64,
        result: Result<Partial, Failure>,
    },
    /// The query has ended without the receiver's results.
    Cancel {
        origin: u16,
        id: u64,
    },
    /// The receiver answers with a `Reply`.
    Cursor {
        origin: u16,
        id: u64,
        request: CursorRequest,
    },
    Reply {
        id: u64,
        result: Result<Vec<u8>, Failure>,
    },
    /// To the coordinator: a cursor of the TEMPORARY index of this name was read.
    IndexUsed(Vec<u8>),
}

/// One pass over all shards.
#[derive(Clone)]
pub struct Query {
    pub request: Arc<Request>,
    /// Other nodes parse the command again.
    pub command: Arc<OwnedArgs>,
    /// The result of the first pass, if the request has two.
    pub statistics: Vec<f64>,
    pub epoch: LeaderEpoch,
    pub reads_replica: bool,
    pub deadline_ns: u64,
}

pub enum Failure {
    Error(String),
    /// The leader or the index has changed, so the command is admitted again.
    Retry,
}

pub struct CursorRequest {
    pub cursor: i64,
    /// The id of the index for which the client's permissions were checked.
    pub index_id: u64,
    pub protocol: Protocol,
    pub count: Option<usize>,
    pub is_deletion: bool,
}

impl<T: Into<String>> From<T> for Failure {
    fn from(text: T) -> Failure {
        Failure::Error(text.into())
    }
}

/// The message that answers another node's request with an error.
pub(crate) fn error_message(id: [u8; 8], text: &str) -> Vec<u8> {
    let mut message = id.to_vec();
    Cell::Null.put(&mut message);
    Cell::Text(text.as_bytes()).put(&mut message);
    message.push(SEARCH_RESULT);
    message
}
