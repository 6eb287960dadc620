//! The talk of a machine that is no node yet, at the ports for nodes: both sides prove that they
//! have the cluster's token first. It blocks, and says nothing of the token itself.

use std::io::ErrorKind;
use std::net::ToSocketAddrs;
use std::time::Duration;

use replication::link::hello::FIRST_BYTES;
use replication::link::meeting::{Answer, Question, Welcome};
use replication::link::proof::{
    Exchange, Greeting, Key, Kind, ONLY_ASKS, PROOFS_BYTES, REFUSAL, Side, take,
};

use super::call::Call;
use super::talks::Talk;
use crate::config::cluster::Token;
use crate::links::{FOR_NODES, is_of_client};
use crate::runtime::tls::NodeTls;
use crate::storage::identity::random;

/// Between two rounds of questions, and of looks at who has come.
pub const ASK_PERIOD: Duration = Duration::from_millis(300);
pub const LOOK_PERIOD: Duration = Duration::from_millis(20);

/// The cluster of whoever was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    pub cluster: u128,
    /// Of the token; `None`: the cluster's id is a hash of that.
    pub key: Option<Key>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum AskError {
    /// Nobody is there.
    Unreached(String),
    /// Somebody is, and gives no answer.
    Refused(String),
}

impl AskError {
    pub fn why(self) -> String {
        match self {
            AskError::Unreached(why) | AskError::Refused(why) => why,
        }
    }
}

/// What a machine hears that asks to become a node.
pub enum Reply {
    Wait(String),
    /// The same from a member of a cluster.
    WaitForCluster(String),
    Welcome(Found, Welcome),
    /// See [`Answer::TryArchive`].
    TryArchive(Vec<u8>),
}

/// Asks who listens there which cluster it is of. `None`: it waits for one itself.
pub fn ask_cluster(
    name: &str,
    token: &Token,
    tls: Option<&NodeTls>,
    node: u64,
) -> Result<Option<Found>, AskError> {
    let (key, answer) = talk(name, (token, tls), node, &ONLY_ASKS)?;
    Ok(match answer {
        Answer::Cluster(cluster) => Some(Found { cluster: u128::from_le_bytes(cluster), key }),
        _ => None,
    })
}

/// Asks to become a node of the cluster of who listens there.
pub fn ask(
    name: &str,
    token: &Token,
    tls: Option<&NodeTls>,
    question: &Question,
) -> Result<Reply, AskError> {
    match talk(name, (token, tls), 0, &question.encode())?.1 {
        Answer::Wait(why) => Ok(match ask_cluster(name, token, tls, 0) {
            Ok(Some(_)) => {
                Reply::WaitForCluster(format!("{name} is a node of it, and says: {why}"))
            }
            _ => Reply::Wait(why),
        }),
        Answer::TryArchive(settings) => Ok(Reply::TryArchive(settings)),
        Answer::Welcome(welcome) => {
            let found = ask_cluster(name, token, tls, 0)?;
            let found = found.ok_or_else(|| AskError::Refused(format!("{name} has no cluster")))?;
            Ok(Reply::Welcome(found, welcome))
        }
        Answer::Cluster(_) => Err(AskError::Refused(format!("{name} was asked something else"))),
    }
}

