//! Internal messages in the stream of a client that a follower proxies to the leader. Clients
//! cannot send them: they name no command, and are accepted only from a peer or this node itself.
//!
//! | command | meaning |
//! | --- | --- |
//! | `\0client id peer local age_ms` | identifies the client; sent once, first |
//! | `\0session db protocol name lib-name lib-ver flags` | session state for the next commands |
//! | `\0origin id term [time]` | numbers the next commands, and binds them to a term of shard 0 |
//! | `\0keep 1` or `0` | whether to log the replies of commands that change nothing |
//! | `\0resubscribe term kind more name…` | restores subscriptions that left the leader of `term` |
//! | `\0resume term more position copies [start name]…` | restores subscriptions and their cursor |
//! | `\0track caching on option…` | restores CLIENT TRACKING; `caching` is 1 after CLIENT CACHING |
//! | `\0again last first` | the next commands may have published in one of these terms |
//!
//! ADR 112 explains `\0origin` and `\0keep`, and ADR 126 explains `\0resume`. Its `term` is 0
//! unless a hand-over has moved the subscriber. A `start` is the kind as a byte, and a position.
//!
//! `kind` is 0 for channels, 1 for patterns and 2 for shard channels. `more` is 0 in a client's
//! last such command, and 1 in the others.
//!
//! The flags are `e` (NO-EVICT), `t` (NO-TOUCH), `u` (ROLLBACK), `r` (CAPA redirect), `k` (the
//! follower has applied the next CLIENT KILL) or `-`. Others are ignored. A subscriber's flags end
//! with the bits of its node's `notify-keyspace-events` as a decimal number.
//!
//! The user's name and generation follow the flags, except for an unrestricted `default` user.
//!
//! These commands have no reply. When the follower itself becomes the leader, it replays its
//! clients' queued commands as local input, using the last three of those and:
//!
//! | command | meaning |
//! | --- | --- |
//! | `\0mode on` or `off` | enables or suppresses replies |
//! | `\0say bytes` | emits an already generated reply |
//! | `\0end on`, `off`, `skip` or `same` | ends the replay, and sets the CLIENT REPLY mode |
//!
//! Between replies, the leader may send:
//!
//! | message | meaning |
//! | --- | --- |
//! | `\0A\n` | all subscriptions of `\0resubscribe` or `\0resume` are restored |
//! | `\0B\n` | unanswered commands were not run: resend them to the new leader |
//! | `\0C\n` | disconnect this client |
//! | `\0F position\n` | confirmations follow; new subscriptions begin at this position |
//! | `\0L position\n` | the next value is a copy of the logged message at this position |
//! | `\0M\n` | the next value is a `\0resubscribe` for the new leader |
//! | `\0P\n` | the next value is a push, even if it looks like a reply |
//! | `\0R\n` | the next value replaces the blocked command on a resend |
//! | `\0S\n` or `\0U\n` | a subscription command is done; the client is subscribed, or not |
//! | `\0T\n` | invalidations are redirected to this client |
//! | `\0V\n` | messages are not logged from here on |
//! | `\0W position\n` | the subscriber has all messages before this position |
//!
//! A position has 16 bytes, and follows its letter directly.

use std::ops::Range;

use base::machine::messages::Position;
use engine::args::Args;
use engine::number::parse_i64;

/// The leader's final message: resend the unanswered commands to the new leader.
pub(crate) const GO_ON: &[u8] = b"\0B\n";
/// The leader's final message: disconnect the client.
pub(crate) const CLOSE: &[u8] = b"\0C\n";
pub(crate) const GO_ON_LETTER: u8 = b'B';
pub(crate) const CLOSE_LETTER: u8 = b'C';

/// The leader's pub/sub markers.
pub(crate) const PUSH: &[u8] = b"\0P\n";
pub(crate) const SUBSCRIBED: &[u8] = b"\0S\n";
pub(crate) const UNSUBSCRIBED: &[u8] = b"\0U\n";
pub(crate) const PUSH_LETTER: u8 = b'P';
pub(crate) const SUBSCRIBED_LETTER: u8 = b'S';
pub(crate) const UNSUBSCRIBED_LETTER: u8 = b'U';

/// Sent only if the cluster's version has logged messages.
pub(crate) const CHANGE_LETTER: u8 = b'F';
pub(crate) const LOGGED_LETTER: u8 = b'L';
pub(crate) const PROGRESS_LETTER: u8 = b'W';
pub(crate) const UNLOGGED: &[u8] = b"\0V\n";
pub(crate) const UNLOGGED_LETTER: u8 = b'V';

