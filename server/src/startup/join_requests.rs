//! The peer-port protocol of a server that has not joined a cluster yet. Both sides first prove
//! that they have the cluster token, without revealing it. Outgoing requests block.

use std::io::ErrorKind;
use std::net::ToSocketAddrs;
use std::time::Duration;

use base::config::cluster::Token;
use base::directory::identity::random;
use base::refusal::RefusalKind;
use replication::link::hello::FIRST_BYTES;
use replication::link::join_protocol::{JoinRequest, JoinResponse, Welcome};
use replication::link::proof::{
    Exchange, Greeting, Key, Kind, ONLY_ASKS, PROOFS_BYTES, REFUSAL, Side, take,
};
use runtime::tls::NodeTls;
use server_core::links::{FOR_NODES, is_of_client};

use super::call::Call;
use super::peer_sessions::PeerSession;

/// Intervals between rounds of requests to peers, and between polls of incoming connections.
pub(crate) const ASK_PERIOD: Duration = Duration::from_millis(300);
pub(crate) const LOOK_PERIOD: Duration = Duration::from_millis(20);

const OTHER_TOKEN: &str = RefusalKind::OtherToken.text();

/// The cluster that a queried peer belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerCluster {
    pub cluster: u128,
    /// Derived from the token. `None` if the cluster id is a hash of the token.
    pub key: Option<Key>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AskError {
    /// The peer is unreachable.
    Unreached(String),
    /// The peer has another cluster token.
    OtherToken(String),
    /// The peer is reachable but gave no usable answer.
    Refused(String),
}

impl AskError {
    pub(crate) fn why(self) -> String {
        match self {
            AskError::Unreached(why) | AskError::OtherToken(why) | AskError::Refused(why) => why,
        }
    }
}

/// The reply to a join request.
pub(crate) enum Reply {
    Wait(String),
    /// Like `Wait`, from a member of an existing cluster.
    WaitForCluster(String),
    Welcome(PeerCluster, Welcome),
    /// See [`JoinResponse::TryArchive`].
    TryArchive(Vec<u8>),
}

/// Asks the peer at `name` for its cluster. `None` if the peer has no cluster yet.
pub(crate) fn ask_cluster(
    name: &str,
    token: &Token,
    tls: Option<&NodeTls>,
    node: u64,
) -> Result<Option<PeerCluster>, AskError> {
    let (key, answer) = send_request(name, token, tls, node, &ONLY_ASKS)?;
    Ok(match answer {
        JoinResponse::Cluster(cluster) => {
            Some(PeerCluster { cluster: u128::from_le_bytes(cluster), key })
        }
        _ => None,
    })
}

pub(super) fn ask_encoded(
    name: &str,
    token: &Token,
    tls: Option<&NodeTls>,
    request: &[u8; FIRST_BYTES],
) -> Result<Reply, AskError> {
    match send_request(name, token, tls, 0, request)?.1 {
        JoinResponse::Wait(why) => Ok(match ask_cluster(name, token, tls, 0) {
            Ok(Some(_)) => Reply::WaitForCluster(format!(
                "{} {name} replied: {why}",
                RefusalKind::NotAdmitted.text()
            )),
            _ => Reply::Wait(why),
        }),
        JoinResponse::TryArchive(settings) => Ok(Reply::TryArchive(settings)),
        JoinResponse::Welcome(welcome) => {
            let found = ask_cluster(name, token, tls, 0)?;
            let found = found.ok_or_else(|| AskError::Refused(format!("{name} has no cluster")))?;
            Ok(Reply::Welcome(found, welcome))
        }
        JoinResponse::Cluster(_) => {
            Err(AskError::Refused(format!("{name} answered a different request")))
        }
    }
}