/// Says `message` to who listens there, once both have proven that they have the token. Returns the
/// answer, and the token's key if the cluster has one.
fn talk(
    name: &str,
    (token, tls): (&Token, Option<&NodeTls>),
    node: u64,
    message: &[u8; FIRST_BYTES],
) -> Result<(Option<Key>, Answer), AskError> {
    let unreached = |error: std::io::Error| AskError::Unreached(format!("{name}: {error}"));
    let refused = |why: &str| AskError::Refused(format!("{name} {why}"));
    let silent = |error: std::io::Error| match error.kind() {
        ErrorKind::TimedOut | ErrorKind::WouldBlock => refused("did not answer in time"),
        ErrorKind::InvalidData => AskError::Refused(format!("{name}: {error}")),
        _ => refused(
            "ends the connection without an answer: it is no node, or its program is older than \
             this one; then start the same program on all, the others first",
        ),
    };
    let mut found = name.to_socket_addrs().map_err(unreached)?;
    let address = found.next().ok_or_else(|| unreached(ErrorKind::NotFound.into()))?;
    let mut call = Call::connect(address).map_err(unreached)?;
    let mut binding = None;
    if let Some(tls) = tls {
        binding = call.secure(tls).map_err(silent)?;
        if binding.is_none() {
            call = Call::connect(address).map_err(unreached)?;
        }
    }
    let own = greeting(node, tls.is_some()).map_err(AskError::Refused)?;
    let caller = own.encode(Side::Caller);
    call.say(&caller).map_err(silent)?;
    let called = call.read_next().map_err(silent)?;
    let other = Greeting::decode(Side::Called, &called);
    let other = other.ok_or_else(|| refused("is no node: see that the address is right"))?;
    if binding.is_none() && own.encrypts && other.encrypts {
        return Err(refused("can encrypt, but a connection with TLS was ended; it is tried again"));
    }
    let (key, proven) = match other.kind {
        Kind::HashedId => (None, Key::of_hashed_id(token.hashed_id.to_le_bytes())),
        Kind::Token => (Some(token.key), token.key),
    };
    let exchange = Exchange { keys: proven.into(), caller, called, binding };
    call.say(&[&exchange.proofs()[..], message].concat()).map_err(silent)?;
    let proof = call.read_next().map_err(silent)?;
    if exchange.key_of_called(&proof).is_none() {
        let who = if other.node > 0 { format!("node {}", other.node) } else { name.to_owned() };
        return Err(AskError::Refused(format!(
            "{who} was started with another --cluster-token than this machine: start this one with \
             that of the others, or correct its --join or --nodes"
        )));
    }
    let answer = Answer::decode(&call.read_rest().map_err(silent)?);
    Ok((key, answer.ok_or_else(|| refused("gives an answer that cannot be read"))?))
}

/// What somebody has asked who connected here.
pub enum Asked {
    /// It has not said all.
    More,
    Question(Question),
    /// With another token.
    Stranger(Option<Question>),
    Nothing,
}

/// Hears who asks a machine that waits for its cluster, as far as it has come. What is said next is
/// the answer.
pub fn hear(talk: &mut Talk, token: &Token) -> std::io::Result<Asked> {
    hear_as(talk, token, |_| false)
}

/// The same. A caller that `is_heard` is greeted as the node that it wants, so it gives its proof.
pub fn hear_as(
    talk: &mut Talk,
    token: &Token,
    is_heard: impl Fn(&Greeting) -> bool,
) -> std::io::Result<Asked> {
    let Some(exchange) = talk.exchange.as_deref().copied() else {
        if is_of_client(&talk.received) {
            talk.say(FOR_NODES)?;
            return Ok(Asked::Nothing);
        }
        let Some(caller) = take(&mut talk.received) else { return Ok(Asked::More) };
        let Some(call) = Greeting::decode(Side::Caller, &caller) else {
            if Question::decode(&caller).is_some() {
                let why = "its program is newer than this one: start the same on all machines";
                talk.say(&Answer::Wait(why.into()).encode())?;
            }
            return Ok(Asked::Nothing);
        };
        let node = if is_heard(&call) { call.to_node } else { 0 };
        let called = greeting(node, talk.encrypts()).map_err(std::io::Error::other)?;
        let (called, binding) = (called.encode(Side::Called), talk.binding()?);
        talk.say(&called)?;
        talk.exchange =
            Some(Box::new(Exchange { keys: token.key.into(), caller, called, binding }));
        return Ok(Asked::More);
    };
    if talk.received.len() < PROOFS_BYTES + FIRST_BYTES {
        return Ok(Asked::More);
    }
    let (proofs, message) = (take(&mut talk.received), take(&mut talk.received));
    let question = message.and_then(|message| Question::decode(&message));
    let Some(key) = proofs.and_then(|proofs| exchange.key_of_caller(&proofs)) else {
        talk.say(&REFUSAL)?;
        return Ok(Asked::Stranger(question));
    };
    talk.say(&exchange.answer(key))?;
    match question {
        Some(question) => Ok(Asked::Question(question)),
        None => {
            talk.say(&Answer::Wait(String::new()).encode())?;
            Ok(Asked::Nothing)
        }
    }
}

/// Of a machine that is no node yet.
fn greeting(node: u64, encrypts: bool) -> Result<Greeting, String> {
    let mut nonce = [0; 32];
    let (first, second) = nonce.split_at_mut(16);
    first.copy_from_slice(&random()?.to_le_bytes());
    second.copy_from_slice(&random()?.to_le_bytes());
    Ok(Greeting { kind: Kind::Token, encrypts, node, to_node: 0, nonce })
}
