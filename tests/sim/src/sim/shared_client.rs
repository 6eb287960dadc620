//! A client that sends each request as it arises, without waiting for earlier replies, as ioredis
//! does for a whole process. With one request in flight at most, it is a lone synchronous client.
//! Both simulators run it.
//!
//! Only this client writes its keys, so each reply has one right value. A write that is in flight
//! at a disconnect may run at any later time. So the client then goes on with new keys, and audits
//! the old ones: they must have all acknowledged writes, and a prefix of the others.
//!
//! A cluster also has clients with the rules of a [`Library`].

use std::collections::{BTreeSet, VecDeque};

use engine::rng::Rng;
use harness::client::encode;
use server_core::failover::lead::IN_DOUBT;

use super::client::{Reply, parse};
use crate::features::{Feature, Selection};

/// The most requests in flight, for each client of a run.
const IN_FLIGHT_MAX: [usize; 3] = [32, 8, 1];
/// Requests come in bursts, each with one of these mean gaps. A log write takes about 170 µs.
const GAPS_NS: [u64; 3] = [10_000, 40_000, 120_000];
const BURST_REQUESTS_MAX: u64 = 24;
/// A fault follows the start of a burst within this time.
pub(crate) const FAULT_DELAY_NS_MAX: u64 = 1_500_000;
/// The counters. One further key, with this number, expires.
const KEYS: usize = 8;
/// Between the values of two requests. That exceeds the increments of a run, so values only grow.
const VALUE_STEP: u64 = 1_000_000;
/// Clocks count milliseconds, and their rates differ.
const TTL_ERROR_NS: u64 = 1_500_000;

const INCREMENT: &str = "EVAL return(redis.call('INCR',KEYS[1])) 1 A";
const AUDIT: &str = "MGET ALL";
/// `A` and `B` stand for two counters, `E` for the expiring key, `V` for a value and `T` for a TTL.
const FORMS: [&str; 22] = [
    "SET A V",
    "SET A V",
    "INCR A",
    "INCR A",
    "GET A",
    "GET A",
    "MSET A V B V",
    "MGET A B",
    "MULTI;INCR A;EXEC",
    "MULTI;INCR A;INCR B;EXEC",
    "MULTI;GET A;GET B;EXEC",
    INCREMENT,
    INCREMENT,
    INCREMENT,
    INCREMENT,
    "EVAL return(redis.call('SET',KEYS[1],ARGV[1])) 1 A V",
    "EVAL return(redis.call('GET',KEYS[1])) 1 A",
    "EVAL_RO return(redis.call('GET',KEYS[1])) 1 A",
    "EVAL return{redis.call('INCR',KEYS[1]),redis.call('INCR',ARGV[1])} 1 A B",
    "EVAL return{redis.call('GET',KEYS[1]),redis.call('GET',ARGV[1])} 1 A B",
    "SET E V PX T",
    "GET E",
];

/// What libraries put on the connection that also carries the application's commands.
const HANDSHAKES: [&[&str]; 3] =
    [&[], &["HELLO 3", "CLIENT TRACKING ON"], &["HELLO 3", "SUBSCRIBE shared"]];
const PUBLISH: &str = "PUBLISH shared V";
const PIPELINE_REQUESTS_MAX: u64 = 6;
/// Libraries send a whole pipeline again if its first reply has one of these codes.
const RETRIED_CODES: [&str; 4] = ["CLUSTERDOWN ", "LOADING ", "MASTERDOWN ", "TRYAGAIN "];

/// 0 stands for an absent key.
type Values = [u64; KEYS + 1];

/// The simulator's knowledge of the causes that may change a reply.
#[derive(Clone, Copy)]
pub(crate) struct Conditions {
    pub now_ns: u64,
    /// The client's writes must survive as a prefix, and no node had cause to refuse one unnoticed.
    pub keeps_prefix: bool,
    /// A read that was sent before this time may be stale.
    pub leases_hold_ns: u64,
    /// Names the clock by which keys expire. `None` if they may also vanish early.
    pub clock: Option<u64>,
}

