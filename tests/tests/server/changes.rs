//! Tests `quoring-ctl changes`. `QUORING_SEED` selects the random writes.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use engine::command::testing::Fixture;
use engine::hash::Hasher64;
use engine::keyspace::digest::{Digest, digest_of_database};
use engine::rdb::{self, input::Input};
use engine::replay::apply::apply;
use engine::value::stream::{Element, Word, pack};
use harness::encryption::give_key;
use harness::server::ctl_binary;
use harness::site::Site;
use harness::{Client, Server, Value};
use serde_json::{Value as Json, json};
use tests::differential::generate::seed_steps;
use tests::differential::resp::Connection;

const WAIT_MAX: Duration = Duration::from_secs(60);

/// Each operation's effect code and arguments, from `engine/src/effect/FORMAT.md`.
const LAYOUTS: &str = "append 5 value;setrange 6 offset value;expire 7 expires_ms;persist 8;\
    flushdb 10;swapdb 11 other;rename 12 to;hset 16 field value;hdel 17 field;\
    hexpire 18 expires_ms field;hpersist 19 field;lpush 20 value;rpush 21 value;lpop 22 count;\
    rpop 23 count;lset 24 index value;linsert 25 index value;lrem 26 index count;sadd 32 member;\
    srem 33 member;zadd 40 score member;zrem 41 member;xadd 48 1 id fields;xtrim 48 2 count;\
    xdel 48 3 ids;xsetid 48 4 last_id max_deleted_id entries_added;\
    xgroup 48 5 group last_id entries_read;xdelgroup 48 6 group;\
    xclaim 48 7 group consumer seen_ms active_ms pending;xdelconsumer 48 8 group consumer;\
    xack 48 9 group ids;xcfgset 48 11 duration_s max_size added duplicates;\
    xremember 48 12 producer name id;xforget 48 13 count;xnack 48 14 group pending;\
    sexpire 34 expires_ms member;spersist 35 member;vectorset 49 10 edit";

/// A server with an archive.
pub(crate) struct Source {
    pub server: Server,
    pub client: Client,
    pub site: Site,
    mark_count: usize,
}

/// `quoring-ctl` in the background. Dropping it sends SIGKILL.
pub(crate) struct Tool(Child, Receiver<String>);

pub(crate) fn seed() -> u64 {
    let seed: u64 = std::env::var("QUORING_SEED").map_or(1, |text| text.parse().unwrap());
    println!("QUORING_SEED={seed}");
    // Callers derive ranges of seeds from it.
    seed % (1 << 48)
}

#[track_caller]
pub(crate) fn await_that(mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < WAIT_MAX);
        std::thread::sleep(Duration::from_millis(20));
    }
}

impl Source {
    pub(crate) fn start() -> Source {
        let site = Site::new().unwrap();
        let server = site.start("data", "--archive @archive --shards 3").unwrap();
        let mut client = server.client().unwrap();
        client.await_reply("INFO archive", "archive_status:ok").unwrap();
        Source { server, client, site, mark_count: 0 }
    }

    pub(crate) fn run(&mut self, script: &str) {
        for line in script.split("; ") {
            let reply = self.client.run(line).unwrap();
            assert!(!matches!(reply, Value::Error(_)), "{line}: {reply:?}");
        }
    }

    /// Sets frequent marks, because the mirror merges the writes between two of them.
    pub(crate) fn write_randomly(&mut self, seed: u64, count: usize, families: &[String]) {
        let mut connection = Connection::open(self.server.address()).unwrap();
        for steps in seed_steps(seed, count, families).chunks(25) {
            let commands: Vec<_> = steps.iter().flat_map(|step| step.commands.clone()).collect();
            connection.send(&commands).unwrap();
            commands.iter().for_each(|_| drop(connection.read().unwrap()));
            self.order_mark();
        }
    }

    fn order_mark(&mut self) -> String {
        self.mark_count += 1;
        self.run(&format!("ARCHIVE MARK m{}", self.mark_count));
        format!("m{}", self.mark_count)
    }

