//! The inputs and outputs of one command execution.

use crate::args::{Args, OwnedArgs};
use crate::error::{CommandError, CommandResult};
use crate::keyspace::Space;
use crate::keyspace::waiters::Reading;
use crate::limits::{REPLY_BYTES_MAX, REPLY_UNMEASURED_BYTES_MAX};
use crate::reply::Reply;
use crate::rng::Rng;
use crate::shared::SharedBytes;

/// The layer that implements a command.
#[derive(Clone, Copy)]
pub enum Run {
    /// Reads or changes keys.
    Engine(fn(&mut Call<'_, '_>) -> CommandResult),
    /// Concerns the connection, the process or a transaction.
    Server(ServerCommand),
    /// Only groups subcommands.
    Container,
}

/// The commands that the server runs itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ServerCommand {
    Acl,
    /// READONLY, READWRITE and ASKING, which only a cluster answers.
    Asking,
    Auth,
    Bgsave,
    ClientCommand,
    Cluster,
    Command,
    Config,
    Debug,
    Discard,
    Echo,
    /// EVAL, EVALSHA and their read-only forms.
    Eval,
    Exec,
    Failover,
    Hello,
    /// HELP of any container.
    Help,
    Hotkeys,
    Info,
    Lastsave,
    Latency,
    Loading,
    Lolwut,
    Memory,
    Migrate,
    Module,
    Monitor,
    Multi,
    /// Cluster membership.
    Nodes,
    Ping,
    /// PUBLISH and SPUBLISH.
    Publish,
    Pubsub,
    Quit,
    Replicaof,
    Reset,
    Role,
    Save,
    Script,
    Function,
    Archive,
    Standby,
    Encryption,
    NodeToken,
    /// FT.CURSOR, and the commands that change index definitions, synonyms or dictionaries.
    Search,
    Select,
    Shutdown,
    Slowlog,
    /// SUBSCRIBE, UNSUBSCRIBE and their variants.
    Subscribe,
    /// SYNC, PSYNC and REPLCONF.
    Sync,
    Time,
    /// CLIENT TRACKING and related subcommands.
    Tracking,
    Unwatch,
    Wait,
    Waitaof,
    Watch,
}

/// A blocking command's request to wait.
#[derive(Clone, Debug, PartialEq)]
pub struct Block {
    /// Argument positions of the keys to wait for.
    pub keys: Vec<usize>,
    pub served_by: ServedBy,
    /// 0 means no timeout.
    pub timeout_ms: u64,
    /// The reply inside a transaction, where commands never block. A timeout always replies with a
    /// null array.
    pub in_transaction: NothingReply,
    /// What the command waits to read from each key, if a non-empty key is not enough.
    pub readings: Vec<Reading>,
    /// Replacement arguments for the retry, with `$` resolved to a stream id.
    pub resolved: Option<OwnedArgs>,
}

impl Block {
    /// Waits until any of the keys is non-empty.
    pub(crate) fn for_any(keys: Vec<usize>, count_at: Option<usize>, timeout_ms: u64) -> Block {
        let (served_by, in_transaction) = (ServedBy::AnyKey { count_at }, NothingReply::NullArray);
        Block { keys, served_by, timeout_ms, in_transaction, readings: Vec::new(), resolved: None }
    }

    /// Reads all of several streams as soon as one has entries.
    pub(crate) fn for_streams(
        keys: std::ops::Range<usize>,
        readings: Vec<Reading>,
        timeout_ms: u64,
    ) -> Block {
        let served_by = ServedBy::Everything;
        Block { served_by, readings, ..Block::for_any(keys.collect(), None, timeout_ms) }
    }
}