/// An error that says that a request has not run, unless it is [`IN_DOUBT`].
pub(crate) struct Refusal {
    pub text: String,
    pub sent_ns: u64,
}

pub(crate) struct SharedClient {
    rng: Rng,
    name: String,
    in_flight_max: usize,
    pause_ns_max: u64,
    burst_left: u64,
    gap_ns: u64,
    /// The time of its next request.
    due_ns: u64,
    last_value: u64,
    in_flight: VecDeque<Request>,
    received: Vec<u8>,
    /// The last one is in use.
    key_sets: Vec<KeySet>,
    unaudited: BTreeSet<usize>,
    is_auditing: bool,
    library: Option<Library>,
}

/// A client that sends one pipeline at a time, with messages among its commands. A library repeats
/// the pipeline after a retryable first reply, and after a disconnect. So this client fails
/// wherever such a repetition would run a write twice.
#[derive(Default)]
struct Library {
    handshake: &'static [&'static str],
    /// The replies to the handshake that are due. `None` before a connection's handshake.
    handshake_replies: Option<usize>,
    /// The first reply of the present pipeline, once it has arrived.
    first_reply: Option<Reply>,
}

impl Library {
    /// Checks a request of the present pipeline that has all its replies.
    fn check(&mut self, request: &Request) -> Result<(), String> {
        match self.first_reply.get_or_insert_with(|| request.replies[0].clone()) {
            Reply::Error(text)
                if RETRIED_CODES.iter().any(|code| text.starts_with(code))
                    && request.writes()
                    && request.refusal().is_none() =>
            {
                Err(format!("a library repeats this write, which has run behind {text}"))
            }
            _ => Ok(()),
        }
    }
}

#[derive(Debug)]
struct Request {
    form: &'static str,
    key_set: usize,
    keys: Vec<usize>,
    value: u64,
    sent_ns: u64,
    clock: Option<u64>,
    replies: Vec<Reply>,
}

#[derive(Default)]
struct KeySet {
    /// The values after all acknowledged writes.
    values: Values,
    /// The values that the last audit has read.
    audited: Values,
    /// The clock of the expiring key, and the time until which it lives at least.
    expiry: Option<(u64, u64)>,
    /// The connection that has written last, and its writes that were in flight when it ended.
    connection: u64,
    unanswered: Vec<Request>,
    /// A node has closed that connection although it knew the outcomes, so none of them has run.
    is_settled: bool,
    /// An audit has found a write without an earlier one.
    gap: Option<String>,
}

impl SharedClient {
    /// The clients of a run. With `has_one_slot`, all keys of a client share a hash tag.
    pub(crate) fn all(
        seed: u64,
        features: Selection,
        pause_ns_max: u64,
        has_one_slot: bool,
    ) -> Vec<SharedClient> {
        let client = |(in_flight_max, number)| {
            let client = SharedClient::new(seed, number, in_flight_max, pause_ns_max);
            let name = if has_one_slot { format!("{{{}}}", client.name) } else { client.name };
            SharedClient { name, ..client }
        };
        let count = if features.shares_connections() { IN_FLIGHT_MAX.len() } else { 0 };
        IN_FLIGHT_MAX.into_iter().zip(0..).take(count).map(client).collect()
    }

    /// A [`Library`] for each handshake.
    pub(crate) fn libraries(seed: u64, pause_ns_max: u64) -> impl Iterator<Item = SharedClient> {
        HANDSHAKES.into_iter().zip(IN_FLIGHT_MAX.len() as u64..).map(move |(handshake, number)| {
            let library = Some(Library { handshake, ..Library::default() });
            SharedClient { library, ..SharedClient::new(seed, number, 1, pause_ns_max) }
        })
    }

