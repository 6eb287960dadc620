//! Tests that large commands run in the background with the same results, order and durability.

use anyhow::Result;
use harness::{Client, Server, Value};

const FILL: &str = "HSET h a 1 b 2 c 3; SADD s 1 2 3 4; SADD t 3 4 5; RPUSH l 3 1 2
    ZADD z 1 a 2 b 3 c 4 d; ZADD y 5 c 6 e; SET text x; SET other y
    XADD x 1 a b; GEOADD geo 1 1 a; XADD p 1 a b; XADD p 2 a b; XADD p 3 a b";
const COMMANDS: &str = "HGETALL h; HKEYS h; HVALS h; SMEMBERS s; LRANGE l 0 -1; KEYS tex*; DUMP l
    SUNION s t; SINTER s t; SDIFF s t; SINTERCARD 2 s t; SUNIONSTORE u s t; SPOP u 9; SORT l DESC
    SORT l BY nosort GET text STORE sorted; ZRANGE z 0 -1 WITHSCORES; ZREVRANGEBYSCORE z 3 2
    ZUNION 3 z y s WITHSCORES; ZINTER 2 z y WITHSCORES; ZDIFF 2 z y; ZINTERCARD 2 z y
    ZUNIONSTORE w 2 z y WEIGHTS 2 3; ZRANGESTORE v w 1 -1; ZREMRANGEBYRANK w 0 1; COPY h g
    COPY z z2 DB 1; SORT z; XRANGE x - +; HSCAN h 0; SSCAN s 0; ZSCAN z 0; ZPOPMIN y 2
    GEOSEARCH geo FROMMEMBER a BYRADIUS 1 km; LREM l 0 1; LPOP l 2; MOVE g 2
    XREAD STREAMS x 0; BZMPOP 0 1 v MIN COUNT 2; XINFO STREAM x FULL
    XTRIM p MAXLEN 2 DELREF; XADD p MAXLEN 1 ACKED 4 a b
    SUNIONCARD 2 s t; SDIFFCARD 2 s t; ZMOVE z y MAX COUNT 2; ZMOVEMEMBER y z MEMBERS 2 c d
    LMOVEM sorted l LEFT LEFT COUNT 2 OBO; BLMOVEM l sorted LEFT LEFT 0 EXACTLY 2 BULK";

fn commands(text: &str) -> impl Iterator<Item = &str> {
    text.split([';', '\n']).map(str::trim)
}

fn start(directory: &tempfile::TempDir, cores: &str, elements: &str) -> Result<Server> {
    let flags = format!(
        "--cores {cores} --shards 4 --large-command-elements {elements} --enable-debug-command yes \
         --notify-keyspace-events EA"
    );
    Server::start(directory.path(), &flags.split(' ').collect::<Vec<_>>())
}

fn large_count(client: &mut Client) -> Result<usize> {
    let info = client.run("INFO stats")?.flat();
    let line = info.lines().find_map(|line| line.strip_prefix("large_commands:"));
    Ok(line.unwrap().trim().parse()?)
}

#[test]
fn replies_events_and_data_are_those_of_commands_that_run_in_place() -> Result<()> {
    let outcome = |cores, elements| -> Result<(Vec<Value>, Vec<String>, Value)> {
        let directory = tempfile::tempdir()?;
        let server = start(&directory, cores, elements)?;
        let (mut client, mut listener) = (server.client()?, server.client()?);
        commands(FILL).try_for_each(|command| client.run(command).map(drop))?;
        listener.run("PSUBSCRIBE __keyevent*")?;
        let replies = commands(COMMANDS).map(|line| client.run(line)).collect::<Result<_>>()?;
        let expected = if elements == "1" { commands(COMMANDS).count() } else { 0 };
        assert_eq!(large_count(&mut client)?, expected);
        let mut events =
            (0..19).map(|_| Ok(listener.read()?.flat())).collect::<Result<Vec<_>>>()?;
        events.sort();
        server.kill()?;
        let digest = start(&directory, cores, elements)?.client()?.run("DEBUG DIGEST")?;
        Ok((replies, events, digest))
    };
    let in_place = outcome("1", "0")?;
    assert_eq!(outcome("1", "1")?, in_place);
    assert_eq!(outcome("2", "1")?, in_place);
    Ok(())
}