/// Sent only for XREAD.
pub(crate) const RESOLVED_LETTER: u8 = b'R';

/// Sent before [`GO_ON`] to a subscriber, after a planned hand-over.
pub(crate) const MOVED: &[u8] = b"\0M\n";
pub(crate) const MOVED_LETTER: u8 = b'M';
pub(crate) const ARRIVED: &[u8] = b"\0A\n";
pub(crate) const ARRIVED_LETTER: u8 = b'A';

/// Sent for the target of CLIENT TRACKING REDIRECT, unless it is a subscriber.
pub(crate) const TARGETED: &[u8] = b"\0T\n";
pub(crate) const TARGETED_LETTER: u8 = b'T';

pub(crate) const CLIENT: &[u8] = b"\0client";
pub(crate) const ORIGIN: &[u8] = b"\0origin";
pub(crate) const KEEP: &[u8] = b"\0keep";
pub(crate) const SESSION: &[u8] = b"\0session";
pub(crate) const RESUBSCRIBE: &[u8] = b"\0resubscribe";
pub(crate) const RESUME: &[u8] = b"\0resume";
pub(crate) const TRACK: &[u8] = b"\0track";
pub(crate) const AGAIN: &[u8] = b"\0again";
pub(crate) const MODE: &[u8] = b"\0mode";
pub(crate) const SAY: &[u8] = b"\0say";
pub(crate) const END: &[u8] = b"\0end";

/// Appends a command as clients send it.
pub(crate) fn write_command<'a>(
    out: &mut Vec<u8>,
    args: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
) {
    let total: usize = args.clone().map(|arg| arg.len() + 16).sum();
    out.reserve(total + 16);
    write_length_prefix(out, b'*', args.len());
    args.for_each(|arg| write_word(out, arg));
}

/// Reports to a follower that its client's read is blocked, with `$` resolved to ids.
pub(crate) fn write_resolved(out: &mut Vec<u8>, command: Args<'_>) {
    out.extend_from_slice(&[0, RESOLVED_LETTER, b'\n']);
    write_command(out, command.iter_from(0));
}

#[inline]
pub(crate) fn write_position(out: &mut Vec<u8>, letter: u8, position: Position) {
    let mut message = [b'\n'; Position::BYTES + 3];
    message[..2].copy_from_slice(&[0, letter]);
    message[2..][..Position::BYTES].copy_from_slice(&position.encode());
    out.extend_from_slice(&message);
}

pub(crate) fn write_word(out: &mut Vec<u8>, arg: &[u8]) {
    write_length_prefix(out, b'$', arg.len());
    out.extend_from_slice(arg);
    out.extend_from_slice(b"\r\n");
}

/// The byte range of an argument, including its framing, in the output of [`write_command`].
pub(crate) fn find_word(command: &[u8], index: usize) -> Option<Range<usize>> {
    let line_end = |from: usize| {
        let rest = command.get(from..)?;
        Some(from + rest.windows(2).position(|pair| pair == b"\r\n")? + 2)
    };
    let mut start = line_end(0)?;
    for current in 0.. {
        let data_start = line_end(start)?;
        let bytes = parse_i64(&command[start + 1..data_start - 2])?;
        let end = data_start + usize::try_from(bytes).ok()? + 2;
        if current == index {
            return Some(start..end);
        }
        start = end;
    }
    None
}

/// The value of an argument of such a command.
pub(crate) fn find_number(command: &[u8], index: usize) -> Option<u64> {
    let word = command.get(find_word(command, index)?)?;
    let digits = word.trim_ascii_end().rsplit(|byte| *byte == b'\n').next()?;
    parse_i64(digits)?.try_into().ok()
}

fn write_length_prefix(out: &mut Vec<u8>, kind: u8, count: usize) {
    out.push(kind);
    out.extend_from_slice(itoa::Buffer::new().format(count).as_bytes());
    out.extend_from_slice(b"\r\n");
}

pub(crate) fn write_mode(out: &mut Vec<u8>, on: bool) {
    let mode: &[u8] = if on { b"on" } else { b"off" };
    write_command(out, [MODE, mode].into_iter());
}

/// Appends the internal command that emits `bytes` as a reply.
pub(crate) fn write_say(out: &mut Vec<u8>, bytes: &[u8]) {
    write_command(out, [SAY, bytes].into_iter());
}
