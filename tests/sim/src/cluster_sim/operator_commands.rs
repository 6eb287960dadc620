//! Clients that inspect and administer any node through all faults, and use the rarer commands in a
//! database of their own.
//!
//! The replies depend on the moment, so they are not compared. Each pipeline must end, with a whole
//! reply for each command or with a disconnect, and must disturb none of the other checks.

use super::client::Client;
use super::sessions::Role;
use super::sessions::script::encode_line;
use super::world::{Event, World};
use crate::features::Feature;
use crate::sim::client::{Reply, parse};

const CLIENTS: usize = 2;
const THINK_NS_MAX: u64 = 150_000_000;
const PHRASES_MAX: u64 = 3;
/// A node that was removed while down looks for a leader for three seconds at each command.
const REPLIES_NS_MAX: u64 = 120_000_000_000;
const LOGIN: &str = "ACL SETUSER operator on >p ~* &* +@all; AUTH operator p; SELECT 9";

/// Each command of these has one reply.
const PHRASES: &[&str] = &[
    "INFO everything",
    "INFO keysizes; ROLE; TIME; LASTSAVE; COMMAND COUNT",
    "MULTI; INFO; CLIENT LIST; DBSIZE; EXEC",
    "EVAL redis.call('INFO');return(redis.call('DBSIZE')) 0",
    "MEMORY STATS; MEMORY USAGE a; SLOWLOG GET; LATENCY LATEST; LATENCY HISTOGRAM",
    "HOTKEYS START METRICS 2 CPU NET; GET a; HOTKEYS STOP; HOTKEYS GET; HOTKEYS RESET",
    "NODES; NODES SHARDS; NODES SETTINGS; STANDBY STATUS; ARCHIVE STATUS",
    "CLUSTER INFO; CLUSTER SHARDS; CLUSTER SLOTS; CLUSTER NODES; CLUSTER COUNTKEYSINSLOT 7",
    "ACL LIST; ACL LOG; ACL DRYRUN operator GET a; CONFIG GET *max*",
    "CLIENT LIST; CLIENT INFO; CLIENT SETNAME tool; CLIENT NO-EVICT ON; CLIENT NO-TOUCH ON",
    "CLIENT LIST TYPE pubsub; CLIENT LIST ID 1 2; CLIENT LIST FLAGS b NOT-USER default",
    "CLIENT LIST NAME tool DB 9 IDLE 1; CLIENT LIST MAXAGE 1 CAPA r IP 127.0.0.1 LIB-NAME a",
    "CLIENT KILL USER operator",
    "CLIENT KILL NAME tool SKIPME no",
    "CLIENT KILL 10.9.9.9:1; CLIENT KILL LADDR 10.9.9.9:1 TYPE normal; CLIENT UNBLOCK 0",
    "CLIENT TRACKING ON BCAST PREFIX a PREFIX b; CLIENT TRACKINGINFO; CLIENT TRACKING OFF",
    "CLIENT TRACKING ON REDIRECT 999999; CLIENT TRACKINGINFO",
    "PUBSUB CHANNELS; PUBSUB NUMPAT; PUBSUB SHARDCHANNELS; SPUBLISH tool 1",
    "BGSAVE",
    "BGSAVE; BGSAVE CANCEL",
    "SAVE",
    "WAIT 1 20; WAITAOF 1 0 20",
    "FUNCTION LOAD REPLACE #!lua\tname=tool\nredis.register_function('tool',function(keys)\
     redis.log(redis.LOG_DEBUG,'x');return(redis.call('INCR',keys[1]))end); FCALL tool 1 n",
    "FUNCTION LIST WITHCODE; FUNCTION STATS; FUNCTION DUMP; FUNCTION RESTORE damaged",
    "FUNCTION DELETE tool; SCRIPT EXISTS 0; SCRIPT SHOW 0; EVALSHA 0 0",
    "EVAL return(redis.pcall('MULTI')) 0; EVAL return(redis.call('NONE')) 0; EVAL ( 0",
    "EVAL_RO return(redis.call('SET','a',1)) 0; EVAL return(redis.call('GET')) 0",
    "MSET a 1 b 2 c 3; RENAME a b; COPY b d REPLACE; MSETNX a 1 e 2; UNLINK a b c e",
    "SET a 1; MOVE a 10; SWAPDB 9 10",
    "FLUSHDB",
    "MULTI; SET a 1; FLUSHDB ASYNC; EXEC",
    "SCAN 0 COUNT 3; KEYS *; RANDOMKEY; DBSIZE",
    "READONLY; SCAN 0; KEYS *; DBSIZE; READWRITE",
    "RPUSH list 3 1 2; SORT list BY w* GET # STORE sorted; SORT_RO list; LTRIM list 0 5",
    "BLMOVE from to LEFT RIGHT 0.3; BLMPOP 0.1 2 to list LEFT",
    "RPUSH from x y; BRPOPLPUSH to from 0.1; LTRIM from 0 5",
    "BZPOPMIN scores other 0.3",
    "ZADD scores 1 a 2 b; ZUNIONSTORE other 2 scores other",
    "XGROUP CREATE stream g $ MKSTREAM; XREADGROUP GROUP g c BLOCK 300 STREAMS stream >",
    "XADD stream MAXLEN 5 * a 1; XAUTOCLAIM stream g d 0 0",
    "HSET hash f 1; HPEXPIRE hash 20 FIELDS 1 f; SET brief 1 PX 20; DUMP hash",
    "WATCH a b; MULTI; INCR a; LPUSH a 1; EXEC",
    "FT._LIST; FT.INFO items; FT.AGGREGATE items * WITHCURSOR COUNT 1; FT.CURSOR READ items 1",
    "GET; NO-SUCH-COMMAND; MULTI; GET; EXEC",
];

