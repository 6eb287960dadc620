//! Fuzzes the differential tester's stream commands: extreme values, small nodes, a moving clock.
//!
//! Nothing may panic, and each command replays from its logged effects. Memory stays proportional
//! to the commands, and each stream round-trips through its image and through DUMP.

use engine::command::testing::Fixture;

use crate::differential::generate::{families, seed_steps};
use crate::differential::random::Random;
use crate::differential::step::{Words, name};

const COMMANDS: usize = 400;

/// A command adds a node, a group or a consumer, or makes the entries of a short stream pending.
const MEMORY_PER_COMMAND_BYTES_MAX: usize = 1024;

const EXTREMES: &str = "* + - $ > ~ = 0 1 -1 2147483648 4294967296 9223372036854775807 \
                        -9223372036854775808 18446744073709551615 18446744073709551615-* \
                        18446744073709551615-18446744073709551615 5-18446744073709551615 \
                        18446744073709551615-18446744073709551614 (18446744073709551615";

pub fn case(seed: u64) {
    let mut random = Random::new(!seed);
    let mut fixture = Fixture::new(1 + random.below(2));
    fixture.settings.encoding.stream_node_max_entries = *random.pick(&[0, 1, 2, 5, 100]);
    let memory = |it: &Fixture| it.shards().held().map(|shard| shard.data_bytes()).sum::<usize>();
    let mut bytes_max = memory(&fixture) + 16 * MEMORY_PER_COMMAND_BYTES_MAX;
    let chosen = families().into_iter().filter(|family| family.starts_with("streams"));
    let steps = seed_steps(seed, COMMANDS, &chosen.map(String::from).collect::<Vec<_>>());
    for mut args in steps.into_iter().flat_map(|step| step.commands) {
        if name(&args).starts_with('x') && args.len() > 2 && random.percent(25) {
            mutate(&mut args, &mut random);
        }
        let args: Vec<_> = args.iter().map(Vec::as_slice).collect();
        if let Err(error) = fixture.try_words(&args) {
            panic!("{}: {error}", args.join(&b' ').escape_ascii());
        }
        bytes_max += MEMORY_PER_COMMAND_BYTES_MAX + 4 * args.concat().len();
        assert!(memory(&fixture) <= bytes_max, "{} bytes", memory(&fixture));
        if let Some(key) = args.get(1).filter(|_| random.percent(5)) {
            check_dump(&mut fixture, key);
            fixture.advance_ms(*random.pick(&[1, 1000, 10_000_000]));
            fixture.expire();
        }
    }
    assert_eq!(fixture.run("DEBUG RELOAD"), "+OK\r\n");
}

fn mutate(args: &mut Words, random: &mut Random) {
    let (at, extremes) = (2 + random.below(args.len() - 2), Vec::from_iter(EXTREMES.split(' ')));
    match random.below(8) {
        0 => drop(args.remove(at)),
        1 => args.extend_from_within(at..),
        // Idempotent ids need an id from the clock.
        2 => args.iter_mut().filter(|arg| *arg == b"5-*").for_each(|arg| *arg = b"*".into()),
        3 | 4 => {
            args.iter_mut().filter(|arg| arg.starts_with(b"900")).for_each(|arg| arg.truncate(1))
        }
        _ => args[at] = random.pick(&extremes).as_bytes().into(),
    }
}

fn check_dump(fixture: &mut Fixture, key: &[u8]) {
    let reply = fixture.run_words(&[b"DUMP", key]);
    let rest = reply.splitn(2, |byte| *byte == b'\n').nth(1);
    let Some(payload) = rest.and_then(|rest| rest.strip_suffix(b"\r\n")) else { return };
    let restored = fixture.run_words(&[b"RESTORE", b"copy", b"0", payload]);
    assert!(restored == b"+OK\r\n", "refused: {}", payload.escape_ascii());
    let [original, copy] =
        [key, b"copy"].map(|key| fixture.run_words(&[b"XRANGE", key, b"-", b"+"]));
    assert_eq!(original, copy);
    fixture.run("DEL copy");
}
