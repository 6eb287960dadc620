//! BITFIELD: integers of any width at any bit offset of a string.

use std::ops::Range;

use smallvec::SmallVec;

use super::bitmap::parse_offset;
use super::call::Call;
use super::overlay::Overlay;
use super::parse::integer;
use super::spec::KeyFlags;
use crate::args::Args;
use crate::error::{CommandError, CommandResult, SYNTAX};
use crate::keyspace::space::StringRef;
use crate::number::parse_i64;

const INVALID_TYPE: CommandError = CommandError::new(
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 \
     is.",
);

#[derive(Clone, Copy)]
struct Field {
    signed: bool,
    width: usize,
    offset: usize,
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Get,
    Set(i64),
    Increment(i64),
}

type Step = (Field, Action, Overflow);

pub fn bitfield(call: &mut Call<'_, '_>) -> CommandResult {
    let steps = parse_steps(call)?;
    let writes = steps.iter().filter(|(_, action, _)| *action != Action::Get);
    if let Some(end) = writes.map(|(field, ..)| field.bytes().end).max() {
        super::string::admit_patch(call, end)?;
    }
    run(call, &steps)
}

pub fn bitfield_ro(call: &mut Call<'_, '_>) -> CommandResult {
    let steps = parse_steps(call)?;
    if steps.iter().any(|(_, action, _)| *action != Action::Get) {
        return Err(CommandError::new("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    run(call, &steps)
}

/// BITFIELD only reads if it has nothing except GET and OVERFLOW.
pub(crate) fn key_flags(args: Args<'_>) -> KeyFlags {
    let mut at = 2;
    while at < args.len() && (args.is(at, "get") || args.is(at, "overflow")) {
        at += if args.is(at, "get") { 3 } else { 2 };
    }
    if at == args.len() { &["RO", "ACCESS"] } else { &["RW", "ACCESS", "UPDATE"] }
}

fn parse_steps(call: &Call<'_, '_>) -> Result<SmallVec<Step, 4>, CommandError> {
    let (mut steps, mut overflow) = (SmallVec::new(), Overflow::Wrap);
    let mut args = call.args.tail(2);
    while !args.is_empty() {
        let is = |name, len| args.is(0, name) && args.len() >= len;
        let field = || Field::parse(call, args.at(1), args.at(2));
        args = args.tail(if is("get", 3) {
            steps.push((field()?, Action::Get, overflow));
            3
        } else if is("set", 4) || is("incrby", 4) {
            let action = if is("set", 4) { Action::Set } else { Action::Increment };
            steps.push((field()?, action(integer(args.at(3))?), overflow));
            4
        } else if is("overflow", 2) {
            overflow = match args.at(1).to_ascii_lowercase().as_slice() {
                b"wrap" => Overflow::Wrap,
                b"sat" => Overflow::Saturate,
                b"fail" => Overflow::Fail,
                _ => return Err(CommandError::new("ERR Invalid OVERFLOW type specified")),
            };
            2
        } else {
            return Err(SYNTAX);
        });
    }
    Ok(steps)
}

fn run(call: &mut Call<'_, '_>, steps: &[Step]) -> CommandResult {
    let key = call.args.at(1);
    let base = call.space.string(key)?.unwrap_or(StringRef::Bytes(b"")).bytes();
    let mut text = Overlay::new(&base);
    call.reply.array(steps.len());
    for &(field, action, overflow) in steps {
        let old = field.read(&text);
        let wanted = match action {
            Action::Get => {
                call.reply.integer(old as i64);
                continue;
            }
            Action::Set(value) if field.signed => i128::from(value),
            Action::Set(value) => i128::from(value as u64),
            Action::Increment(by) => old + i128::from(by),
        };
        let new = field.apply_overflow(wanted, overflow);
        // A write that fails still makes the string long enough for the field.
        field.write(&mut text, new.unwrap_or(old));
        match (new, action) {
            (None, _) => call.reply.null(),
            (Some(_), Action::Set(_)) => call.reply.integer(old as i64),
            (Some(new), _) => call.reply.integer(new as i64),
        }
    }
    let patches = text.into_patches();
    call.space.patch_string_parts(key, &patches)
}

impl Field {
    fn parse(call: &Call<'_, '_>, kind: &[u8], offset: &[u8]) -> Result<Field, CommandError> {
        let (signed, width) = match kind.split_first().map(|(sign, rest)| (sign, parse_i64(rest))) {
            Some((b'i', Some(width @ 1..=64))) => (true, width as usize),
            Some((b'u', Some(width @ 1..=63))) => (false, width as usize),
            _ => return Err(INVALID_TYPE),
        };
        let offset = match offset.strip_prefix(b"#") {
            Some(index) => parse_offset(call, index, width)?,
            None => parse_offset(call, offset, 1)?,
        };
        Ok(Field { signed, width, offset })
    }

    fn read(self, text: &Overlay<'_>) -> i128 {
        self.wrap(self.window(text) >> self.trailing_bits())
    }

    fn write(self, text: &mut Overlay<'_>, value: i128) {
        let shift = self.trailing_bits();
        let window = self.window(text) & !(self.mask() << shift) | (value & self.mask()) << shift;
        for (at, byte) in self.bytes().rev().zip(window.to_le_bytes()) {
            text.set(at, byte);
        }
    }

    fn apply_overflow(self, value: i128, overflow: Overflow) -> Option<i128> {
        match overflow {
            Overflow::Wrap => Some(self.wrap(value)),
            Overflow::Saturate => {
                Some(value.clamp(self.min_value(), self.min_value() + self.mask()))
            }
            Overflow::Fail => (self.wrap(value) == value).then_some(value),
        }
    }

    fn wrap(self, value: i128) -> i128 {
        ((value - self.min_value()) & self.mask()) + self.min_value()
    }

    fn min_value(self) -> i128 {
        if self.signed { -1 << (self.width - 1) } else { 0 }
    }

    fn mask(self) -> i128 {
        (1 << self.width) - 1
    }

    /// The bytes that hold the field, nine at most, as one number.
    fn window(self, text: &Overlay<'_>) -> i128 {
        self.bytes().fold(0, |window, at| window << 8 | i128::from(text.get(at)))
    }

    fn bytes(self) -> Range<usize> {
        self.offset / 8..(self.offset + self.width).div_ceil(8)
    }

    fn trailing_bits(self) -> usize {
        self.bytes().end * 8 - self.offset - self.width
    }
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Fixture;

    #[test]
    fn every_width_overflows_at_its_bounds_and_spares_its_neighbours() {
        for width in 2..=64 {
            let (least, most) = (i64::MIN >> (64 - width), i64::MAX >> (64 - width));
            let field = format!("i{width} {}", width % 11);
            let line = format!(
                "BITFIELD k SET {field} {most} OVERFLOW SAT INCRBY {field} 1 \
                 OVERFLOW FAIL INCRBY {field} 1 OVERFLOW WRAP INCRBY {field} 1"
            );
            let reply = format!("*4\r\n:0\r\n:{most}\r\n$-1\r\n:{least}\r\n");
            Fixture::new(1).check(&[(&line, &reply), ("BITCOUNT k", ":1\r\n")]);
        }
    }

    #[test]
    fn a_field_beyond_the_longest_string_changes_nothing() {
        let mut fixture = Fixture::new(1);
        fixture.settings.string_bytes_max = 10;
        assert!(
            fixture.run("BITFIELD k SET u8 0 1 SET u8 79 1").starts_with("-ERR string exceeds")
        );
        fixture.check(&[("EXISTS k", ":0\r\n")]);
    }
}