    /// Waits until all writes are archived, and returns the name of that moment.
    pub(crate) fn mark(&mut self) -> String {
        let name = self.order_mark();
        await_that(|| self.site.ctl("archive list @archive", true).contains(&format!(" {name}\n")));
        name
    }

    pub(crate) fn changes(&self, flags: &str) -> Vec<Json> {
        let said = self.site.ctl(format!("changes @archive {flags}").trim(), true);
        said.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Seals the archive after the last change, as a forced promotion does.
    pub(crate) fn seal(&self, last: &Json) {
        let seal = json!({"cut": last["cut"], "time_ms": last["time_ms"], "by": 1});
        std::fs::write(self.site.path("seal"), seal.to_string()).unwrap();
        std::fs::rename(self.site.path("seal"), self.site.path("archive/seal")).unwrap();
    }

    /// Makes a second base backup, and deletes all history before it.
    pub(crate) fn expire_history(&mut self) {
        self.mark();
        self.run("ARCHIVE BASE");
        self.client.await_reply("INFO archive", "archive_bases:2").unwrap();
        await_that(|| {
            self.mark();
            !self.site.ctl("archive expire @archive --window 100ms --force", true).starts_with('0')
        });
    }

    pub(crate) fn command(&self, words: &str) -> Command {
        let mut command = Command::new(ctl_binary().unwrap());
        give_key(&mut command).args(self.site.expand(words).split_whitespace());
        command
    }

    pub(crate) fn spawn(&self, words: &str) -> Tool {
        let ((reader, writer), (sender, lines)) = (std::io::pipe().unwrap(), channel());
        let child = self.command(words).stdout(writer.try_clone().unwrap()).stderr(writer).spawn();
        let mut output = BufReader::new(reader).lines().map_while(Result::ok);
        std::thread::spawn(move || {
            output.try_for_each(|line| {
                println!("{line}");
                sender.send(line)
            })
        });
        Tool(child.unwrap(), lines)
    }
}

impl Tool {
    /// Returns the output up to a line with this part.
    #[track_caller]
    pub(crate) fn await_line(&self, part: &str) -> String {
        let (began, mut said) = (Instant::now(), String::new());
        while !said.contains(part) {
            said += &self.1.recv_timeout(WAIT_MAX.saturating_sub(began.elapsed())).expect(part);
        }
        said
    }

    /// The output that has not been awaited.
    pub(crate) fn said(&self) -> String {
        self.1.try_iter().collect()
    }

    #[track_caller]
    pub(crate) fn ends(mut self, code: i32, part: &str) {
        self.await_line(part);
        await_that(|| self.0.try_wait().unwrap().is_some());
        assert_eq!(self.0.wait().unwrap().code(), Some(code));
    }

