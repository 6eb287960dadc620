//! The command table, which holds all static command metadata: COMMAND, ACL, routing and the rules
//! of MULTI derive from it.
//!
//! A new command is one row and one function. `row.rs` explains the notation.

mod acl;
mod admin;
mod array;
mod bitmap;
mod bloom;
mod cluster;
mod count_min;
mod cuckoo;
mod debug;
mod generic;
mod geo;
mod hash;
mod hash_expiry;
mod hyperloglog;
mod json;
mod list;
#[cfg(test)]
mod page;
mod profiling;
mod pubsub;
mod redis;
mod row;
mod script;
mod search;
mod series;
mod server;
mod set;
mod set_expiry;
mod stream;
mod string;
mod suggestions;
pub mod syntax;
mod t_digest;
mod top_k;
mod transaction;
mod transfer;
mod vector_set;
mod zset;
mod zset_range;

use std::sync::OnceLock;

use super::spec::CommandSpec;
use crate::args::Args;
use crate::error::{CommandError, c_text};
use crate::reply::Reply;

/// All commands, family by family.
pub fn all() -> impl Iterator<Item = &'static CommandSpec> {
    FAMILIES.iter().copied().flatten()
}

/// The commands of a group, such as `json`.
pub fn of_group(group: &str) -> impl Iterator<Item = &'static CommandSpec> {
    all().filter(move |spec| spec.group == group)
}

static FAMILIES: &[&[CommandSpec]] = &[
    generic::COMMANDS,
    string::COMMANDS,
    bitmap::COMMANDS,
    hyperloglog::COMMANDS,
    geo::COMMANDS,
    hash::COMMANDS,
    hash_expiry::COMMANDS,
    list::COMMANDS,
    set::COMMANDS,
    set_expiry::COMMANDS,
    zset::COMMANDS,
    zset_range::COMMANDS,
    stream::COMMANDS,
    transfer::COMMANDS,
    server::COMMANDS,
    transaction::COMMANDS,
    script::COMMANDS,
    pubsub::COMMANDS,
    admin::COMMANDS,
    acl::COMMANDS,
    debug::COMMANDS,
    redis::COMMANDS,
    cluster::COMMANDS,
    profiling::COMMANDS,
    search::COMMANDS,
    json::COMMANDS,
    bloom::COMMANDS,
    suggestions::COMMANDS,
    cuckoo::COMMANDS,
    count_min::COMMANDS,
    top_k::COMMANDS,
    t_digest::COMMANDS,
    series::COMMANDS,
    array::COMMANDS,
    vector_set::COMMANDS,
];

/// Longest name of a command or subcommand.
const NAME_BYTES_MAX: usize = 32;

/// Longest part of an unknown command's arguments that its error repeats, as in Redis.
const ECHOED_ARGUMENTS_BYTES_MAX: usize = 128;

/// Buckets of the lookup table: a power of two, at least twice the number of commands.
const BUCKET_COUNT: usize = 1024;

/// A bucket of the lookup table.
#[derive(Clone, Copy)]
struct Bucket {
    hash: u64,
    /// The name's length if `hash` identifies it exactly (up to eight letters), otherwise 0.
    exact_len: usize,
    spec: &'static CommandSpec,
}

/// Finds a command by name, ignoring case.
#[inline]
pub fn find(name: &[u8]) -> Option<&'static CommandSpec> {
    static LOOKUP: OnceLock<[Option<Bucket>; BUCKET_COUNT]> = OnceLock::new();
    let lookup = LOOKUP.get_or_init(build_lookup);
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return None;
    }
    let hash = hash_name(name);
    let mut at = bucket_of(hash);
    loop {
        let bucket = lookup[at].as_ref()?;
        if bucket.hash == hash && (bucket.exact_len == name.len() || is_named(bucket.spec, name)) {
            return Some(bucket.spec);
        }
        at = (at + 1) % BUCKET_COUNT;
    }
}

#[inline(never)]
fn is_named(spec: &CommandSpec, name: &[u8]) -> bool {
    spec.name.as_bytes().eq_ignore_ascii_case(name)
}

fn build_lookup() -> [Option<Bucket>; BUCKET_COUNT] {
    let mut buckets = [None; BUCKET_COUNT];
    for spec in all() {
        let (name, hash) = (spec.name.as_bytes(), hash_name(spec.name.as_bytes()));
        let is_exact = name.len() <= size_of::<u64>() && name.iter().all(u8::is_ascii_alphabetic);
        let mut at = bucket_of(hash);
        while buckets[at].is_some() {
            at = (at + 1) % BUCKET_COUNT;
        }
        buckets[at] = Some(Bucket { hash, exact_len: if is_exact { name.len() } else { 0 }, spec });
    }
    buckets
}