#[test]
fn many_inputs_and_long_strings_make_a_command_large() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = start(&directory, "1", "20")?;
    let mut client = server.client()?;
    for command in commands("SADD s 1 2 3; SETRANGE text 9999 x; PFADD p a; PFDEBUG TODENSE p") {
        client.run(command)?;
    }
    let [same, missing] = [" s", " none"].map(|key| key.repeat(59));
    for (command, reply, large) in [
        (&*format!("SINTER s{same}"), "1 2 3", 1),
        (&format!("ZINTER 60 s{same}"), "1 2 3", 1),
        (&format!("ZINTERCARD 60 s{same}"), "3", 1),
        (&format!("SDIFFCARD 60 s{same}"), "0", 1),
        (&format!("SDIFF s{missing}"), "1 2 3", 0),
        (&format!("ZDIFF 60 s{missing}"), "1 2 3", 0),
        ("PFCOUNT p p", "1", 1),
        ("DIGEST text", "", 1),
    ] {
        let before = large_count(&mut client)?;
        assert!(client.run(command)?.flat().starts_with(reply), "{command}");
        assert_eq!(large_count(&mut client)? - before, large, "{command}");
    }
    Ok(())
}

#[test]
fn large_edits_of_words_are_visible_at_their_reply_and_durable() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = start(&directory, "2", "20")?;
    let mut clients = [server.client()?, server.client()?];
    let words = String::from_iter((0..30).map(|number| format!(" w{number}")));
    let steps = [
        ("FT.CREATE i SCHEMA t TEXT; HSET a t w1", "1", 0),
        ("FT.DICTADD d keptWORDS", "31", 1),
        ("FT.DICTDEL dWORDS", "30", 1),
        ("FT.DICTDUMP d", "kept", 0),
        ("FT.SYNUPDATE noneWORDS", "Unknown index name", 1),
        ("FT.SYNUPDATE i gWORDS", "OK", 1),
        ("FT.SEARCH i w2 NOCONTENT", "1 a", 0),
        (
            "MULTI; FT.DICTADD d tooWORDS; FT.DICTDEL dWORDS; FT.DICTDUMP d; EXEC",
            "31 30 kept too",
            2,
        ),
    ];
    for (position, (lines, reply, large)) in steps.into_iter().enumerate() {
        let client = &mut clients[position % 2];
        let (before, mut last) = (large_count(client)?, String::new());
        for command in commands(&lines.replace("WORDS", &words)) {
            last = client.run(command)?.flat();
        }
        assert!(last.ends_with(reply), "{lines}: {last}");
        assert_eq!(large_count(client)? - before, large, "{lines}");
    }
    server.kill()?;
    assert_eq!(start(&directory, "2", "20")?.client()?.run("FT.DICTDUMP d")?.flat(), "kept too");
    Ok(())
}

#[test]
fn intersection_with_a_limit_is_large_unless_it_stops_early() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = start(&directory, "1", "20")?;
    let mut client = server.client()?;
    for n in 0..50 {
        client.run(&format!("SADD low {n}"))?;
        client.run(&format!("SADD high {}", n + 49))?;
        client.run(&format!("ZADD sorted {n} {n}"))?;
    }
    for (command, reply, large) in [
        ("SINTERCARD 2 low low LIMIT 3", "3", 0),
        ("ZINTERCARD 2 sorted low LIMIT 3", "3", 0),
        ("SINTERCARD 2 low high LIMIT 3", "1", 1),
        ("ZINTERCARD 2 sorted high LIMIT 3", "1", 1),
        ("SINTERCARD 2 low low LIMIT 99", "50", 1),
    ] {
        let before = large_count(&mut client)?;
        assert_eq!(client.run(command)?.flat(), reply, "{command}");
        assert_eq!(large_count(&mut client)? - before, large, "{command}");
    }
    Ok(())
}

#[test]
fn pipeline_keeps_its_order_around_large_commands_at_either_core() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = start(&directory, "2", "1")?;
    let mut client = server.client()?;
    let lists = || (1..=20).flat_map(|len| ["a", "b", "c", "d"].map(|key| (key, len)));
    let lines = lists().map(|(key, _)| format!("RPUSH {key} x\r\nLRANGE {key} 0 -1\r\n"));
    client.send_raw(lines.collect::<String>().as_bytes())?;
    for (_, len) in lists() {
        assert_eq!(client.read()?.flat(), len.to_string());
        assert_eq!(client.read()?.flat(), vec!["x"; len].join(" "));
    }
    assert_eq!(large_count(&mut client)?, lists().count());
    Ok(())
}