    fn new(seed: u64, number: u64, in_flight_max: usize, pause_ns_max: u64) -> SharedClient {
        let mut rng = Rng::new(seed ^ 0x5AA2_ED00 ^ number << 48);
        SharedClient {
            name: format!("shared{number}:{}", rng.below(1 << 30)),
            rng,
            in_flight_max,
            pause_ns_max,
            burst_left: 0,
            gap_ns: 0,
            due_ns: 0,
            last_value: 0,
            in_flight: VecDeque::new(),
            received: Vec::new(),
            key_sets: vec![KeySet::default()],
            unaudited: BTreeSet::new(),
            is_auditing: false,
            library: None,
        }
    }

    pub(crate) fn is_library(&self) -> bool {
        self.library.is_some()
    }

    pub(crate) fn is_subscriber(&self) -> bool {
        self.library.as_ref().is_some_and(|it| it.handshake == HANDSHAKES[2])
    }

    /// A node cannot tell in advance whether a script publishes.
    pub(crate) fn may_publish(&self) -> bool {
        self.in_flight.iter().any(|it| it.form == PUBLISH || it.form.starts_with("EVAL "))
    }

    /// Under the lowest thresholds, such a transaction runs as a long job.
    pub(crate) fn has_transaction_of_two_commands(&self) -> bool {
        self.in_flight.iter().any(|it| it.form.split(';').count() > 3)
    }

    /// If its value is cold, such a script runs as a large command.
    pub(crate) fn has_script_with_undeclared_key(&self) -> bool {
        self.in_flight.iter().any(|it| it.form.starts_with("EVAL ") && it.form.ends_with(" 1 A B"))
    }

    /// When the oldest request in flight was sent.
    pub(crate) fn waits_since_ns(&self) -> Option<u64> {
        self.in_flight.front().map(|request| request.sent_ns)
    }

    pub(crate) fn is_in_handshake(&self) -> bool {
        self.library.as_ref().is_some_and(|it| it.handshake_replies.is_some_and(|due| due > 0))
    }

    /// Ends the pause between two bursts.
    pub(crate) fn end_pause(&mut self) {
        self.due_ns = 0;
    }

    /// Makes the client read all keys that it has ever used.
    pub(crate) fn begin_audit(&mut self) {
        self.unaudited = (0..self.key_sets.len()).collect();
        self.is_auditing = true;
        self.end_pause();
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && !self.is_in_handshake()
    }

    pub(crate) fn is_audited(&self) -> bool {
        self.is_idle() && self.unaudited.is_empty()
    }

    /// Whether a follower could not repeat all requests in flight after a failover.
    pub(crate) fn may_be_writing(&self) -> bool {
        self.in_flight.iter().any(|it| !it.form.starts_with("GET") && !it.form.starts_with("MGET"))
    }

    /// `is_busy`: the other clients are still at work.
    pub(crate) fn wants_step(&self, now_ns: u64, is_busy: bool) -> bool {
        let has_work = is_busy || self.is_auditing && !self.unaudited.is_empty();
        has_work
            && self.due_ns <= now_ns
            && self.in_flight.len() < self.in_flight_max
            && !self.is_in_handshake()
    }

    /// Returns the bytes to send, and the time of the next step.
    pub(crate) fn step(&mut self, connection: u64, conditions: Conditions) -> (Vec<u8>, u64) {
        let mut request_count = 1;
        if let Some(library) = &mut self.library {
            if library.handshake_replies.is_none() && !library.handshake.is_empty() {
                library.handshake_replies = Some(library.handshake.len());
                let words = library.handshake.iter().map(|it| Vec::from_iter(it.split(' ')));
                return (words.flat_map(|it| encode(&it)).collect(), conditions.now_ns);
            }
            library.first_reply = None;
            // A request behind the last audit would end the audits, although that one may fail.
            request_count += self.rng.below(PIPELINE_REQUESTS_MAX) * u64::from(!self.is_auditing);
        }
        let requests = (0..request_count).flat_map(|_| self.begin_request(connection, conditions));
        let bytes = requests.collect();
        self.due_ns = conditions.now_ns + self.draw_delay_ns(conditions.now_ns);
        (bytes, self.due_ns)
    }