/// Finds a subcommand by name, ignoring case.
pub fn find_subcommand(spec: &CommandSpec, name: &[u8]) -> Option<&'static CommandSpec> {
    spec.subcommands.iter().find(|sub| is_named(sub, name))
}

/// Whether `support.txt`, which names the unimplemented Redis and Valkey commands, lists `name`.
pub fn is_absent(name: &[u8]) -> bool {
    let lists =
        include_str!("support.txt").split("\n\n").skip(1).flat_map(|block| block.lines().skip(1));
    lists.flat_map(str::split_whitespace).any(|listed| listed.as_bytes() == name)
}

/// Writes a container's HELP, with Redis's header and footer.
pub fn write_help(reply: &mut Reply<'_>, container: &[u8]) {
    let specs =
        find(container).into_iter().flat_map(|spec| [spec].into_iter().chain(spec.subcommands));
    let lines: Vec<_> = specs.flat_map(|spec| spec.help).collect();
    let name = String::from_utf8_lossy(container).to_uppercase();
    reply.array(lines.len() + 3);
    reply.simple(&format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    lines.iter().for_each(|line| reply.simple(line));
    reply.simple("HELP");
    reply.simple("    Print this help.");
}

/// Resolves the arguments to a command or subcommand.
#[inline]
pub fn find_command(args: Args<'_>) -> Result<&'static CommandSpec, CommandError> {
    let Some(spec) = find(args.at(0)) else { return Err(unknown_command(args)) };
    if spec.subcommands.is_empty() || args.len() == 1 {
        return Ok(spec);
    }
    find_in_container(spec, args)
}

#[inline(never)]
fn find_in_container(
    spec: &CommandSpec,
    args: Args<'_>,
) -> Result<&'static CommandSpec, CommandError> {
    find_subcommand(spec, args.at(1)).ok_or_else(|| {
        let name = spec.name.to_uppercase();
        let sub = truncated(args.at(1), ECHOED_ARGUMENTS_BYTES_MAX);
        let parts = [&b"ERR unknown subcommand '"[..], sub, b"'. Try ", name.as_bytes(), b" HELP."];
        CommandError::from_text(parts.concat())
    })
}

/// The error of containers that report an unknown subcommand and a wrong arity alike.
pub fn unknown_or_arity(args: Args<'_>) -> CommandError {
    let name = args.at(0).to_ascii_uppercase();
    let sub = truncated(args.at(1), ECHOED_ARGUMENTS_BYTES_MAX);
    let before = &b"ERR unknown subcommand or wrong number of arguments for '"[..];
    CommandError::from_text([before, sub, b"'. Try ", &name, b" HELP."].concat())
}

#[cold]
pub fn unknown_command(args: Args<'_>) -> CommandError {
    let name = truncated(args.at(0), ECHOED_ARGUMENTS_BYTES_MAX);
    let mut text = [&b"ERR unknown command '"[..], name, b"', with args beginning with: "].concat();
    let start = text.len();
    for word in args.iter_from(1) {
        let remaining = ECHOED_ARGUMENTS_BYTES_MAX.saturating_sub(text.len() - start);
        if remaining == 0 {
            break;
        }
        text.extend_from_slice(&[b"'", truncated(word, remaining), b"' "].concat());
    }
    CommandError::from_text(text)
}

fn truncated(text: &[u8], len_max: usize) -> &[u8] {
    c_text(&text[..text.len().min(len_max)])
}

/// A case-insensitive hash, which packs up to eight letters without loss.
#[inline]
fn hash_name(name: &[u8]) -> u64 {
    name.iter().fold(0, |hash: u64, byte| hash.rotate_left(8) ^ u64::from(byte | 0x20))
}

#[inline]
fn bucket_of(hash: u64) -> usize {
    (hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - BUCKET_COUNT.ilog2())) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_found_in_any_case() {
        assert!(all().count() * 2 <= BUCKET_COUNT);
        for spec in all() {
            assert!(spec.name.len() <= NAME_BYTES_MAX);
            assert!(std::ptr::eq(find(spec.name.as_bytes()).unwrap(), spec), "{}", spec.name);
            assert!(find(spec.name.to_uppercase().as_bytes()).is_some());
        }
        assert!(find(b"nosuchcommand").is_none());
        assert!(find(b"").is_none());
    }

    #[test]
    fn name_with_any_one_byte_changed_finds_only_a_command_of_that_name() {
        for spec in all() {
            for (at, byte) in (0..spec.name.len()).flat_map(|at| (0..=255).map(move |it| (at, it)))
            {
                let mut name = spec.name.as_bytes().to_vec();
                name[at] = byte;
                assert!(find(&name).is_none_or(|found| is_named(found, &name)), "{name:?}");
            }
        }
    }
}