#[test]
fn core_answers_others_meanwhile_and_nobody_is_told_busy() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = start(&directory, "1", "10000")?;
    let (mut slow, mut other) = (server.client()?, server.client()?);
    other.run("CONFIG SET busy-reply-threshold 1")?;
    other.run("DEBUG POPULATE 200000")?;
    // Retry in case the machine stalls the other client for the whole command.
    let is_overtaken = (0..20).any(|done| {
        slow.run("CONFIG RESETSTAT").unwrap();
        slow.send(&["KEYS", "*1*2*3*4*5*"]).unwrap();
        other.await_reply("CLIENT LIST", " cmd=keys ").unwrap();
        let is_overtaken = large_count(&mut other).unwrap() == 0;
        assert!(other.run("SCRIPT KILL").unwrap().flat().starts_with("NOTBUSY"));
        assert_eq!(other.run("INCR count").unwrap().flat(), (done + 1).to_string());
        assert!(slow.read().unwrap().flat().contains("key:12345"));
        is_overtaken
    });
    assert!(is_overtaken);
    slow.send(&["KEYS", "*1*2*3*4*5*"])?;
    server.stop()
}

/// Each command has more names, words or commands than its bound.
#[test]
fn very_many_names_give_the_replies_of_one_turn() -> Result<()> {
    let names = (0..70).map(|n| format!(" n{n:02}")).collect::<String>();
    let script = format!(
        "MSET{names}; MGET{names}; WATCH{names}; MULTI; INCR i; SELECT 1; SET a b; LPOP a; EXEC
         SELECT 0; WATCH{names}; SET n69 x; MULTI; EXEC; WATCH{names}; UNWATCH
         WATCH n00; MULTI; EXEC
         SADD s{names}; SORT s BY w* GET * LIMIT 0 1; SUBSCRIBE{names}
         UNSUBSCRIBE n01 n02 none; UNSUBSCRIBE; UNSUBSCRIBE; PSUBSCRIBE{names}; PING end"
    );
    let outcome = |cores, elements| -> Result<(Vec<Value>, Vec<String>)> {
        let directory = tempfile::tempdir()?;
        let server = start(&directory, cores, elements)?;
        let (mut client, mut replies) = (server.client()?, Vec::new());
        client
            .send_raw(commands(&script).flat_map(|it| [it, "\n"]).collect::<String>().as_bytes())?;
        while replies.last().is_none_or(|last: &Value| last.flat() != "pong end") {
            replies.push(client.read()?);
        }
        drop(client);
        let mut other = server.client()?;
        other.await_reply("INFO stats", "pubsub_patterns:0")?;
        let info = other.run("INFO stats commandstats")?.flat();
        let counts =
            ["keyspace_", "cmdstat_watch", "cmdstat_unsub", "cmdstat_mset", "cmdstat_incr"];
        let lines = info.lines().filter(|line| counts.iter().any(|it| line.starts_with(it)));
        Ok((replies, lines.map(|line| line.split(',').next().unwrap().to_owned()).collect()))
    };
    let whole = outcome("1", "0")?;
    assert_eq!(outcome("1", "2")?, whole);
    assert_eq!(outcome("2", "2")?, whole);
    Ok(())
}

#[test]
fn client_list_in_pieces_has_each_client_once() -> Result<()> {
    for cores in ["1", "2"] {
        let directory = tempfile::tempdir()?;
        let server = start(&directory, cores, "60")?;
        // Their lines make a reply that is not copied.
        let mut crowd = (0..200).map(|_| server.client()).collect::<Result<Vec<_>>>()?;
        let id = |client: &mut Client| Ok(client.run("CLIENT ID")?.flat().parse()?);
        let mut ids = crowd.iter_mut().map(id).collect::<Result<Vec<u64>>>()?;
        ids.sort_unstable();
        let asker = &mut crowd[100];
        asker.send_raw(
            b"CLIENT LIST\nMULTI\nCLIENT LIST\nECHO a\nEXEC\nCLIENT LIST TYPE pubsub\n",
        )?;
        let replies = (0..6).map(|_| asker.read()).collect::<Result<Vec<_>>>()?;
        let Value::Array(of_exec) = &replies[4] else { panic!("{:?}", replies[4]) };
        assert_eq!((&of_exec[1], &replies[5]), (&Value::bulk("a"), &Value::bulk("")));
        for list in [&replies[0], &of_exec[0]].map(Value::flat) {
            let id = |line: &str| line[3..line.find(' ').unwrap()].parse().unwrap();
            assert_eq!(list.lines().map(id).collect::<Vec<u64>>(), ids);
        }
    }
    Ok(())
}