    fn begin_request(&mut self, connection: u64, conditions: Conditions) -> Vec<u8> {
        let (rng, current) = (&mut self.rng, self.key_sets.len() - 1);
        self.key_sets[current].connection = connection;
        self.is_auditing &= !self.unaudited.is_empty();
        let (form, key_set) = match self.unaudited.pop_first() {
            Some(key_set) => (AUDIT, key_set),
            None if self.library.is_some() && rng.below(6) == 0 => (PUBLISH, current),
            None => (FORMS[rng.below(FORMS.len() as u64) as usize], current),
        };
        let first = rng.below(KEYS as u64) as usize;
        let second = (first + 1 + rng.below(KEYS as u64 - 1) as usize) % KEYS;
        self.last_value += VALUE_STEP;
        let Conditions { now_ns: sent_ns, clock, .. } = conditions;
        let value = self.last_value;
        let keys = Vec::new();
        let replies = Vec::new();
        let mut request = Request { form, key_set, keys, value, sent_ns, clock, replies };
        let bytes = request.encode(&self.name, [first, second]);
        self.in_flight.push_back(request);
        bytes
    }

    /// Gaps are roughly exponential. Pauses grow with the run, which bounds the number of requests.
    fn draw_delay_ns(&mut self, now_ns: u64) -> u64 {
        let rng = &mut self.rng;
        if self.burst_left == 0 {
            self.burst_left = 2 + rng.below(BURST_REQUESTS_MAX.min(4 * self.in_flight_max as u64));
            self.gap_ns = GAPS_NS[rng.below(GAPS_NS.len() as u64) as usize];
        }
        self.burst_left -= 1;
        if self.burst_left == 0 && !self.is_auditing {
            return 1 + rng.below(self.pause_ns_max + now_ns / 2);
        }
        let halvings = u64::from(rng.next_u64().trailing_zeros());
        1 + (halvings * self.gap_ns + rng.below(self.gap_ns)) * 2 / 3
    }

    /// Checks replies. The caller confirms the cause of each refusal, and must disconnect the
    /// client after [`IN_DOUBT`].
    pub(crate) fn on_bytes(
        &mut self,
        bytes: &[u8],
        now: Conditions,
    ) -> Result<Vec<Refusal>, String> {
        self.received.extend_from_slice(bytes);
        let mut refusals = Vec::new();
        while let Some((reply, len)) = parse(&self.received)? {
            let is_push = self.received.drain(..len).next() == Some(b'>');
            let (is_subscriber, library) = (self.is_subscriber(), self.library.as_mut());
            if let Some(Library { handshake, handshake_replies: Some(due @ 1..), .. }) = library {
                if is_push && *due == handshake.len() {
                    return Err(format!("{reply:?} precedes the reply to HELLO"));
                }
                // A push confirms SUBSCRIBE, whereas an invalidation answers no command.
                *due -= usize::from(!is_push || is_subscriber);
                if let Reply::Error(text) = reply {
                    refusals.push(Refusal { text, sent_ns: now.now_ns });
                }
                continue;
            } else if is_push {
                continue;
            }
            let request =
                self.in_flight.front_mut().ok_or_else(|| format!("unasked: {reply:?}"))?;
            let sent_ns = request.sent_ns;
            if matches!(&reply, Reply::Error(text) if text == IN_DOUBT) {
                refusals.push(Refusal { text: IN_DOUBT.into(), sent_ns });
                break;
            }
            request.replies.push(reply);
            let is_whole = |it: &mut Request| it.replies.len() == it.form.split(';').count();
            let Some(request) = self.in_flight.pop_front_if(is_whole) else { continue };
            let explain = |problem| format!("{}: {problem}: {request:?}", self.name);
            self.library.iter_mut().try_for_each(|it| it.check(&request)).map_err(explain)?;
            if let Some(text) = request.refusal() {
                refusals.push(Refusal { text: text.into(), sent_ns });
                self.unaudited.extend((request.form == AUDIT).then_some(request.key_set));
                continue;
            }
            self.key_sets[request.key_set].check(&request, now).map_err(explain)?;
            if self.in_flight.len() > 1 {
                Feature::SharedConnections.mark_active();
            }
        }
        Ok(refusals)
    }