/// Sends `message` to the peer at `name`, once both have proven that they have the token. Returns
/// the answer, and the token's key if the cluster has one.
fn send_request(
    name: &str,
    token: &Token,
    tls: Option<&NodeTls>,
    node: u64,
    message: &[u8; FIRST_BYTES],
) -> Result<(Option<Key>, JoinResponse), AskError> {
    let unreached = |error: std::io::Error| AskError::Unreached(format!("{name}: {error}"));
    let refused = |why: &str| AskError::Refused(format!("{name} {why}"));
    let no_reply = |error: std::io::Error| match error.kind() {
        ErrorKind::TimedOut | ErrorKind::WouldBlock => refused("did not answer in time"),
        ErrorKind::InvalidData => AskError::Refused(format!("{name}: {error}")),
        _ => refused(
            "closed the connection without a reply: it is still starting, or it is not a Quoring \
             node, or runs a release before 0.6.0. If this lasts, check the address, or upgrade it",
        ),
    };
    let mut call = connect(name).map_err(unreached)?;
    let binding = tls.map(|tls| call.secure(tls)).transpose().map_err(no_reply)?;
    let local_greeting = greeting(node, tls.is_some()).map_err(AskError::Refused)?;
    let caller = local_greeting.encode(Side::Caller);
    call.send(&caller).map_err(no_reply)?;
    let called = call.read_next().map_err(no_reply)?;
    let peer_greeting = Greeting::decode(Side::Called, &called);
    let peer_greeting =
        peer_greeting.ok_or_else(|| refused("is not a Quoring node: check the address"))?;
    let (key, proven) = match peer_greeting.kind {
        Kind::HashedId => (None, Key::of_hashed_id(token.hashed_id.to_le_bytes())),
        Kind::Token => (Some(token.key), token.key),
    };
    let exchange = Exchange { keys: proven.into(), caller, called, binding };
    call.send(&[&exchange.proofs()[..], message].concat()).map_err(no_reply)?;
    let proof = call.read_next().map_err(no_reply)?;
    if exchange.key_of_called(&proof).is_none() {
        if let Some(key) = token.trimmed_key {
            return send_request(
                name,
                &Token { key, trimmed_key: None, ..*token },
                tls,
                node,
                message,
            );
        }
        let peer_name = if peer_greeting.node > 0 {
            format!("node {}", peer_greeting.node)
        } else {
            name.to_owned()
        };
        return Err(AskError::OtherToken(format!(
            "{peer_name} {OTHER_TOKEN} than this machine: start this one \
             with the cluster's value, or correct its --join or --nodes"
        )));
    }
    let answer = JoinResponse::decode(&call.read_rest().map_err(no_reply)?);
    Ok((key, answer.ok_or_else(|| refused("sent an invalid reply"))?))
}

/// Tries each address of a name in turn, since the peer may listen on only one family.
fn connect(name: &str) -> std::io::Result<Call> {
    let mut result = Err(ErrorKind::NotFound.into());
    for address in name.to_socket_addrs()? {
        result = result.or_else(|_| Call::connect(address));
    }
    result
}

/// The request received on an incoming connection.
pub(crate) enum IncomingRequest {
    /// The request is incomplete.
    More,
    /// An authenticated join request.
    Question(JoinRequest),
    /// The peer has a different token.
    Stranger(Option<JoinRequest>),
    /// The exchange is over, with no join request to answer.
    Nothing,
}

/// Processes the bytes received so far from a peer. After a complete request, the caller sends the
/// answer.
pub(crate) fn hear(session: &mut PeerSession, token: &Token) -> std::io::Result<IncomingRequest> {
    read_request_as(session, token, |_| false)
}

/// Like `hear`. If `should_answer` accepts the peer's greeting, replies with the node id that the
/// peer dialed, so that the peer goes on to prove that it has the token.
pub(crate) fn read_request_as(
    session: &mut PeerSession,
    token: &Token,
    should_answer: impl Fn(&Greeting) -> bool,
) -> std::io::Result<IncomingRequest> {
    let Some(exchange) = session.exchange.as_deref().copied() else {
        if is_of_client(&session.received) {
            session.say(FOR_NODES)?;
            return Ok(IncomingRequest::Nothing);
        }
        let Some(caller) = take(&mut session.received) else { return Ok(IncomingRequest::More) };
        let Some(peer_greeting) = Greeting::decode(Side::Caller, &caller) else {
            if JoinRequest::decode(&caller).is_some() {
                let why = "its binary is newer than this one: start the same on all machines";
                session.say(&JoinResponse::Wait(why.into()).encode())?;
            }
            return Ok(IncomingRequest::Nothing);
        };
        let node = if should_answer(&peer_greeting) { peer_greeting.to_node } else { 0 };
        let called = greeting(node, session.encrypts()).map_err(std::io::Error::other)?;
        let (called, binding) = (called.encode(Side::Called), session.binding()?);
        session.say(&called)?;
        session.exchange =
            Some(Box::new(Exchange { keys: token.key.into(), caller, called, binding }));
        return Ok(IncomingRequest::More);
    };
    if session.received.len() < PROOFS_BYTES + FIRST_BYTES {
        return Ok(IncomingRequest::More);
    }
    let (proofs, message) = (take(&mut session.received), take(&mut session.received));
    let request = message.and_then(|message| JoinRequest::decode(&message));
    let Some(key) = proofs.and_then(|proofs| exchange.key_of_caller(&proofs)) else {
        session.say(&REFUSAL)?;
        return Ok(IncomingRequest::Stranger(request));
    };
    session.say(&exchange.answer(key))?;
    match request {
        Some(request) => Ok(IncomingRequest::Question(request)),
        None => {
            session.say(&JoinResponse::Wait(String::new()).encode())?;
            Ok(IncomingRequest::Nothing)
        }
    }
}

/// The greeting of a server that has not joined a cluster yet.
fn greeting(node: u64, encrypts: bool) -> Result<Greeting, String> {
    Ok(Greeting { kind: Kind::Token, encrypts, node, to_node: 0, nonce: random_nonce()? })
}

pub(super) fn random_nonce() -> Result<[u8; 32], String> {
    let mut nonce = [0; 32];
    let (first, second) = nonce.split_at_mut(16);
    first.copy_from_slice(&random()?.to_le_bytes());
    second.copy_from_slice(&random()?.to_le_bytes());
    Ok(nonce)
}