/// The keys that a blocked command needs in order to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServedBy {
    /// All keys in its arguments.
    Everything,
    /// Any awaited key. `count_at` is the position of `numkeys`, if present.
    AnyKey { count_at: Option<usize> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NothingReply {
    Null,
    NullArray,
    /// The refusal of TS.READ.
    NotAllowed,
}

impl NothingReply {
    pub fn write(self, reply: &mut Reply<'_>) {
        match self {
            NothingReply::Null => reply.null(),
            NothingReply::NullArray => reply.null_array(),
            NothingReply::NotAllowed => reply.error(
                "TSDB: blocking TS.READ (with BLOCK) is not allowed inside MULTI, EVAL, or a \
                 deny-blocking context",
            ),
        }
    }
}

/// Limits the elements that a command may process on the current thread. A potentially large
/// command must check before changing anything.
#[derive(Clone, Copy, Debug)]
pub struct WorkBound {
    pub elements_max: usize,
    /// The command hit the limit and must be rerun elsewhere. Its error is discarded.
    pub is_exceeded: bool,
    /// Strings of at least this length may be returned through [`Call::shared`].
    pub shared_bytes_min: usize,
}

impl WorkBound {
    pub const NONE: WorkBound =
        WorkBound { elements_max: usize::MAX, is_exceeded: false, shared_bytes_min: usize::MAX };

    /// Checks the limit by counting `elements`, unless `upper_bound` already fits.
    pub(crate) fn admit_counted<I: Iterator>(
        &mut self,
        upper_bound: usize,
        elements: impl FnOnce() -> I,
    ) -> CommandResult {
        match upper_bound > self.elements_max {
            true => self.admit(elements().take(self.elements_max + 1).count()),
            false => Ok(()),
        }
    }

    /// Counts the matches among `len` candidates, and stops at `limit` of them unless that is 0.
    /// Only the candidates that are examined count as work.
    pub(crate) fn count_matches(
        &mut self,
        len: usize,
        limit: usize,
        candidates: impl Iterator<Item = bool>,
    ) -> Result<usize, CommandError> {
        let limit = if limit == 0 { len } else { limit.min(len) };
        self.admit(limit)?;
        let count =
            candidates.take(self.elements_max).filter(|matches| *matches).take(limit).count();
        if count < limit {
            self.admit(len)?;
        }
        Ok(count)
    }

    /// Fails and sets `is_exceeded` if `elements` is over the limit.
    pub fn admit(&mut self, elements: usize) -> CommandResult {
        self.is_exceeded = elements > self.elements_max;
        if self.is_exceeded { Err(CommandError::new("ERR the command is large")) } else { Ok(()) }
    }
}

/// `'a` outlives the call: arguments and the keyspace; `'r` is the reply being written.
pub struct Call<'a, 'r> {
    pub args: Args<'a>,
    /// The keyspace of the selected database.
    pub space: Space<'a>,
    pub reply: Reply<'r>,
    pub rng: &'a mut Rng,
    /// Set by a blocking command that found nothing; it has written no reply then.
    pub block: Option<Box<Block>>,
    pub bound: WorkBound,
    /// The payload of the reply's final bulk string, to avoid a copy. `reply` has only its framing.
    pub shared: Option<Box<SharedBytes>>,
}

/// The implementation of an engine command.
pub type Handler = fn(&mut Call<'_, '_>) -> CommandResult;

/// Runs an engine command and returns true if it failed. An error replaces any partial reply. Only
/// reads are refused for an oversized reply: a write always returns the data that it removed.
pub fn run(handler: Handler, is_read: bool, call: &mut Call<'_, '_>) -> bool {
    let start = call.reply.position();
    match if is_read { run_read(handler, call) } else { handler(call) } {
        Ok(()) => false,
        Err(CommandError(text)) => {
            call.reply.truncate(start);
            call.reply.error(&text);
            call.block = None;
            call.shared = None;
            true
        }
    }
}

/// Runs a read. A long reply is measured before it is allocated. If it fits the limit, the handler
/// runs again with the same random choices and without counting a second access.
pub(crate) fn run_read(handler: Handler, call: &mut Call<'_, '_>) -> CommandResult {
    let (start, rng) = (call.reply.position(), call.rng.clone());
    call.reply.copy_up_to(start + REPLY_UNMEASURED_BYTES_MAX);
    handler(call)?;
    match call.reply.left_out_bytes() {
        0 => call.space.settings.check_growth(start, call.reply.position()),
        _ => read_again(handler, call, start, rng),
    }
}

#[cold]
fn read_again(handler: Handler, call: &mut Call<'_, '_>, start: usize, rng: Rng) -> CommandResult {
    let length = call.reply.position() + call.reply.left_out_bytes();
    if length > REPLY_BYTES_MAX {
        return Err(reply_too_long(length));
    }
    call.space.settings.check_growth(start, length)?;
    call.reply.truncate(start);
    call.reply.make_room(length - start);
    call.reply.copy_up_to(REPLY_BYTES_MAX);
    *call.rng = rng;
    let counted = call.space.lookups();
    call.space.notes_access = false;
    let result = handler(call);
    call.space.set_lookups(&counted);
    debug_assert_eq!(call.reply.left_out_bytes(), 0, "it was {length} bytes long before");
    result
}

/// Refuses a reply that has become too long.
pub(crate) fn check_reply_length(reply: &Reply<'_>) -> CommandResult {
    let length = reply.position() + reply.left_out_bytes();
    if length > REPLY_BYTES_MAX { Err(reply_too_long(length)) } else { Ok(()) }
}

#[cold]
pub fn reply_too_long(length: usize) -> CommandError {
    CommandError::from_text(format!(
        "ERR a reply has {REPLY_BYTES_MAX} bytes at most, and this one would have {length}: ask \
         for less at once"
    ))
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Fixture;
    use crate::limits::{REPLY_BYTES_MAX, REPLY_UNMEASURED_BYTES_MAX};
    use crate::settings::{Eviction, Policy};

    const VALUE_BYTES: usize = 10_000;

    #[test]
    fn a_reply_with_repetitions_is_whole_or_refused() {
        let mut fixture = Fixture::new(4);
        let value = "v".repeat(VALUE_BYTES);
        for line in ["SET s", "HSET h f", "SADD t", "ZADD z 1", "RPUSH l a"] {
            fixture.run(&format!("{line} {value}"));
        }
        // Three replies: copied at once, measured first, and too long.
        let few = REPLY_UNMEASURED_BYTES_MAX / VALUE_BYTES / 2;
        let many = REPLY_BYTES_MAX / VALUE_BYTES / 2;
        let too_many = REPLY_BYTES_MAX / VALUE_BYTES + 1;
        let bulk = format!("${VALUE_BYTES}\r\n{value}\r\n");
        for count in [few, many, too_many] {
            for line in [
                format!("MGET{}", " s".repeat(count)),
                format!("HRANDFIELD h -{count} WITHVALUES"),
                format!("SRANDMEMBER t -{count}"),
                format!("ZRANDMEMBER z -{count}"),
                format!("SORT l BY none{}", " GET #".repeat(count)),
            ] {
                let reply = fixture.run(&line);
                if count == too_many {
                    let refused = format!("-ERR a reply has {REPLY_BYTES_MAX} bytes at most, and ");
                    assert!(reply.starts_with(&refused), "{}", &reply[..100]);
                } else {
                    assert_eq!(reply.matches(&bulk).count(), count, "{}", &line[..20]);
                }
            }
        }
        // Twenty gigabytes, of which none is ever in memory.
        for line in ["HRANDFIELD h", "SRANDMEMBER t", "ZRANDMEMBER z"] {
            let reply = fixture.run(&format!("{line} -2000000"));
            assert!(reply.starts_with("-ERR a reply has"), "{line}");
        }
        assert!(fixture.run("LRANGE l 0 -1").ends_with(&bulk));
    }

    #[test]
    fn repeating_a_value_without_spare_memory_changes_nothing() {
        let (mut fixture, value) = (Fixture::new(2), "v".repeat(100_000));
        for line in ["SET w1", "HSET h f", "XADD s 1 f"] {
            fixture.run(&format!("{line} {value}"));
        }
        fixture.run("XGROUP CREATE s g 0");
        fixture.run(&format!("RPUSH l{}", " 1".repeat(50)));
        fixture.settings.can_spare = |_| false;
        fixture.settings.entry.copied_bytes_max = 1 << 30;
        for line in [
            "SORT l BY w* ALPHA LIMIT 0 1".into(),
            "SORT l GET w* STORE d".into(),
            format!("HGETEX h EX 9 FIELDS 50{}", " f".repeat(50)),
            format!("XCLAIM s g c 0{} FORCE", " 1".repeat(50)),
        ] {
            assert!(fixture.run(&line).starts_with("-OOM"), "{line}");
            assert_eq!(fixture.logged_bytes(&line), 0, "{line}");
        }
        // The streams that fit in 4 MiB are delivered.
        let read = format!("XREADGROUP GROUP g c STREAMS{} >{}", " s".repeat(50), " 0".repeat(49));
        let reply = fixture.run(&read);
        assert!(reply.starts_with("*41\r\n") && reply.ends_with("v\r\n"));
        assert_eq!(reply.len() / value.len(), 41);
    }

    #[test]
    fn a_small_copy_needs_no_spare_memory() {
        let mut fixture = Fixture::new(2);
        (0..20_000).for_each(|n| _ = fixture.run(&format!("ZADD z {n} member-{n}")));
        fixture.settings.can_spare = |_| false;
        fixture.settings.is_in_job = true;
        fixture.settings.entry.copied_bytes_max = 1 << 30;
        assert_eq!(fixture.run("COPY z copy"), ":1\r\n");
        assert_eq!(fixture.run("ZUNIONSTORE union 1 z"), ":20000\r\n");
    }

    #[test]
    fn a_long_reply_leaves_the_traces_of_one_read() {
        let policy = Policy::AllkeysLfu;
        let counts_each = Eviction { policy, lfu_log_factor: 0, ..Eviction::default() };
        let hits = |fixture: &Fixture| -> u64 {
            fixture.shards().held().map(|shard| shard.stats.hits + shard.stats.misses).sum()
        };
        // With both lengths, the hash is a table.
        let long = "v".repeat(REPLY_UNMEASURED_BYTES_MAX + 1);
        let short = "v".repeat(crate::limits::MEDIUM_HASH_BYTES_MAX / 3 + 1);
        let traces = [&long[..], &short].map(|value| {
            let mut fixture = Fixture::new(4);
            fixture.settings.eviction = counts_each;
            fixture.run(&format!("SET s {value}"));
            fixture.run(&format!("HSET h a {value} b {value} c {value}"));
            fixture.run("SADD t 1 2 3 4 5 6 7 8 9");
            let before = hits(&fixture);
            fixture.run("MGET s none");
            let chosen = fixture.run("HRANDFIELD h -7 WITHVALUES").replace(value, "");
            let fields: String = chosen.chars().filter(|c| "abc".contains(*c)).collect();
            let next = fixture.run("SRANDMEMBER t -20");
            (hits(&fixture) - before, fixture.run("OBJECT FREQ s"), fields, next)
        });
        assert_eq!(traces[0].0, 4);
        let [long, short] = &traces;
        assert_eq!(long, short);
    }
}
