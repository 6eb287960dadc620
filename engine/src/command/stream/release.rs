//! XNACK: pending entries lose their owner, so that any consumer may claim them at once.

use std::collections::BTreeMap;

use super::parse::{self, Options};
use super::{error_with, no_key_or_group, update};
use crate::args::Args;
use crate::command::call::Call;
use crate::command::parse::integer;
use crate::error::{CommandError, CommandResult};
use crate::keyspace::Missing;
use crate::number::parse_i64;
use crate::value::stream::{Delivery, Edit, Id, Sequence, pack};

/// The change of an entry's count of deliveries.
enum CountChange {
    Decrement(u64),
    Set(u64),
}

struct Release {
    ids: Vec<Id>,
    count: CountChange,
    force: bool,
}

pub fn xnack(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let released = update(&mut call.space, args.at(1), Missing::Skip, |stream| {
        let group = stream.group(args.at(2)).ok_or_else(|| no_key_or_group(args))?;
        let release = parse_release(args)?;
        stream.check_room(release.ids.len() * size_of::<Delivery>())?;
        // An id may be named twice. The second time sees the first.
        let (mut deliveries, mut len) = (BTreeMap::new(), 0);
        for id in release.ids {
            let before = match deliveries.get(&id).or(group.pending(id).map(|it| &it.delivery)) {
                Some(delivery) => delivery.count,
                None if release.force && stream.get(id).is_some() => 0,
                None => continue,
            };
            let count = match release.count {
                CountChange::Decrement(by) => before.saturating_sub(by),
                CountChange::Set(count) => count,
            };
            deliveries.insert(id, Delivery { id, at_ms: 0, count });
            len += 1;
        }
        if len > 0 {
            let packed = pack(deliveries.into_values());
            stream.edit(Edit::Release { group: args.at(2), deliveries: Sequence::new(&packed) });
        }
        Ok(len)
    })?;
    call.reply.count(released.ok_or_else(|| no_key_or_group(args))?);
    Ok(())
}

fn parse_release(args: Args<'_>) -> Result<Release, CommandError> {
    let mut count = match &args.at(3).to_ascii_lowercase()[..] {
        b"silent" => CountChange::Decrement(1),
        b"fail" => CountChange::Decrement(0),
        b"fatal" => CountChange::Set(i64::MAX as u64),
        _ => return Err(CommandError::new("ERR mode must be SILENT, FAIL, or FATAL")),
    };
    let mut options = Options::new(args, 4);
    let mut ids = None;
    let mut force = false;
    while options.left() > 0 {
        if options.accept("ids", 1) {
            let len = parse_i64(options.word()).filter(|len| *len > 0);
            let len = len.ok_or(CommandError::new("ERR numids must be a positive integer"))?;
            if len as usize > options.left() {
                return Err(CommandError::new("ERR number of IDs doesn't match numids"));
            }
            ids = Some(args.iter_from(options.at).take(len as usize));
            options.at += len as usize;
        } else if options.accept("retrycount", 1) {
            let negative = CommandError::new("ERR Invalid RETRYCOUNT value, must be >= 0");
            count = CountChange::Set(integer(options.word())?.try_into().or(Err(negative))?);
        } else if options.accept("force", 0) {
            force = true;
        } else {
            return Err(error_with("ERR Unrecognized XNACK option '{}'", &[options.word()]));
        }
    }
    let ids = ids.ok_or(CommandError::new("ERR syntax error, expected IDS keyword"))?;
    Ok(Release { ids: ids.map(parse::id).collect::<Result<_, _>>()?, count, force })
}
