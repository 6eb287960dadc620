//! Checks that tiering changes no reply. Generated commands, transactions and scripts run on one
//! core in memory, and on several cores where every value is cold.

use engine::rng::Rng;
use engine::tier::Mode;
use faults::Fault;

use super::cold_values::figure;
use super::manual_node::{ManualDriver, config};
use super::routes::run;

const OPERATIONS: usize = 400;

/// `@` and a letter stand for a key of one type, `@*` for any key, and `#` for a digit.
const COMMANDS: &str = "SET @s #; SET @s v# GET; SET @s # KEEPTTL; GET @s; GETDEL @s; APPEND @s #; \
    INCR @s; SETRANGE @s 0 #; GETRANGE @s 0 #; MGET @s @* @s; BITOP OR @s @s @s; BITCOUNT @s; \
    LCS @s @s; GETEX @s EX 9999; MSETNX @s # @s #; RPUSH @l # #; LPUSH @l #; LPOP @l 3; \
    LRANGE @l 0 -1; LMOVE @l @l LEFT RIGHT; LMPOP 2 @l @l LEFT; LREM @l 0 #; SORT @l BY s* ALPHA; \
    SORT @l GET h*->f1 GET s*; SORT @e GET s* STORE @l; HSET @h f# #; HDEL @h f#; HGETALL @h; \
    HINCRBY @h f# 1; HEXPIRE @h 9999 FIELDS 1 f#; SADD @e # #; SREM @e #; SMOVE @e @e #; \
    SUNIONSTORE @e @e @e; SINTERCARD 2 @e @e; SMISMEMBER @e # #; ZADD @z # m#; ZPOPMIN @z 2; \
    ZRANGE @z 0 -1 WITHSCORES; ZUNIONSTORE @z 2 @z @e; ZRANGESTORE @z @z 0 #; PFADD @p # #; \
    PFCOUNT @p @p; PFMERGE @p @p; JSON.SET @j $ [#]; JSON.ARRAPPEND @j $ #; JSON.MGET @j @j $; \
    BF.ADD @b #; TS.ADD @t 1# #; TS.RANGE @t - +; DEL @* @*; EXISTS @* @*; TYPE @*; PERSIST @*; \
    HPERSIST @h FIELDS 3 f# f# f#; MSETEX 2 @s # @s # KEEPTTL; COPY @l @l REPLACE; \
    SDIFFSTORE @e @e @e; SINTERSTORE @e @e @e; ZDIFFSTORE @z 2 @z @z; ZINTERSTORE @z 1 @z; \
    GEOSEARCHSTORE @z @z FROMLONLAT -180 -85 BYRADIUS 9 km; BITOP AND @s @s; \
    RENAME @l @l; RENAMENX @h @h; COPY @z @z DB 1 REPLACE; MOVE @* 1; SWAPDB 0 1; SELECT 0; SELECT 1";
const BLOCKING: &str = "BLPOP @l @l 0; BLMOVE @l @l LEFT RIGHT 0; BRPOPLPUSH @l @l 0; \
    BLMPOP 0 2 @l @l RIGHT COUNT 3; BZPOPMIN @z @z 0; BZMPOP 0 1 @z MAX";

/// A command, and its keys.
fn command(templates: &str, rng: &mut Rng) -> (String, Vec<String>) {
    let templates = Vec::from_iter(templates.split("; "));
    let mut keys = Vec::new();
    let words = templates[rng.below(templates.len() as u64) as usize].split(' ').map(|word| {
        let Some(letter) = word.strip_prefix('@') else {
            return word.replace('#', &rng.below(5).to_string());
        };
        let is_any = letter == "*" || letter != "p" && rng.below(30) == 0;
        let letter = if is_any { &"slhezjbt"[rng.below(8) as usize..][..1] } else { letter };
        keys.push(format!("{letter}{}", rng.below(4)));
        keys[keys.len() - 1].clone()
    });
    (Vec::from_iter(words).join(" "), keys)
}

fn nested_command(rng: &mut Rng) -> (String, Vec<String>) {
    command(if rng.below(5) == 0 { BLOCKING } else { COMMANDS }, rng)
}

/// It declares about half of its keys.
fn script(rng: &mut Rng) -> String {
    let (mut calls, mut declared) = (String::new(), Vec::new());
    for _ in 0..=rng.below(3) {
        let (words, keys) = nested_command(rng);
        calls += &format!("redis.pcall('{}'),", words.replace(' ', "','"));
        declared.extend(keys.iter().filter(|_| rng.below(2) == 0).map(|key| format!(" {key}")));
    }
    format!("EVAL return{{{calls}}} {}{}", declared.len(), declared.concat())
}

fn operation(rng: &mut Rng) -> String {
    let queued =
        |rng: &mut Rng| if rng.below(8) == 0 { script(rng) } else { nested_command(rng).0 };
    match rng.below(4) {
        0 => script(rng),
        1 => {
            let commands = Vec::from_iter((0..=rng.below(5)).map(|_| queued(rng)));
            format!("MULTI; {}; EXEC", commands.join("; "))
        }
        _ => command(COMMANDS, rng).0,
    }
}

fn compare(seed: u64) -> Result<(), String> {
    let rng = &mut Rng::new(seed);
    let mut tiered = config(1 + seed as usize % 3);
    tiered.tiering.mode = Mode::Always;
    tiered.tiering.value_bytes_min = 0;
    let mut nodes = [config(1), tiered].map(|config| ManualDriver::start(config, 3));
    let mut is_blocked = false;
    for _ in 0..OPERATIONS {
        // Client 2 waits for one key, since the order in which several wake it is unspecified.
        let (client, commands) = match !is_blocked && rng.below(10) == 0 {
            true => (2, command("BLMOVE @l @l LEFT RIGHT 0; BLPOP @l 0; BZPOPMAX @z 0", rng).0),
            false => (0, operation(rng)),
        };
        let [hot, cold] = nodes.each_mut().map(|node| {
            // Values that were loaded and not used become cold after a tick.
            node.now_ns += 100_000_000;
            node.settle();
            (run(node, client, &commands), node.text(2))
        });
        if hot != cold {
            return Err(format!("seed {seed}: {commands} gives {cold:?}, and {hot:?} in memory"));
        }
        is_blocked = if client == 2 { hot.0.is_empty() } else { is_blocked && hot.1.is_empty() };
    }
    assert!(figure(&mut nodes[1], "tiered_ram_misses") > OPERATIONS as u64 / 4);
    Ok(())
}

#[test]
fn generated_operations_give_the_same_replies_cold() {
    let check = || (0..6).try_for_each(compare);
    check().unwrap();
    assert!(Fault::BlocksInTransaction.plant_in(check).is_err());
}

#[test]
#[ignore = "a long search"]
fn many_generated_operations_give_the_same_replies_cold() {
    (6..600).try_for_each(compare).unwrap();
}
