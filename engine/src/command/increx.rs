//! INCREX, of Redis 8.8: an increment with bounds and an expiry. It logs the effects of a SET.

use super::call::Call;
use super::parse::{TimeForm, positive_time};
use crate::args::Args;
use crate::error::{CommandError, CommandResult, SYNTAX};
use crate::keyspace::{Entry, Expiry, Space};
use crate::number::extended::Extended;
use crate::number::parse_i64;
use crate::reply::Reply;

#[derive(Default)]
struct Options<'a> {
    by_integer: Option<i64>,
    by_float: Option<Extended>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturates: bool,
    expiry: Option<(TimeForm, &'a [u8])>,
    persists: bool,
    /// ENX: an existing expiry stays.
    keeps_expiry: bool,
}

pub(super) fn increx(call: &mut Call<'_, '_>) -> CommandResult {
    let options = parse_options(call.args)?;
    match options.by_float {
        Some(by) => increment(call, by, &options),
        None => increment(call, options.by_integer.unwrap_or(1), &options),
    }
}

fn parse_options(args: Args<'_>) -> Result<Options<'_>, CommandError> {
    let (mut options, mut words) = (Options::default(), args.iter_from(2));
    while let Some(word) = words.next() {
        let no_increment = options.by_integer.is_none() && options.by_float.is_none();
        let no_expiry = options.expiry.is_none() && !options.persists;
        let mut value = || words.next().ok_or(SYNTAX);
        match &word.to_ascii_lowercase()[..] {
            b"byint" if no_increment => options.by_integer = Some(parse("Increment", value()?)?),
            b"byfloat" if no_increment => {
                options.by_float = Some(finite(parse("Increment", value()?)?, "BYFLOAT increment")?)
            }
            b"lbound" if options.lower.is_none() => options.lower = Some(value()?),
            b"ubound" if options.upper.is_none() => options.upper = Some(value()?),
            b"saturate" if !options.saturates => options.saturates = true,
            b"enx" if !options.keeps_expiry && !options.persists => options.keeps_expiry = true,
            b"persist" if no_expiry && !options.keeps_expiry => options.persists = true,
            _ if no_expiry => {
                options.expiry = Some((TimeForm::from_option(word).ok_or(SYNTAX)?, value()?))
            }
            _ => return Err(SYNTAX),
        }
    }
    Ok(options)
}

fn increment<N: Number>(call: &mut Call<'_, '_>, by: N, options: &Options<'_>) -> CommandResult {
    let key = call.args.at(1);
    let now_ms = call.space.now_ms();
    let [min, zero, max] = N::range();
    let lower = options.lower.map_or(Ok(min), |text| parse("LBOUND", text))?;
    let upper = options.upper.map_or(Ok(max), |text| parse("UBOUND", text))?;
    if lower.order() > upper.order() {
        return Err(CommandError::new("ERR LBOUND can't be greater than UBOUND"));
    }
    if options.keeps_expiry && options.expiry.is_none() {
        return Err(CommandError::new("ERR ENX flag requires an expiration"));
    }
    let at_ms = options
        .expiry
        .map(|(form, text)| positive_time(text, form, now_ms, "increx"))
        .transpose()?;
    let old = call.space.string(key)?.map_or(Ok(zero), |value| parse("value", &value.bytes()))?;
    let (new, is_in_bounds) = match finite(old, "value")?.sum(by) {
        Some(sum) if sum.order() < lower.order() => (lower, false),
        Some(sum) if sum.order() > upper.order() => (upper, false),
        Some(sum) => (sum, true),
        None => (if by.order() < 0 { lower } else { upper }, false),
    };
    call.reply.array(2);
    if !is_in_bounds && !options.saturates {
        old.write(&mut call.reply);
        zero.write(&mut call.reply);
        return Ok(());
    }
    new.write(&mut call.reply);
    new.minus(old)?.write(&mut call.reply);
    let keeps_expiry =
        options.keeps_expiry && call.space.peek(key).and_then(Entry::expires_at_ms).is_some();
    match at_ms.filter(|_| !keeps_expiry) {
        Some(at_ms) if at_ms <= now_ms => {
            call.space.delete(key);
            Ok(())
        }
        Some(at_ms) => new.store(&mut call.space, key, Expiry::At(at_ms)),
        None if options.persists => new.store(&mut call.space, key, Expiry::Clear),
        None => new.store(&mut call.space, key, Expiry::Keep),
    }
}

fn parse<N: Number>(name: &str, text: &[u8]) -> Result<N, CommandError> {
    N::from_text(text)
        .ok_or_else(|| CommandError::from_text(format!("ERR {name} is not {}", N::EXPECTED)))
}

fn finite<N: Number>(number: N, name: &str) -> Result<N, CommandError> {
    let [min, _, max] = N::range().map(N::order);
    match (min..=max).contains(&number.order()) {
        true => Ok(number),
        false => Err(CommandError::from_text(format!("ERR {name} cannot be Infinity"))),
    }
}

trait Number: Copy {
    const EXPECTED: &str;
    /// The least finite value, zero, and the greatest.
    fn range() -> [Self; 3];
    fn from_text(text: &[u8]) -> Option<Self>;
    fn order(self) -> i128;
    fn sum(self, other: Self) -> Option<Self>;
    fn minus(self, other: Self) -> Result<Self, CommandError>;
    fn write(self, reply: &mut Reply<'_>);
    fn store(self, space: &mut Space<'_>, key: &[u8], expiry: Expiry) -> CommandResult;
}

impl Number for i64 {
    const EXPECTED: &str = "an integer or out of range";

    fn range() -> [i64; 3] {
        [i64::MIN, 0, i64::MAX]
    }

    fn from_text(text: &[u8]) -> Option<i64> {
        parse_i64(text)
    }

    fn order(self) -> i128 {
        self.into()
    }

    fn sum(self, other: i64) -> Option<i64> {
        self.checked_add(other)
    }

    fn minus(self, other: i64) -> Result<i64, CommandError> {
        self.checked_sub(other).ok_or(CommandError::new("ERR applied increment would overflow"))
    }

    fn write(self, reply: &mut Reply<'_>) {
        reply.integer(self);
    }

    fn store(self, space: &mut Space<'_>, key: &[u8], expiry: Expiry) -> CommandResult {
        space.set_string(key, itoa::Buffer::new().format(self).as_bytes(), expiry);
        Ok(())
    }
}

impl Number for Extended {
    const EXPECTED: &str = "a valid float";

    fn range() -> [Extended; 3] {
        [Extended::MAX.negated(), Extended::ZERO, Extended::MAX]
    }

    fn from_text(text: &[u8]) -> Option<Extended> {
        Extended::parse(text)
    }

    fn order(self) -> i128 {
        self.sort_key()
    }

    fn sum(self, other: Extended) -> Option<Extended> {
        self.plus(other)
    }

    fn minus(self, other: Extended) -> Result<Extended, CommandError> {
        self.plus(other.negated())
            .ok_or(CommandError::new("ERR applied increment would be Infinity"))
    }

    fn write(self, reply: &mut Reply<'_>) {
        match reply.is_resp3() {
            true => reply.raw(format!(",{}\r\n", self.print()).as_bytes()),
            false => reply.bulk(self.print().as_bytes()),
        }
    }

    fn store(self, space: &mut Space<'_>, key: &[u8], expiry: Expiry) -> CommandResult {
        let text = self.print();
        space.check_room(key, text.len())?;
        space.set_text(key, text.as_bytes(), expiry);
        Ok(())
    }
}