/// After these, the client reads whatever comes, and soon leaves.
const ENDINGS: [&str; 8] = [
    "MONITOR\r\n",
    "HELLO 3\r\nSSUBSCRIBE tool\r\nPSUBSCRIBE __key*@9__:*\r\nSET a 1\r\nPING\r\n",
    "CLIENT REPLY OFF\r\nPING\r\nMULTI\r\nINCR a\r\nEXEC\r\nCLIENT REPLY ON\r\n",
    "MULTI\r\nINCR a\r\nCLIENT REPLY SKIP\r\nINCR a\r\nINCR b\r\nEXEC\r\n",
    "INCR a\r\n*1\r\n:1\r\n",
    "INCR a\r\nQUIT\r\nINCR a\r\n",
    "BLPOP never 0\r\n",
    "PSYNC ? -1\r\n",
];

#[derive(Default)]
pub(super) struct OperatorClient {
    awaited_count: usize,
    is_in_own_database: bool,
    is_ending: bool,
    received: Vec<u8>,
}

impl World {
    pub(super) fn add_operator_clients(&mut self) {
        for _ in (0..CLIENTS).filter(|_| self.plan.features.has(Feature::OperatorCommands)) {
            let mut client = Client::listener();
            client.role = Some(Role::Operator(OperatorClient::default()));
            self.clients.push(client);
        }
    }

    pub(super) fn operator_client_step(&mut self, client: usize) {
        match self.operator_client(client) {
            Some(OperatorClient { is_ending: true, .. }) => return self.drop_client(client),
            Some(OperatorClient { awaited_count: 0, .. }) => {}
            _ => return,
        }
        if self.left == 0 || !self.connect_client(client) {
            return;
        }
        let Client { wire: Some(wire), role: Some(Role::Operator(operator)), .. } =
            &mut self.clients[client]
        else {
            return;
        };
        let (wire, rng) = (*wire, &mut self.rng);
        operator.is_ending = operator.is_in_own_database && rng.below(8) == 0;
        let text = match operator.is_in_own_database {
            false => LOGIN.into(),
            true if operator.is_ending => ENDINGS[rng.below(ENDINGS.len() as u64) as usize].into(),
            true => {
                let count = 1 + rng.below(PHRASES_MAX);
                let phrase = |_| PHRASES[rng.below(PHRASES.len() as u64) as usize];
                Vec::from_iter((0..count).map(phrase)).join("; ")
            }
        };
        self.history.note(self.now_ns, || format!("client {client} sends {text:?}"));
        if operator.is_ending {
            let delay_ns = rng.below(2 * THINK_NS_MAX);
            self.after(delay_ns, Event::Step { client });
            return self.send_bytes(wire, 0, text.into_bytes(), 0);
        }
        operator.awaited_count = text.split("; ").count();
        self.send_bytes(wire, 0, text.split("; ").flat_map(encode_line).collect(), 0);
    }

    pub(super) fn on_operator_bytes(&mut self, client: usize, bytes: &[u8]) -> Result<(), String> {
        let Some(operator) = self.operator_client(client).filter(|it| !it.is_ending) else {
            return Ok(());
        };
        operator.received.extend_from_slice(bytes);
        while let Some((reply, len)) = parse(&operator.received)? {
            operator.received.drain(..len);
            let left_count = operator.awaited_count.checked_sub(1);
            operator.awaited_count = left_count.ok_or_else(|| format!("unasked: {reply:?}"))?;
            if operator.awaited_count > 0 {
                continue;
            }
            Feature::OperatorCommands.mark_active_if(operator.is_in_own_database);
            // The login ends with SELECT. No other client may see what this one does.
            operator.is_in_own_database |= matches!(reply, Reply::Simple(_));
        }
        if operator.awaited_count == 0 {
            let think_ns = self.rng.below(THINK_NS_MAX);
            self.after(think_ns, Event::Step { client });
        }
        Ok(())
    }

    pub(super) fn audit_operator_clients(&mut self) -> Result<(), String> {
        let waits = |client: &Client| match &client.role {
            Some(Role::Operator(operator)) => operator.awaited_count > 0,
            _ => false,
        };
        self.run_until(REPLIES_NS_MAX, "replies to operators", |it| !it.clients.iter().any(waits))
    }

    fn operator_client(&mut self, client: usize) -> Option<&mut OperatorClient> {
        match &mut self.clients[client].role {
            Some(Role::Operator(operator)) => Some(operator),
            _ => None,
        }
    }
}