    pub(crate) fn signal(&self, signal: rustix::process::Signal) {
        rustix::process::kill_process(rustix::process::Pid::from_child(&self.0), signal).unwrap();
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn bytes(text: &Json) -> Vec<u8> {
    let binary = text["base64"].as_str().map(|it| BASE64_STANDARD.decode(it).unwrap());
    binary.unwrap_or_else(|| text.as_str().unwrap_or_default().into())
}

/// Encodes the arguments that `layout` names. A number stands for itself.
fn encode(layout: &str, args: &Json) -> Vec<u8> {
    let mut out = Vec::new();
    for name in layout.split(' ') {
        let (value, out) = (&args[name], &mut out);
        let items = || value.as_array().unwrap().iter();
        let each = |layout| Vec::from_iter(items().flat_map(|it| encode(layout, it)));
        let id =
            |id: &Json| pack(id.as_str().unwrap().split('-').map(|it| it.parse::<u64>().unwrap()));
        match name {
            _ if name.parse::<u8>().is_ok() => out.extend(name.parse::<u8>()),
            "expires_ms" => out.extend(value.as_i64().unwrap_or(-1).to_le_bytes()),
            "score" => out.extend(value.as_str().unwrap().parse::<f64>().unwrap().to_le_bytes()),
            "ids" => Vec::from_iter(items().flat_map(id)).as_slice().put(out),
            "pending" => each("id delivered_ms count").as_slice().put(out),
            "fields" => (0..2).for_each(|first| {
                let words: Vec<_> = items().skip(first).step_by(2).map(bytes).collect();
                pack(words.iter().map(|word| Word::new(word))).as_slice().put(out);
            }),
            _ if name.ends_with("id") => out.extend(id(value)),
            _ if name.ends_with("_ms") || name == "entries_read" => {
                value.as_i64().unwrap().put(out)
            }
            _ if value.is_number() => value.as_u64().unwrap().put(out),
            _ => bytes(value).as_slice().put(out),
        }
    }
    out
}

/// From `engine/src/types/array/FORMAT.md`.
fn array_edit(args: &Json) -> Vec<u8> {
    if let Some(values) = args["values"].as_array() {
        let head = encode(if args["cursor"].is_null() { "1 index" } else { "2 index" }, args);
        let values = Vec::from_iter(values.iter().map(bytes));
        return [head, pack(values.iter().map(Vec::as_slice))].concat();
    }
    match [0, 1].map(|at| args["deleted"][at].as_u64()) {
        [Some(first), Some(last)] => [vec![3], pack([first, last - first])].concat(),
        _ => encode("4 cursor", args),
    }
}

/// The effects of an operation, without their database and key.
fn effects(op: &str, args: &Json) -> Vec<Vec<u8>> {
    let expiry = |op, args: &Json| args.get("expires_ms").map_or(vec![], |_| effects(op, args));
    let items = || args["value"].as_array().unwrap().iter();
    let layout = match (op, args["type"].as_str()) {
        // For a while after a flush, the deletion of a missing key is logged too.
        ("del", _) => return vec![vec![2, 0], vec![1]],
        ("set", _) if args["keep_ttl"] == true => "4 value",
        ("set", _) | ("put", Some("string")) => {
            return [vec![encode("2 value", args)], expiry("expire", args)].concat();
        }
        ("put", Some("stream")) => {
            let edits = items().flat_map(|it| effects(it["op"].as_str().unwrap(), &it["args"]));
            let image = edits.fold(vec![6], |image, edit| [&image, &edit[1..]].concat());
            return vec![[encode("9 expires_ms", args), pack([&image[..]])].concat()];
        }
        ("put", Some("array" | "vectorset")) => {
            let payload = bytes(&args["value"]);
            let (encoding, value) = rdb::unseal(&payload).unwrap();
            let (input, hasher) = (&mut Input::new(value, u64::MAX), Hasher64::new([1; 4]));
            let value = rdb::build(input, encoding, &Default::default(), &hasher).unwrap().unwrap();
            let mut image = Vec::new();
            engine::image::write(value.view(), &mut image);
            return vec![[encode("9 expires_ms", args), pack([&image[..]])].concat()];
        }
        ("array", _) => return vec![[vec![49, 9], pack([&array_edit(args)[..]])].concat()],
        ("put", Some(kind)) => {
            let parts = items().flat_map(|item| match kind {
                "list" => effects("rpush", &json!({"value": item})),
                "set" if item.get("member").is_some() => {
                    [effects("sadd", item), expiry("sexpire", item)].concat()
                }
                "set" => effects("sadd", &json!({"member": item})),
                "zset" => effects("zadd", item),
                _ => [effects("hset", item), expiry("hexpire", item)].concat(),
            });
            return [vec![vec![2, 0], vec![1]], parts.collect(), expiry("expire", args)].concat();
        }
        ("xack", _) if args["group"].is_null() => "48 10 ids",
        _ => LAYOUTS.split(';').find_map(|it| it.strip_prefix(op)?.strip_prefix(' ')).expect(op),
    };
    vec![encode(layout, args)]
}

#[test]
fn feed_of_random_writes_resumes_and_replays_to_the_same_data() {
    let mut source = Source::start();
    let seed = seed();
    let mut lines = Vec::new();
    let mut copy = Fixture::new(3);
    let words: String = (0..1200).map(|number| format!(" w{number}")).collect();
    source.run(&format!("SADD set{words}; HSET hash{words}; COPY set set2; COPY hash hash2"));
    for round in 0..6 {
        source.write_randomly(seed * 100 + round, 1500, &[]);
        // A key may expire between the mark and the digest.
        await_that(|| {
            source.mark();
            for line in source.changes("--position @position") {
                for effect in effects(line["op"].as_str().unwrap(), &line["args"]) {
                    let payload = [&[1, effect[0]], &encode("db key", &line)[..], &effect[1..]];
                    let shard = line["shard"].as_u64().unwrap() as usize;
                    apply(copy.shards_mut(), shard, &Default::default(), &payload.concat())
                        .unwrap();
                }
                lines.push(line);
            }
            let mut digest = Digest::default();
            for shard in copy.shards().held() {
                (0..16).for_each(|db| digest ^= digest_of_database(shard, db));
            }
            digest.to_string() == source.client.run("DEBUG DIGEST").unwrap().flat()
        });
    }
    let operations =
        std::collections::BTreeSet::from_iter(lines.iter().flat_map(|it| it["op"].as_str()));
    let all = source.changes(&format!("--op {}", Vec::from_iter(operations).join(",")));
    assert!(all.starts_with(&lines));
}

#[test]
fn feed_filters_shows_documents_and_hides_passwords() {
    let mut source = Source::start();
    source.run("SET {a}1 007; RENAME {a}1 {a}é; SELECT 2; SETBIT b 0 1; SWAPDB 2 3; SELECT 0");
    let first = source.mark();
    source.run(
        "JSON.SET j $ {\"z\":[1.5,-300],\"s\":\"x\"}; JSON.ARRINSERT j $.z 1 null; \
         JSON.STRAPPEND j $.s \"y\"; JSON.SET j $.z[0] 1e300; JSON.DEL j $.s; COPY j k; \
         BF.ADD f x; ACL SETUSER u on >secret; FT.CREATE i SCHEMA t TEXT; FT.ALIASADD al i; \
         FT.SYNUPDATE i g y X; FT.DICTADD d Word; FT.SUGADD s a 1; CF.ADD c x",
    );
    source.mark();
    let args =
        |flags: &str| Json::from_iter(source.changes(flags).iter().map(|it| it["args"].clone()));
    assert_eq!(args("--db 0 --keys *1"), json!([{"value": "007"}, {"to": "{a}é"}]));
    assert_eq!(args("--db 0 --keys *é"), json!([{"to": "{a}é"}]));
    assert_eq!(args("--db 2 --op SET,setrange")[0]["value"], json!({"base64": "gA=="}));
    assert_eq!(args("--db 3 --keys none")[2], json!({"other": 3, "slots": [10923, 16383]}));
    let edits = [
        json!({"op": "set", "path": [], "value": r#"{"z":[1.5,-300],"s":"x"}"#}),
        json!({"op": "splice", "path": ["z"], "index": 1, "count": 0, "value": "[null]"}),
        json!({"op": "append", "path": ["s"], "value": "\"y\""}),
        json!({"op": "set", "path": ["z", 0], "value": "1e300"}),
        json!({"op": "remove", "path": ["s"]}),
    ];
    assert_eq!(args("--op json"), json!(edits.map(|edit| json!({"edits": [edit]}))));
    assert_eq!(args("--op put"), json!([{"type": "json", "value": r#"{"z":[1e300,null,-300]}"#}]));
    assert_eq!(args("--op user,alias"), json!([{"name": "u"}, {"name": "al", "index": "i"}]));
    assert_eq!(args("--op synonyms")[0]["pairs"], json!(["g", "x", "g", "y"]));
    assert_eq!(args("--op dictionary")[0]["pairs"], json!(["word", "Word"]));
    assert_eq!(args("--op suggestions,cuckoo").as_array().unwrap().len(), 2);
    assert_eq!(args("--op index")[0]["definition"], json!(["SCHEMA", "t", "TEXT"]));

    let halves = ["to", "from"].map(|end| source.changes(&format!("--{end}-mark {first}")));
    assert_eq!(halves.concat(), source.changes(""));
    let time_ms = halves[0].last().unwrap()["time_ms"].as_i64().unwrap();
    let time = jiff::Timestamp::from_millisecond(time_ms).unwrap();
    assert_eq!(["to", "from"].map(|end| source.changes(&format!("--{end} {time}"))), halves);
    assert!(source.changes("--from now").is_empty());

    source.seal(halves[0].last().unwrap());
    let said = source.site.ctl("changes @archive --follow", false);
    assert!(said.contains("is sealed") && said.lines().count() == halves[0].len() + 1, "{said}");
    assert_eq!(source.changes("--surplus"), halves[1]);
}

#[test]
fn feed_outlasts_the_store_and_refuses_gaps_and_foreign_positions() {
    let mut source = Source::start();
    source.changes("--position @old");
    let feed = source.spawn("changes @archive --follow --position @position --to-mark end");
    source.run("SET before 1");
    feed.await_line("before");
    source.spawn("changes @archive --position @position").ends(2, "another feed");
    let [archive, away] = ["archive", "away"].map(|name| source.site.path(name));
    std::fs::rename(&archive, &away).unwrap();
    feed.await_line("retrying");
    source.run("SET during 1; ARCHIVE MARK end");
    std::fs::rename(&away, &archive).unwrap();
    feed.ends(0, "during");

    let mut idle = source.command("changes @archive --follow --from now");
    let mut idle = Tool(idle.stdout(Stdio::piped()).spawn().unwrap(), channel().1);
    idle.0.stdout = None;
    idle.ends(0, "");

    let saved = std::fs::read_to_string(source.site.path("position")).unwrap();
    for (old, new, says) in [
        ("\"data\":\"", "\"data\":\"1", "other data"),
        ("\"cut\":", "\"cut\":9", "does not have"),
        (&saved[..], "", "not a position"),
    ] {
        std::fs::write(source.site.path("edited"), saved.replace(old, new)).unwrap();
        source.spawn("changes @archive --position @edited").ends(2, says);
    }
    source.expire_history();
    source.spawn("changes @archive --position @old").ends(2, "are lost or expired");

    source.run("SET late 1");
    source.mark();
    source.changes("--position @late");
    source.mark();
    // A server that notices the damage uploads a new base, and the oldest cut then follows the gap.
    source.server.signal(libc::SIGKILL);
    let saved = std::fs::read_to_string(source.site.path("late")).unwrap();
    let object = serde_json::from_str::<Json>(&saved).unwrap()["object"].as_u64().unwrap();
    std::fs::write(archive.join(archive::catalogue::log_name(object)), "corrupt").unwrap();
    source.spawn("changes @archive --follow").ends(2, "are lost or expired");
}

#[test]
fn a_batch_of_late_samples_has_a_line_for_each() {
    let mut source = Source::start();
    source.run("TS.ADD t 9 1; MULTI; TS.MADD t 2 2 t 1 1; SET {t}\u{9b} v; EXEC");
    source.mark();
    let said = source.site.ctl("changes @archive", true);
    assert!(said.contains("\\u009b") && !said.contains('\u{9b}'), "{said}");
    let lines = source.changes("");
    let last =
        lines[lines.len() - 3..].iter().map(|it| json!([it["ordinal"], it["args"]["timestamp"]]));
    assert_eq!(Json::from_iter(last), json!([[0, 1], [1, 2], [2, null]]));
}
