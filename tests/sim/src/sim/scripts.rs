//! Scripts in both simulators: commands are wrapped into scripts with the same effect and reply.
//!
//! So every check of the histories applies to scripts. The scripts name one of their keys or none,
//! and loop for long enough to be preempted between their commands.

use engine::args::OwnedArgs;
use engine::command::call::Run;
use engine::command::spec::flag::BLOCKING;
use engine::command::table::find_command;
use engine::rng::Rng;
use harness::client::encode;

use super::client::{Reply, parse};

const PLAIN: &str = "SPIN local reply = redis.pcall(unpack(ARGV)) SPIN return reply";
const MGET: &str = "local all = {} for i = 2, #ARGV do all[i - 1] = redis.call('GET', ARGV[i]) SPIN end return all";
const MSET: &str = "local ok for i = 2, #ARGV, 2 do ok = redis.call('SET', ARGV[i], ARGV[i + 1]) SPIN end return ok";

/// The same commands, some of them as scripts. One seed in four has scripts.
pub(crate) fn with_scripts(seed: u64, rng: &mut Rng, bytes: Vec<u8>) -> Vec<u8> {
    if seed % 4 != 1 {
        return bytes;
    }
    let (mut rest, mut out) = (&bytes[..], Vec::new());
    while let Ok(Some((Reply::Array(parts), len))) = parse(rest) {
        let args: Option<Vec<&str>> = parts.iter().map(text).collect();
        out.extend(args.and_then(|args| wrap(rng, &args)).as_deref().unwrap_or(&rest[..len]));
        rest = &rest[len..];
    }
    [&out, rest].concat()
}

fn text(part: &Reply) -> Option<&str> {
    if let Reply::Bulk(arg) = part { std::str::from_utf8(arg).ok() } else { None }
}

fn wrap(rng: &mut Rng, args: &[&str]) -> Option<Vec<u8>> {
    let spec = find_command(OwnedArgs::from_words(args.iter().map(|arg| arg.as_bytes())).as_args())
        .ok()?;
    let is_scriptable =
        matches!(spec.run, Run::Engine(_)) && !spec.has(BLOCKING) && !spec.keys.is_empty();
    if !is_scriptable || rng.below(3) > 0 {
        return None;
    }
    let body = match spec.name {
        "mget" => MGET,
        "mset" => MSET,
        _ => PLAIN,
    };
    // Each count makes another script, of which the cores have learnt nothing yet.
    let source = body.replace("SPIN", &format!("for _ = 1, {} do end", 70 * rng.below(4)));
    let name = if spec.is_read() { "EVAL_RO" } else { "EVAL" };
    let keys: &[&str] = if rng.below(4) == 0 { &["0"] } else { &["1", args[1]] };
    Some(encode(&[&[name, &source], keys, args].concat()))
}