    /// `is_settled`: the node has closed the connection without a cause for doubt, and the client
    /// has read all replies.
    pub(crate) fn on_disconnect(&mut self, is_settled: bool) {
        self.received.clear();
        self.library.iter_mut().for_each(|library| library.handshake_replies = None);
        let current = self.key_sets.len() - 1;
        let key_set = &mut self.key_sets[current];
        key_set.expiry = None;
        for request in self.in_flight.drain(..) {
            self.unaudited.extend((request.form == AUDIT).then_some(request.key_set));
            key_set.unanswered.extend(request.writes().then_some(request));
        }
        if !key_set.unanswered.is_empty() {
            key_set.is_settled = is_settled;
            self.unaudited.insert(current);
            self.key_sets.push(KeySet::default());
        }
    }

    /// Runs at the end, when it is known to which connections a node has sent a refusal.
    pub(crate) fn check_prefixes(&self, was_refused: impl Fn(u64) -> bool) -> Result<(), String> {
        let mut key_sets = self.key_sets.iter().filter(|it| !was_refused(it.connection));
        let gap = key_sets.find_map(|it| it.gap.as_ref());
        gap.map_or(Ok(()), |gap| Err(format!("{}: {gap}", self.name)))
    }
}

impl Request {
    /// Also notes the keys that the form uses.
    fn encode(&mut self, name: &str, [first, second]: [usize; 2]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for command in self.form.split(';') {
            let mut words = Vec::new();
            for word in command.split(' ') {
                let keys = match word {
                    "A" => first..first + 1,
                    "B" => second..second + 1,
                    "E" => KEYS..KEYS + 1,
                    "ALL" => 0..KEYS,
                    _ => 0..0,
                };
                match word {
                    "V" => words.push(self.value.to_string()),
                    "T" => words.push(self.ttl_ms().to_string()),
                    _ if keys.is_empty() => words.push(word.into()),
                    _ => {
                        words.extend(keys.clone().map(|it| format!("{name}:{}:{it}", self.key_set)))
                    }
                }
                self.keys.extend(keys);
            }
            bytes.extend(encode(&Vec::from_iter(words.iter().map(String::as_str))));
        }
        bytes
    }

    fn ttl_ms(&self) -> u64 {
        1 + self.value / VALUE_STEP % 5
    }

    fn writes(&self) -> bool {
        !self.form.contains("GET")
    }

    fn apply(&self, values: &mut Values) {
        for &key in self.keys.iter().filter(|_| self.writes()) {
            values[key] = if self.form.contains("INCR") { values[key] + 1 } else { self.value };
        }
    }

    /// The first error, if the replies show that no command has run.
    fn refusal(&self) -> Option<&str> {
        let (last, queued) = self.replies.split_last()?;
        let results =
            if let Reply::Array(parts) = last { parts } else { std::slice::from_ref(last) };
        let mut errors = queued.iter().chain(results).filter_map(|reply| match reply {
            Reply::Error(text) => Some(text.as_str()),
            _ => None,
        });
        let has_not_run = results.iter().all(|it| matches!(it, Reply::Error(_)))
            && queued.iter().all(|it| matches!(it, Reply::Simple(_) | Reply::Error(_)));
        errors.next().filter(|_| has_not_run)
    }

