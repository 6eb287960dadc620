//! EXPORTBEGIN and EXPORTREAD, the commands of `quoring-ctl export`. `checkpoint/FORMAT.md` has
//! their replies.

use super::call::Call;
use super::parse::integer;
use crate::args::Args;
use crate::checkpoint::export::Fetched;
use crate::error::{CommandError, CommandResult};

const EXPORT_ENDED: CommandError = CommandError::new(
    "ERR the export has ended: the leader changed, the disk is nearly full, or its client was too \
     slow",
);

pub fn begin(call: &mut Call<'_, '_>) -> CommandResult {
    let (now_ms, limits) = (call.space.now_ms(), &call.space.settings.encoding);
    let shards = &mut *call.space.shards;
    shards.shown_mut().for_each(|shard| shard.end_stalled_export(now_ms, limits));
    if shards.shown_mut().any(|shard| shard.is_exporting()) {
        return Err(CommandError::new("TRYAGAIN another export is under way"));
    }
    if shards.shown_mut().any(|it| it.checkpoint_under_way().is_some() || it.is_divided()) {
        shards.shown_mut().for_each(|shard| shard.reserve_export(now_ms));
        return Err(CommandError::new("TRYAGAIN a checkpoint is under way"));
    }
    let id = (call.rng.next_u64() >> 1) as i64;
    call.reply.array(2 + shards.count());
    call.reply.bulk_integer(id);
    call.reply.bulk_integer(now_ms);
    for shard_index in 0..shards.count() {
        let is_visible = !shards.is_hidden(shard_index);
        match shards.get_mut(shard_index).filter(|_| is_visible) {
            Some(shard) => call.reply.bulk(&shard.begin_export(id, now_ms).encode()),
            None => call.reply.bulk(b""),
        }
    }
    Ok(())
}

pub fn read(call: &mut Call<'_, '_>) -> CommandResult {
    let [shard, id, read_count] = [1, 2, 3].map(|at| integer(call.args.at(at)));
    let shard = shard?;
    let id = id?;
    let read_count = read_count?;
    let (now_ms, limits) = (call.space.now_ms(), &call.space.settings.encoding);
    let target = call.space.shards.shown_mut().find(|target| i64::from(target.id()) == shard);
    if target.as_ref().and_then(|it| it.walker.as_ref()).is_some_and(|it| it.stored.has_read_error)
    {
        return Err(CommandError::new(crate::tier::UNREADABLE));
    }
    let fetched = target.and_then(|target| target.read_export(id, read_count, now_ms, limits));
    let (state, bytes) = match fetched.ok_or(EXPORT_ENDED)? {
        Fetched::Part(bytes) => ("part", bytes),
        Fetched::Block(bytes) => ("block", bytes),
        Fetched::End => ("end", &[][..]),
    };
    call.reply.array(2);
    call.reply.bulk(state.as_bytes());
    call.reply.bulk(bytes);
    Ok(())
}

/// The export that a command reads, if it is EXPORTREAD.
#[cold]
pub fn read_id(args: Args<'_>) -> Option<i64> {
    integer(args.get(2).filter(|_| args.is(0, "exportread"))?).ok()
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Fixture;
    use crate::limits::EXPORT_IDLE_MS_MAX;

    /// Returns the id.
    fn begin(fixture: &mut Fixture) -> String {
        fixture.run("EXPORTBEGIN").lines().nth(2).unwrap().into()
    }

    #[test]
    fn a_repeated_or_foreign_read_is_refused() {
        let mut fixture = Fixture::new(1);
        fixture.run("SET k before");
        let id = begin(&mut fixture);
        fixture.run("SET k after");
        assert!(fixture.run(&format!("EXPORTREAD 0 {id} 0")).ends_with("before\r\n"));
        for words in [format!("0 {id} 0"), format!("1 {id} 1"), "0 -1 1".into()] {
            assert!(fixture.run(&format!("EXPORTREAD {words}")).starts_with("-ERR the export"));
        }
        assert!(fixture.run(&format!("EXPORTREAD 0 {id} 1")).contains("\r\nend\r\n"));
        assert!(!fixture.shards().held().any(|shard| shard.has_export()));
    }

    #[test]
    fn an_abandoned_export_gives_way_to_the_next() {
        let mut fixture = Fixture::new(3);
        let id = begin(&mut fixture);
        fixture.advance_ms(EXPORT_IDLE_MS_MAX as i64);
        assert!(fixture.run("EXPORTBEGIN").starts_with("-TRYAGAIN"));
        fixture.advance_ms(1);
        assert_ne!(begin(&mut fixture), id);
    }
}
