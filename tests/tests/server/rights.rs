//! Tests ACL checks of every command on every execution path, with and without one permission.
//!
//! Arguments come from the command's syntax, so its keys are known independently of the key
//! specifications that the server uses.

use std::net::SocketAddr;

use base::acl::check::Request;
use base::acl::file;
use engine::args::OwnedArgs;
use engine::command::call::Run;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{
    ADMIN, BLOCKING, NO_AUTH, NO_MULTI, NOSCRIPT, PROTECTED, UNQUEUED, WRITE,
};
use engine::command::table;
use engine::command::table::syntax::{self, Argument, ArgumentKind};
use harness::cases::{converse, hear, with_cores};
use harness::client::encode;
use harness::{Client, Cluster};

/// `k` and `x` are on different cores: a command runs here, is forwarded, or gathers its shards.
const KEYS: [[&str; 2]; 2] = [["{k}0", "{x}1"], ["{x}0", "{k}1"]];

fn rows() -> impl Iterator<Item = &'static CommandSpec> {
    let all = table::all().flat_map(|top| top.subcommands.iter().chain([top]));
    all.filter(|spec| {
        (spec.subcommands.is_empty() || spec.arity_fits(1)) && !spec.has(NO_AUTH | PROTECTED)
    })
}

/// The shortest form of a command that has each of its keys. Keys begin with a brace.
fn words_of(spec: &CommandSpec, keys: [&'static str; 2]) -> Vec<String> {
    fn has_key(argument: &Argument) -> bool {
        argument.kind == ArgumentKind::Key || argument.arguments.iter().any(has_key)
    }
    fn add(arguments: &[Argument], keys: [&str; 2], words: &mut Vec<String>) {
        for argument in arguments.iter().filter(|it| !it.optional || has_key(it)) {
            words.extend(argument.token.map(str::to_owned));
            let is_second = words.iter().any(|word| word.starts_with('{'));
            match argument.kind {
                ArgumentKind::PureToken => {}
                ArgumentKind::OneOf => add(&argument.arguments[..1], keys, words),
                ArgumentKind::Block => add(&argument.arguments, keys, words),
                ArgumentKind::Key => words.push(keys[usize::from(is_second)].into()),
                ArgumentKind::Double => words.push("0.001".into()),
                _ if argument.name == "host" => words.push("127.0.0.1".into()),
                _ => words.push("1".into()),
            }
        }
    }
    let mut words = spec.full_name.split('|').map(str::to_owned).collect();
    add(&syntax::arguments_of(spec), keys, &mut words);
    if spec.name == "migrate" {
        words[3].clear();
    }
    words
}

fn users() -> String {
    let of_row = |CommandSpec { full_name: name, .. }: &CommandSpec| {
        format!(
            "user only-{name} on nopass ~* &* +multi +exec +discard +eval +{name}\n\
             user without-{name} on nopass ~* &* +@all -{name}\n"
        )
    };
    rows().map(of_row).collect::<String>()
        + "user without-0 on nopass +@all ~*1\nuser without-1 on nopass +@all ~*0\n\
           user reader on nopass +@all %R~*\nuser elsewhere on nopass +@all ~* db=1\n"
}

/// The command's reply on each execution path that it supports.
fn replies(client: &mut Client, spec: &CommandSpec, user: &str, words: &[&str]) -> Vec<String> {
    let auth = ["AUTH", user, "any"];
    let script = [&["EVAL", "return redis.pcall(unpack(ARGV))", "0"], words].concat();
    let mut sent: Vec<(&[&str], bool)> = vec![(&auth, false), (words, true)];
    if !spec.has(NOSCRIPT) {
        sent.push((&script, true));
    }
    if !spec.has(UNQUEUED) {
        sent.extend([(&["MULTI"][..], false), (words, true), (&["DISCARD"], false)]);
    }
    // Queue with full permissions, and execute with the user's.
    let is_queued = !spec.has(UNQUEUED | NO_MULTI) && !spec.is_subscribe();
    if is_queued && !spec.is_script() && spec.full_name != "client|reply" {
        sent.extend([&["RESET"][..], &["MULTI"], &auth, words].map(|words| (words, false)));
        sent.push((&["EXEC"], true));
    }
    client.send_raw(&sent.iter().flat_map(|(words, _)| encode(words)).collect::<Vec<_>>()).unwrap();
    sent.iter().filter_map(|(_, counts)| counts.then_some(client.read().unwrap().flat())).collect()
}

fn check_commands(client: &mut Client, keys: [&'static str; 2]) {
    for spec in rows() {
        let words = words_of(spec, keys);
        let words: Vec<_> = words.iter().map(String::as_str).collect();
        let [first, second] = keys.map(|key| words.contains(&key));
        let is_harmless = matches!(spec.run, Run::Engine(_)) && !spec.has(ADMIN);
        // For these forms Valkey requires only read permission.
        let writes = spec.has(WRITE) && !matches!(spec.name, "bitfield" | "pfdebug" | "xreadgroup");
        let has_channel = matches!(spec.name, "publish" | "spublish")
            || spec.is_subscribe() && !spec.name.contains("unsubscribe");
        for (applies, user, lacks) in [
            (true, &*format!("without-{}", spec.full_name), Some("command")),
            (first, "without-0", Some("key")),
            (second, "without-1", Some("key")),
            (first && writes, "reader", Some("key")),
            (has_channel, "reader", Some("channel")),
            (first, "elsewhere", Some("")),
            (is_harmless, &format!("only-{}", spec.full_name), None),
        ] {
            for reply in if applies { replies(client, spec, user, &words) } else { Vec::new() } {
                let why = reply.rsplit_once("o permission").map(|(_, why)| why);
                let fits =
                    lacks.map_or(why.is_none(), |it| why.is_some_and(|why| why.contains(it)));
                assert!(fits, "{user} runs {words:?}: {reply}");
            }
        }
    }
}

/// Revokes the permission while the client is blocked. The element must stay.
fn check_woken(address: SocketAddr, leader: SocketAddr) {
    let [mut client, mut admin] = [address, leader].map(|it| Client::connect(it).unwrap());
    let blocking = rows().filter(|spec| spec.has(BLOCKING) && !spec.waits_for_nodes());
    for (spec, keys @ [key, _]) in blocking.flat_map(|spec| KEYS.map(|keys| (spec, keys))) {
        converse(&mut admin, "FLUSHALL; ACL SETUSER waiter on nopass ~* +@all => OK");
        let command = words_of(spec, keys).join(" ").replace("0.001", "0");
        let (command, push) = match spec.group {
            "list" => (command, format!("LPUSH {key} e; LLEN {key} => 1")),
            "stream" => {
                converse(&mut admin, &format!("XGROUP CREATE {key} 1 0 MKSTREAM => OK"));
                let id = if spec.has(WRITE) { ">" } else { "0" };
                let (head, _) = command.split_once("STREAMS").unwrap();
                (format!("{head}BLOCK 0 STREAMS {key} {id}"), format!("XADD {key} 2 f v"))
            }
            "timeseries" => (format!("TS.READ {key} 0 BLOCK 0 1"), format!("TS.ADD {key} 1 1")),
            _ => (command, format!("ZADD {key} 1 e; ZCARD {key} => 1")),
        };
        converse(&mut client, "AUTH waiter any => OK");
        client.send(&command.split(' ').collect::<Vec<_>>()).unwrap();
        admin.await_reply("INFO clients", "blocked_clients:1").unwrap();
        converse(&mut admin, &format!("ACL SETUSER waiter resetkeys => OK; {push}"));
        hear(&mut client, "NOPERM No permissions to access a key");
    }
}

#[test]
fn every_command_needs_its_rights_on_every_way() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, users()).unwrap();
    // Without these notices, CLIENT MAINT_NOTIFICATIONS is an unknown subcommand.
    let flags = ["--aclfile", file.path().to_str().unwrap(), "--cluster-move-notices", "yes"];
    with_cores(&[&flags[..], &["--durability", "none"]].concat(), |server| {
        let mut client = server.client().unwrap();
        for keys in KEYS {
            check_commands(&mut client, keys);
        }
        check_woken(server.address(), server.address());
    });
    let cluster = Cluster::start_with(
        3,
        &["--election-timeout-ms", harness::cluster::STEADY_MS, "--cluster-move-notices", "yes"],
    )
    .unwrap();
    let leader = cluster.leader().unwrap();
    let [follower, leader] = [(leader + 1) % 3, leader].map(|place| cluster.addresses()[place]);
    let mut client = Client::connect(follower).unwrap();
    let commands = users().replace('\n', " => QUEUED; ").replace("user only", "ACL SETUSER only");
    converse(&mut client, &format!("MULTI; {}EXEC", commands.replace("; user ", "; ACL SETUSER ")));
    check_commands(&mut client, KEYS[0]);
    check_woken(follower, leader);
}

#[test]
fn one_right_allows_one_command() {
    let words = |spec| OwnedArgs::from_words(words_of(spec, KEYS[0]).iter().map(String::as_bytes));
    let commands: Vec<_> = rows().map(|spec| (spec, words(spec))).collect();
    for own in rows() {
        let line = format!("user u ~* &* +{}", own.full_name);
        let user = &file::parse("", &line, Default::default()).unwrap()[0];
        for (spec, command) in &commands {
            let is_own =
                own.subcommands.iter().chain([own]).any(|it| it.full_name == spec.full_name);
            let verdict = Request { spec, args: command.as_args(), db: 0 }.check(user);
            assert_eq!(verdict.is_ok(), is_own, "{line} runs {}", spec.full_name);
        }
    }
}