#[test]
fn long_replies_are_whole_at_either_core_and_keep_their_place() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = start(&directory, "2", "100")?;
    let mut client = server.client()?;
    let elements = (0..10_000).map(|n| n.to_string()).collect::<Vec<_>>().join(" ");
    for key in ["a", "b", "c", "d"] {
        client.run(&format!("RPUSH {key} {elements}"))?;
        let read = format!("LRANGE {key} 0 -1\n");
        let script = format!("EVAL \"return redis.call('lrange', KEYS[1], 0, -1)\" 1 {key}\n");
        let request = format!("{read}CLIENT REPLY SKIP\n{read}INCR n{key}\n{script}{read}PING\n");
        client.send_raw(request.as_bytes())?;
        for expected in [&elements, "1", &elements, &elements, "PONG"] {
            assert_eq!(client.read()?.flat(), expected);
        }
    }
    Ok(())
}

#[test]
fn a_long_script_is_in_the_stages_and_who_awaits_a_reply_is_not_idle() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = start(&directory, "1", "10000")?;
    let mut client = server.client()?;
    client.run("CONFIG SET slowlog-log-slower-than 20000 busy-reply-threshold 0")?;
    client.send(&["EVAL", "for i = 1, 3e7 do end redis.call('set', 'k', 1)", "0"])?;
    assert_eq!(client.read()?, Value::Null);
    client.await_reply("SLOWLOG STAGES", "eval")?;
    client.send_raw(b"CONFIG SET timeout 1\r\nINCR k\r\nDEBUG SLEEP 1.3\r\n")?;
    for reply in ["OK", "2", "OK"] {
        assert_eq!(client.read()?.flat(), reply);
    }
    Ok(())
}

#[test]
fn a_crowd_is_served_in_its_order_and_before_the_next_command() -> Result<()> {
    // With a key in each shard, the push becomes a cross-core transaction.
    let in_trip = "MULTI\r\nDEL a b c d\r\n";
    for (cores, before) in [("1", ""), ("2", ""), ("2", in_trip)] {
        let directory = tempfile::tempdir()?;
        let server = start(&directory, cores, "40")?;
        let (mut pusher, mut crowd) = (server.client()?, Vec::new());
        for count in 1..=30 {
            crowd.push(server.client()?);
            crowd[count - 1].send(&["BLPOP", "list", "0"])?;
            pusher.await_reply("INFO clients", &format!("blocked_clients:{count}\r"))?;
        }
        let elements = (0..=30).map(|n| format!(" {n}")).collect::<String>();
        let end = if before.is_empty() { "" } else { "EXEC\r\n" };
        let request = format!("{before}RPUSH list{elements}\r\n{end}LRANGE list 0 -1\r\n");
        pusher.send_raw(request.as_bytes())?;
        let replies = request.lines().map(|_| pusher.read()).collect::<Result<Vec<_>>>()?;
        assert_eq!(replies.last(), Some(&Value::Array(vec![Value::bulk("30")])));
        for (place, client) in crowd.iter_mut().enumerate() {
            assert_eq!(client.read()?.flat(), format!("list {place}"));
        }
    }
    Ok(())
}

#[test]
fn large_commands_in_transactions_and_scripts_leave_the_core_with_the_same_results() -> Result<()> {
    let call = |line: &str| format!("redis.pcall('{}')", line.replace(' ', "','"));
    let calls = commands(COMMANDS).map(call).collect::<Vec<_>>().join(",");
    let eval = format!("EVAL \"return {{redis.call('incr', 'n'), {calls}}}\" 0");
    let both = format!("MULTI; INCR m; {eval}; SORT s; EXEC");
    for request in [format!("MULTI; INCR n; {COMMANDS}; PING; EXEC"), eval, both] {
        let outcome = |cores, elements| -> Result<(Vec<Value>, Value)> {
            let directory = tempfile::tempdir()?;
            let server = start(&directory, cores, elements)?;
            let mut client = server.client()?;
            let run = |line| client.send_raw(format!("{line}\n").as_bytes()).and(client.read());
            let replies =
                commands(FILL).chain(commands(&request)).map(run).collect::<Result<_>>()?;
            assert_eq!(large_count(&mut client)? >= commands(COMMANDS).count(), elements == "1");
            server.kill()?;
            Ok((replies, start(&directory, cores, elements)?.client()?.run("DEBUG DIGEST")?))
        };
        assert_eq!(outcome("2", "1")?, outcome("1", "0")?);
    }
    Ok(())
}