    /// The right replies, if the keys have these values afterwards.
    fn replies_for(&self, values: &Values) -> Vec<Reply> {
        let status = |text: &str| Reply::Simple(text.into());
        let result = |key: &usize| match values[*key] {
            value if self.writes() => Reply::Integer(value as i64),
            0 => Reply::Null,
            value => Reply::Bulk(value.to_string().into()),
        };
        let results = Vec::from_iter(self.keys.iter().map(result));
        if let (PUBLISH, [Reply::Integer(_)]) = (self.form, &self.replies[..]) {
            self.replies.clone()
        } else if self.form.starts_with("MULTI") {
            let queued = self.keys.iter().map(|_| status("QUEUED"));
            [status("OK")].into_iter().chain(queued).chain([Reply::Array(results)]).collect()
        } else if self.form.contains("SET") {
            vec![status("OK")]
        } else if results.len() > 1 {
            vec![Reply::Array(results)]
        } else {
            results
        }
    }

    /// The values that a read has returned.
    fn values_read(&self) -> Values {
        let results = match &self.replies[..] {
            [.., Reply::Array(parts)] => parts,
            replies => replies,
        };
        let mut values = Values::default();
        for (key, result) in self.keys.iter().zip(results) {
            if let Reply::Bulk(text) = result {
                values[*key] = engine::number::parse_i64(text).unwrap_or(0) as u64;
            }
        }
        values
    }
}

impl KeySet {
    fn check(&mut self, request: &Request, now: Conditions) -> Result<(), String> {
        request.apply(&mut self.values);
        let mut expected = self.values;
        if request.writes() {
            if request.keys == [KEYS] {
                let until_ns = request.sent_ns + request.ttl_ms() * 1_000_000;
                self.expiry = request.clock.zip(Some(until_ns.saturating_sub(TTL_ERROR_NS)));
            }
        } else if request.sent_ns < now.leases_hold_ns {
            // A stale value is older, and so smaller.
            let (read, newest) = (request.values_read(), self.states().last().unwrap_or(expected));
            expected = std::array::from_fn(|key| read[key].min(newest[key]));
        } else if request.form == AUDIT {
            expected = request.values_read();
            self.audit(expected, now.keeps_prefix)?;
        } else if request.replies == [Reply::Null] {
            let is_alive = |(clock, until_ns)| now.clock == Some(clock) && now.now_ns < until_ns;
            expected[KEYS] *= u64::from(self.expiry.is_some_and(is_alive));
        }
        let right = request.replies_for(&expected);
        (request.replies == right)
            .then_some(())
            .ok_or_else(|| format!("the reply is not {right:?}"))
    }

    fn audit(&mut self, read: Values, keeps_prefix: bool) -> Result<(), String> {
        let states = Vec::from_iter(self.states());
        let newest = states[states.len() - 1];
        for key in 0..KEYS {
            let durable = self.values[key].max(self.audited[key]);
            if !(durable..=newest[key]).contains(&read[key]) {
                return Err(format!("key {key} must be in {durable}..={}", newest[key]));
            }
        }
        if self.is_settled && read[..KEYS] != self.values[..KEYS] {
            let writes = &self.unanswered;
            return Err(format!("a library repeats these writes, and some have run: {writes:?}"));
        }
        if keeps_prefix && !states.iter().any(|state| state[..KEYS] == read[..KEYS]) {
            let (values, writes) = (self.values, &self.unanswered);
            self.gap = Some(format!("{read:?} is no prefix: after {values:?} came {writes:?}"));
        }
        self.audited = read;
        Ok(())
    }

    /// The values after each prefix of the unanswered writes.
    fn states(&self) -> impl Iterator<Item = Values> {
        let later = self.unanswered.iter().scan(self.values, |values, write| {
            write.apply(values);
            Some(*values)
        });
        [self.values].into_iter().chain(later)
    }
}
