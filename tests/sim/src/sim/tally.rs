//! A counter that is kept in all newer types at once, for both simulators.
//!
//! One transaction adds an element to a stream, its pending entries, a hash and a set with
//! deadlines, a bitmap, a geo set and a HyperLogLog. It then reads their sizes, which must
//! agree.

use super::client::Reply;

const WRITES: usize = 12;
const READS: usize = 8;
pub(crate) const REPLY_COUNT: usize = WRITES + READS + 2;

/// The commands of one step. `value` is new.
pub fn commands(value: u64) -> [String; REPLY_COUNT] {
    [
        "MULTI",
        "XADD tally:x * value #",
        "XGROUP CREATE tally:x g 0",
        "XREADGROUP GROUP g c STREAMS tally:x >",
        "HSETEX tally:h EX 900000000 FIELDS 1 # v",
        "HSETEX tally:brief PX 50 FIELDS 1 # v",
        // Below cluster version 12, only the first of these three succeeds.
        "SADD tally:m #",
        "SEXPIRE tally:m 900000000 MEMBERS 1 #",
        "SADDEX tally:passing PX 50 MEMBERS 1 #",
        "SETBIT tally:b # 1",
        "BITOP OR tally:o tally:b tally:o",
        "GEOADD tally:g 13.# 52 #",
        "PFADD tally:p #",
        "PFCOUNT tally:p",
        "BITFIELD tally:f INCRBY u20 3 1",
        "XLEN tally:x",
        "XPENDING tally:x g",
        "HLEN tally:h",
        "SCARD tally:m",
        "BITCOUNT tally:o",
        "GEOSEARCHSTORE tally:s tally:g FROMLONLAT 13 52 BYRADIUS 99 km",
        "EXEC",
    ]
    .map(|command| command.replace('#', &value.to_string()))
}

/// The count after a step, from the reply of its EXEC.
pub fn count(reply: &Reply) -> Result<u64, String> {
    let Reply::Array(parts) = reply else { return Err(format!("no tally: {reply:?}")) };
    let sizes: Vec<_> = parts.iter().skip(WRITES).filter_map(first_number).collect();
    match <[u64; READS]>::try_from(sizes) {
        // The standard error of the estimate is below 1 %.
        Ok([estimate, count, others @ ..])
            if others == [count; _] && estimate.abs_diff(count) <= 3 + count / 20 =>
        {
            Ok(count)
        }
        _ => Err(format!("the types of the tally disagree: {parts:?}")),
    }
}

fn first_number(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Integer(number) => Some(*number as u64),
        Reply::Array(parts) => first_number(parts.first()?),
        _ => None,
    }
}