#[test]
fn long_replies_reach_a_script_whole_in_each_form() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = start(&directory, "1", "10000")?;
    let mut client = server.client()?;
    let script = "for n = 1, 30000 do redis.call('hset', 'h', n, n) redis.call('sadd', 's', n) end
        local function sum(all) local s = 0 for key in pairs(all) do s = s + key end return s end
        local function keys() return redis.call('hkeys', 'h') end
        redis.setresp(3)
        return {sum(redis.call('hgetall', 'h').map), sum(redis.call('smembers', 's').set),
            sum(select(2, pcall(keys))), sum(coroutine.wrap(keys)())}";
    client.run("CONFIG SET script-stall-limit 60000")?;
    client.send(&["EVAL", script, "2", "h", "s"])?;
    assert_eq!(client.read()?, Value::Array(vec![Value::Integer(30_000 * 30_001 / 2); 4]));
    Ok(())
}

#[test]
fn no_large_write_ends_after_the_reply_of_a_pause() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = start(&directory, "2", "10000")?;
    let (mut writer, mut other) = (server.client()?, server.client()?);
    for key in ["{a}", "{b}"] {
        writer.send(&["EVAL", "for n = 1, 1e5 do redis.call('sadd', KEYS[1], n) end", "1", key])?;
        writer.read()?;
        writer.run("CONFIG RESETSTAT")?;
        writer.send(&["SORT", key, "STORE", &format!("{key}sorted")])?;
        other.await_reply("CLIENT LIST", " cmd=sort ")?;
        other.run("CLIENT PAUSE 600000 WRITE")?;
        let ended = large_count(&mut other)? as i64;
        assert_eq!(other.run(&format!("EXISTS {key}sorted"))?, Value::Integer(ended));
        other.run("CLIENT UNPAUSE")?;
        assert_eq!(writer.read()?, Value::Integer(100_000));
    }
    Ok(())
}

#[test]
fn work_on_many_pending_entries_leaves_the_core() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = start(&directory, "2", "300")?;
    let mut client = server.client()?;
    client.send(&["EVAL", "for n = 1, 300 do redis.call('xadd', 'x', n, 'f', n) end", "1", "x"])?;
    client.read()?;
    for group in ["g", "h"] {
        client.run(&format!("XGROUP CREATE x {group} 0"))?;
        client.run(&format!("XREADGROUP GROUP {group} a STREAMS x >"))?;
    }
    for (command, part) in [
        ("XPENDING x g - + 999", "300-0 a"),
        ("XAUTOCLAIM x g b 0 0 COUNT 999 JUSTID", "299-0 300-0"),
        ("XREADGROUP GROUP g c CLAIM 0 STREAMS x >", "300-0 f 300"),
        ("XGROUP DELCONSUMER x g c", "300"),
        ("XGROUP DESTROY x h", "1"),
    ] {
        let before = large_count(&mut client)?;
        assert!(client.run(command)?.flat().contains(part), "{command}");
        assert_eq!(large_count(&mut client)?, before + 1, "{command}");
    }
    Ok(())
}

#[test]
fn huge_removal_of_a_killed_script_is_undone_beside_the_core() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = start(&directory, "2", "10000")?;
    let (mut client, mut other) = (server.client()?, server.client()?);
    let push = format!("RPUSH l{}", (0..1000).map(|n| format!(" {n}")).collect::<String>());
    (0..60).try_for_each(|_| client.run(&push).map(drop))?;
    let before = client.run("DEBUG DIGEST")?;
    client.send(&["EVAL", "redis.call('lpop', 'l', 59000) while true do end", "1", "l"])?;
    other.await_reply("INFO stats", "large_commands:1\r")?;
    other.await_reply("SCRIPT KILL", "OK")?;
    assert!(client.read()?.flat().contains("killed"));
    assert_eq!(client.run("DEBUG DIGEST")?, before);
    assert_eq!(large_count(&mut client)?, 2);
    server.stop()
}

#[test]
fn far_search_in_a_long_list_leaves_the_core_and_a_near_one_does_not() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = start(&directory, "2", "10000")?;
    let mut client = server.client()?;
    let push = format!("RPUSH l{}", " a".repeat(1000));
    (0..101).try_for_each(|_| client.run(&push).map(drop))?;
    client.run("RPUSH l z")?;
    for (command, reply, large) in [
        ("LPOS l a RANK 2", 1, 0),
        ("LPOS l z RANK -1", 101_000, 0),
        ("LPOS l z", 101_000, 1),
        ("LINSERT l BEFORE z y", 101_002, 2),
        ("LREM l -1 y", 1, 2),
        ("LREM l 0 y", 0, 3),
    ] {
        assert_eq!(client.run(command)?, Value::Integer(reply), "{command}");
        assert_eq!(large_count(&mut client)?, large, "{command}");
    }
    Ok(())
}
