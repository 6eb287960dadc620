//! Reads the source's archive for the shards that one node leads.
//!
//! Invariant: a step starts from the shards' committed positions. What it remembers of earlier
//! steps is only a cache, so any node can continue after a failover.
//!
//! A lane collects one shard's batches. A cut is a consistent restore point, and a base is a full
//! backup.
//!
//! A stamp identifies a shard's position and changes with each batch. A token marks a planned
//! switch in the logs. A seal is the object that a forced promotion leaves in the source.

use engine::replay::relay::{is_readable, required_version};
use engine::settings::EntryLimits;
use engine::system::Records;
use faults::Fault;

use super::lane::{Batch, Lane, SOURCE_IS_STANDBY, UPGRADE};
use super::load::Load;
use super::lookahead::Lookahead;
use super::progress::{NOT_JOINED, Progress, Stage};
use super::role::{Standby, history};
use super::sightings::Sightings;
use super::source_role::{SourceRole, source_role};
use super::split::{awaits_split, followed_count, next_split, skip_to_split};
use crate::catalogue::{Base, Catalogue, Point};
use crate::limits::{BATCH_BYTES, OBJECT_BYTES, STEP_CUTS_MAX, STEPS_PER_SEAL_CHECK};
use crate::plan::{Plan, Target};
use crate::reader::{Cursor, Reader};
use crate::seal::Seal;
use crate::split::counts_differ;
use crate::store::ObjectStore;
use crate::{Error, ErrorKind, Result};

pub const HAS_OWN_DATA: &str = "--standby-of needs an empty data directory, and this one has keys \
    of its own. Remove the setting, or choose another --dir. After a split of the standby, run \
    quoring-ctl follow with its source instead";
const OTHER_DATA: &str = "the source now holds another database. To replace the standby's data \
    with it, run quoring-ctl follow with its location";
const SEALED: &str = "the source is sealed, because a standby was promoted. Give the new \
    primary's archive to quoring-ctl follow";
const NOT_PROMOTED: &str = "the source is a standby. Promote it, or give its primary's archive to \
    quoring-ctl follow";
const SPLIT_ALIKE: &str = "Give the standby as many shards, then run quoring-ctl follow with the \
    same archive";
const NO_BASE: &str = "waiting for a base backup; ARCHIVE BASE at the primary starts one";
const BASE_NOT_DUE: &str = "waiting for the newest base backup to become as old as standby-delay";
const DELAY_TOO_LONG: &str = "the source deletes writes before they are due, because \
    standby-delay reaches beyond its archive-window. Shorten the delay, or lengthen the window";

pub struct Input {
    pub role: Standby,
    /// The shards to advance, in ascending order. Without any, the step only checks the source.
    pub shards: Vec<ShardState>,
    pub shard_count: usize,
    /// The first shard's records.
    pub system: Records,
    /// Cuts after this time are not applied yet.
    pub until_ms: i64,
    pub entry: EntryLimits,
    /// The id of this database's data set; see `role::history`.
    pub local_history: u64,
    pub nonce: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct ShardState {
    pub shard: u16,
    /// The default value if the shard has none.
    pub progress: Progress,
    pub has_keys: bool,
    pub cluster_version: u16,
}

/// The batches are valid also after an error.
#[derive(Default)]
pub struct Output {
    pub batches: Vec<Batch>,
    /// The store has no further cut that may be applied.
    pub is_caught_up: bool,
    /// The step stopped at one of its bounds.
    pub has_more: bool,
    /// The shard whose image these batches complete.
    pub loaded: Option<u16>,
    pub error: Option<String>,
}

#[derive(Default)]
pub struct Follower {
    pub seal: Option<Seal>,
    /// All shards of the last step wait at a split of the source, into this many.
    pub wanted_shards: Option<u16>,
    /// With little memory: the size at which a step ends. Twice as much is read ahead.
    pub step_bytes: Option<usize>,
    /// The local time, if [`Input::until_ms`] follows from a delay.
    pub now_ms: Option<i64>,
    /// At the old primary of a planned switch: whether the source was last seen as a primary.
    pub is_source_promoted: Option<bool>,
    sightings: Sightings,
    /// The role in which the next batches were found to have a newer format.
    blocked_role: Option<Standby>,
    /// The cluster version that the next batches need, as long as the role is this one.
    awaited_version: Option<(u16, Standby)>,
    /// The shards and their stamps after the last step's batches.
    expected: Vec<(u16, u64)>,
    reader: Option<Reader>,
    load: Option<Load>,
    lookahead: Option<Lookahead>,
    /// Shards up to this cursor need a later base, for this reason.
    gap: Option<(Cursor, Error)>,
    steps: u64,
}

impl Follower {
    pub fn step(&mut self, store: Result<&dyn ObjectStore>, input: &Input) -> Output {
        if let Some(error) = self.format_error(input) {
            return error;
        }
        let new_lane = |it: &ShardState| Lane::new(it.shard, it.progress, input.nonce);
        let mut lanes: Vec<Lane> = input.shards.iter().map(new_lane).collect();
        let stamps =
            |lanes: &[Lane]| lanes.iter().map(|it| (it.shard, it.batched_progress.stamp)).collect();
        let current_stamps: Vec<_> = stamps(&lanes);
        self.reader.take_if(|_| current_stamps != self.expected);
        self.load.take_if(|load| {
            !current_stamps.iter().any(|it| it.0 == load.shard && self.expected.contains(it))
        });
        let mut output = Output::default();
        self.wanted_shards = None;
        match self.now_ms {
            Some(_) => self.sightings.advance(input.until_ms),
            None => self.sightings = Sightings::default(),
        }
        if !log_handover_token(&mut lanes, input) {
            let advance = |store| match self.look_ahead(store, &mut lanes, input) {
                Ok(true) => {
                    output.has_more = true;
                    Ok(())
                }
                Ok(false) => self.advance(store, &mut lanes, input, &mut output),
                // The data goes on, but a promotion waits.
                Err(error) => {
                    let advanced = self.advance(store, &mut lanes, input, &mut output);
                    output.is_caught_up = false;
                    advanced.and(Err(error.prefixed("cannot read the source's newest users: ")))
                }
            };
            output.error = store.and_then(advance).err().map(String::from);
        }
        self.expected = stamps(&lanes);
        output.batches = lanes.into_iter().flat_map(|lane| lane.batches).collect();
        if let Some(oversized) =
            output.batches.iter().find(|it| it.payload.len() > input.entry.bytes_max())
        {
            return Output { error: Some(too_long(oversized.payload.len())), ..Output::default() };
        }
        let has_newer_format = !output.batches.iter().all(|it| is_readable(&it.payload));
        self.blocked_role = has_newer_format.then(|| input.role.clone());
        let version = output.batches.iter().map(|it| required_version(&it.payload)).max();
        self.awaited_version = version.map(|version| (version, input.role.clone()));
        self.format_error(input).unwrap_or(output)
    }

    /// A format that this binary or its cluster lacks must not enter the log. The standby waits
    /// before it, without reading the store again.
    fn format_error(&self, input: &Input) -> Option<Output> {
        let error = if self.blocked_role.as_ref() == Some(&input.role) {
            format!("the source has data of a newer format. {UPGRADE}")
        } else {
            let (required, _) = self.awaited_version.as_ref().filter(|it| it.1 == input.role)?;
            let own = input.shards.iter().map(|it| it.cluster_version).min()?;
            (own < *required).then(|| {
                format!(
                    "the source has data of cluster version {required}, and the standby has \
                     version {own}. Upgrade all its nodes, then run quoring-ctl raise-version there"
                )
            })?
        };
        Some(Output { error: Some(error), ..Output::default() })
    }

    /// While the data is held back, keeps the logins current. Returns whether that takes a batch,
    /// which then ends the step.
    fn look_ahead(
        &mut self,
        store: &dyn ObjectStore,
        lanes: &mut [Lane],
        input: &Input,
    ) -> Result<bool> {
        let has_records = |it: &&mut Lane| {
            (it.shard, it.progress.epoch) == (0, input.role.epoch)
                && matches!(it.progress.stage, Stage::Replay | Stage::Follow)
        };
        let Some(lane) = lanes.first_mut().filter(has_records) else {
            self.lookahead = None;
            return Ok(false);
        };
        let is_due = self.lookahead.is_none()
            || input.role.is_promoting()
            || self.steps.is_multiple_of(STEPS_PER_SEAL_CHECK);
        if is_due && input.until_ms < i64::MAX {
            let (catalogue, _) = fetch_source(store, input)?;
            if followed_count(&catalogue, lane.progress.history).is_none() {
                return Err(OTHER_DATA.into());
            }
            let begin = || Lookahead::new(&input.system, lane.progress);
            self.lookahead.get_or_insert_with(begin).advance(store, &catalogue)?;
        }
        Ok(self.lookahead.as_ref().is_some_and(|it| it.update(lane, &input.system)))
    }

    fn advance(
        &mut self,
        store: &dyn ObjectStore,
        lanes: &mut [Lane],
        input: &Input,
        output: &mut Output,
    ) -> Result<()> {
        self.check_seal(store, lanes, input)?;
        if self.reader.is_none() && self.load.is_none() {
            self.begin(store, lanes, input, output)?;
        }
        if let Some(mut load) = self.load.take() {
            let lane = lanes.iter_mut().find(|it| it.shard == load.shard).expect("it was checked");
            let part = store.require(load.parts.front().ok_or("an image has no parts")?);
            let part = match part {
                // The lane ends with this step, so a load goes on only if its batches have it all.
                Err(error)
                    if !error.is_gap() && lane.open_batch.is_empty() && !lane.begins_load =>
                {
                    self.load = Some(load);
                    return Err(error);
                }
                other => other?,
            };
            load.load_part(lane, part, input)?;
            output.loaded = load.parts.is_empty().then_some(load.shard);
            self.load = Some(load).filter(|it| !it.parts.is_empty());
            output.has_more = true;
        }
        let Some(mut reader) = self.reader.take() else { return Ok(()) };
        match self.read(store, &mut reader, lanes, input, output)? {
            Some(error) if error.is_gap() => {
                (self.gap, output.has_more) = (Some((reader.cursor(), error)), true)
            }
            Some(error) => {
                self.reader = Some(reader);
                return Err(error);
            }
            None => {
                let next_ms = reader.next_cut_ms();
                self.reader = Some(reader);
                if let Some(now_ms) = self.sighting_time(input, next_ms)
                    && let Some(newest) = fetch_source(store, input)?.0.last_cut
                {
                    self.sightings.record(now_ms, newest.point.number);
                }
            }
        }
        self.look_for_promotion(store, lanes, input);
        let is_superseded =
            self.seal.is_some_and(|it| it.by != input.local_history || !input.role.is_promoting());
        match output.is_caught_up {
            true if is_superseded => Err(SEALED.into()),
            true if lanes.iter().any(|lane| lane.progress.joined == NOT_JOINED) => {
                Err(NOT_PROMOTED.into())
            }
            true if lanes.first().is_some_and(|lane| {
                lane.shard == 0 && lane.progress.is_source_replaced(input.local_history)
            }) =>
            {
                Err(SOURCE_IS_STANDBY.into())
            }
            _ => Ok(()),
        }
    }

    /// The local time, if the newest cut is to be recorded. The cut at `next_ms` is not due yet.
    fn sighting_time(&self, input: &Input, next_ms: Option<i64>) -> Option<i64> {
        self.now_ms.filter(|now_ms| {
            next_ms > Some(*now_ms) && self.sightings.wants_another(*now_ms, input.until_ms)
        })
    }

    /// The other side of a switch logs the token before its promotion, so the token proves nothing.
    fn look_for_promotion(&mut self, store: &dyn ObjectStore, lanes: &[Lane], input: &Input) {
        let Some(token) = input.role.handover else { return };
        let has_news = lanes.iter().any(|lane| !lane.batches.is_empty());
        if lanes.iter().any(|lane| lane.progress.token != Some(token)) {
            self.is_source_promoted = Some(true);
        } else if self.is_source_promoted.is_none_or(|is_promoted| !is_promoted && has_news) {
            // The reader reports a store that fails, and the next step then asks again.
            let role = fetch_source(store, input).and_then(|it| source_role(store, &it.0, false));
            self.is_source_promoted = role.ok().map(|role| role == SourceRole::Primary);
        }
    }

    fn check_seal(&mut self, store: &dyn ObjectStore, lanes: &[Lane], input: &Input) -> Result<()> {
        let first = lanes.first().filter(|lane| lane.shard == 0 && input.role.seals);
        match first.map(|lane| lane.progress) {
            _ if self.seal.is_some() => {}
            Some(Progress { cursor, time_ms, history, .. }) => {
                if followed_count(&fetch_source(store, input)?.0, history).is_none() {
                    return Err(OTHER_DATA.into());
                }
                self.seal =
                    Seal { cut: cursor.cut, time_ms, by: input.local_history }.create(store)?;
            }
            None if self.steps.is_multiple_of(STEPS_PER_SEAL_CHECK) => {
                self.seal = Seal::fetch(store)?
            }
            None => {}
        }
        self.steps += 1;
        Ok(())
    }

    /// Starts the load of the first shard that needs a base, or else the reader.
    fn begin(
        &mut self,
        store: &dyn ObjectStore,
        lanes: &mut [Lane],
        input: &Input,
        output: &mut Output,
    ) -> Result<()> {
        let ((catalogue, history), role) = (fetch_source(store, input)?, &input.role);
        let newest = catalogue.last_cut.as_ref().map_or(0, |cut| cut.point.number);
        // At a gap no reader meets the cuts, and a base among them must still become due.
        let newest_ms = catalogue.last_cut.as_ref().map(|cut| cut.point.time_ms);
        if let Some(now_ms) = self.sighting_time(input, newest_ms) {
            self.sightings.record(now_ms, newest);
        }
        let is_any_loading = lanes.iter().any(|lane| lane.progress.is_loading());
        let is_unadopted =
            role.epoch > role.since && lanes.iter().all(|lane| lane.progress.epoch != role.epoch);
        for (lane, state) in lanes.iter_mut().zip(&input.shards) {
            if awaits_split(lane, &catalogue, input) {
                continue;
            }
            let progress = lane.progress;
            let is_same_source = followed_count(&catalogue, progress.history).is_some();
            let gap = self.gap_after(progress.cursor);
            match progress.token.filter(|token| token.history == history) {
                _ if progress.epoch < role.since && state.has_keys && role.epoch == role.since => {
                    return Err(HAS_OWN_DATA.into());
                }
                _ if progress.epoch == role.epoch && !is_same_source => {
                    return Err(OTHER_DATA.into());
                }
                _ if progress.epoch < role.since || progress.stage == Stage::Image => {}
                _ if progress.history == history && gap.is_none() => {
                    if progress.epoch != role.epoch && !progress.is_loading() {
                        lane.progress.joined = newest;
                    }
                    lane.progress.epoch = role.epoch;
                    continue;
                }
                Some(token) if progress.history != history => {
                    lane.seek(token, role.epoch, newest);
                    continue;
                }
                _ => {}
            }
            // A standby's archive never finishes loading, so it must not replace readable data.
            let is_readable = is_unadopted && progress.history != history || is_switching(progress);
            let read_role = || source_role(store, &catalogue, is_switching(progress));
            let has_last_writes = match is_readable.then(read_role).transpose()? {
                None | Some(SourceRole::Primary) => false,
                // It has all the data, and stays a standby until this one is promoted.
                Some(SourceRole::Demoted(id)) if Some(id) == role.awaited_switch() => {
                    progress.stage == Stage::Follow && progress.token.is_some_and(|it| it.id == id)
                }
                Some(_) => return Err(NOT_PROMOTED.into()),
            };
            let is_in_gap = gap.is_some();
            match self.plan_after(store, &catalogue, gap, input)? {
                // The gap has no writes of this shard. The source may already follow it, and must
                // not see it emptied.
                Some(plan) if has_last_writes && plan.images.len() == input.shard_count => {
                    lane.progress.cursor = Cursor::from_base(&plan.base);
                    lane.progress.reach = progress.reach.max(lane.progress.cursor.cut);
                    lane.close_batch(None);
                    continue;
                }
                Some(plan) if plan.images.len() == input.shard_count => {
                    self.load = Some(Load::begin(lane, &plan, history, input))
                }
                Some(plan)
                    if plan.images.len() > input.shard_count
                        && skip_to_split(lane, &catalogue, input) =>
                {
                    continue;
                }
                _ => {
                    output.is_caught_up = is_in_gap && !is_any_loading;
                    // The next step reads again, since a missing object may come back.
                    let (gap, remedy) = (self.gap.take(), self.remedy(&catalogue, input));
                    return Err(gap.map_or(remedy.into(), |(_, gap)| with_remedy(gap, remedy)));
                }
            }
            return Ok(());
        }
        self.read_or_split(&catalogue, lanes, input, output);
        Ok(())
    }

    /// What helps a shard for which the source has no base.
    fn remedy(&self, catalogue: &Catalogue, input: &Input) -> &'static str {
        let delay_ms = self.now_ms.map(|now_ms| now_ms.abs_diff(input.until_ms));
        match delay_ms.zip(catalogue.bases.last()) {
            Some((delay_ms, _)) if delay_ms >= catalogue.window_ms => DELAY_TOO_LONG,
            Some((_, base)) if !self.allows(base.from, input) => BASE_NOT_DUE,
            _ => NO_BASE,
        }
    }

    /// The position of the gap, if a shard at `cursor` has yet to pass it.
    fn gap_after(&self, cursor: Cursor) -> Option<Cursor> {
        self.gap.as_ref().map(|it| it.0).filter(|at| cursor_order(cursor) <= cursor_order(*at))
    }

    /// Starts the reader, unless all shards have reached a split of the source.
    fn read_or_split(
        &mut self,
        catalogue: &Catalogue,
        lanes: &mut [Lane],
        input: &Input,
        output: &mut Output,
    ) {
        let are_all_waiting = lanes.iter_mut().all(|lane| awaits_split(lane, catalogue, input));
        match next_split(catalogue, input).filter(|_| are_all_waiting && !lanes.is_empty()) {
            Some(split) => {
                (self.wanted_shards, output.is_caught_up) =
                    (Some(split.shards), self.last_cut(input) <= split.cut)
            }
            None => self.reader = new_reader(catalogue, lanes, input.shard_count),
        }
        self.gap = None;
    }

    /// A plan whose base lies after the gap, if there is a gap.
    fn plan_after(
        &self,
        store: &dyn ObjectStore,
        catalogue: &Catalogue,
        gap: Option<Cursor>,
        input: &Input,
    ) -> Result<Option<Plan>> {
        let is_later = |base: &Base| {
            let from = Cursor::from_base(base);
            // A shard that seeks its token knows only an object, and no cut.
            gap.is_none_or(|at| {
                cursor_order(from) > cursor_order(at) && from.cut_object >= at.cut_object
            })
        };
        // Without such a base, the search for a cut could fail at the gap.
        let bridges_gap = |base: &Base| is_later(base) && self.allows(base.from, input);
        match gap.is_none() || catalogue.bases.iter().any(bridges_gap) {
            true => Ok(self.plan(store, catalogue, input)?.filter(|plan| is_later(&plan.base))),
            false => Ok(None),
        }
    }

    /// The newest cut within the limits. If all are too new for the delay, the oldest.
    fn plan(
        &self,
        store: &dyn ObjectStore,
        catalogue: &Catalogue,
        input: &Input,
    ) -> Result<Option<Plan>> {
        let (ranges, last_cut) = (catalogue.restorable(), self.last_cut(input));
        // A base from the future is due only by its sighting, so a search by time would miss it.
        let newest_base = catalogue.bases.iter().rfind(|it| self.allows(it.from, input));
        let sighted_base = newest_base.filter(|it| it.from.time_ms > input.until_ms);
        let target = match ranges.iter().rfind(|range| self.allows(range.first, input)) {
            Some(_) if let Some(base) = sighted_base => Target::Cut(base.from.number),
            Some(range) if range.last.time_ms > input.until_ms => Target::TimeMs(input.until_ms),
            Some(range) => Target::Cut(range.last.number),
            None if self.gap.is_some() || input.role.is_promoting() => return Ok(None),
            None => Target::Cut(ranges.first().map_or(0, |range| range.first.number)),
        };
        match Plan::find(store, catalogue, &target)? {
            // The delay reaches back before a split, so the first base after it is the oldest.
            Some(plan) if plan.images.len() < input.shard_count && !input.role.is_promoting() => {
                for base in catalogue.bases.iter().filter(|it| it.from.number <= last_cut) {
                    if base.from.number > plan.cut.point.number
                        && base.fetch_images(store)?.len() == input.shard_count
                    {
                        return Plan::find(store, catalogue, &Target::Cut(base.from.number));
                    }
                }
                Ok(None)
            }
            Some(plan) if plan.cut.point.number > last_cut => {
                Plan::find(store, catalogue, &Target::Cut(last_cut))
            }
            plan => Ok(plan),
        }
    }

    fn last_cut(&self, input: &Input) -> u64 {
        input.role.until_cut.or(self.seal.map(|seal| seal.cut)).unwrap_or(u64::MAX)
    }

    fn allows(&self, cut: Point, input: &Input) -> bool {
        cut.number <= self.last_cut(input)
            && (cut.time_ms <= input.until_ms || self.sightings.is_due(cut.number))
    }

    /// Returns the reader's error, if any. After `Err` the reader is ahead of the batches.
    fn read(
        &self,
        store: &dyn ObjectStore,
        reader: &mut Reader,
        lanes: &mut [Lane],
        input: &Input,
        output: &mut Output,
    ) -> Result<Option<Error>> {
        let (reach, first) = (lanes.iter().map(|it| it.progress.reach).max(), reader.cursor().cut);
        let is_due = |cut: Point| self.allows(cut, input) || Some(cut.number) <= reach;
        let step_bytes = self.step_bytes.map_or(OBJECT_BYTES, |bytes| bytes.min(OBJECT_BYTES));
        reader.read_ahead_bytes = self.step_bytes.map_or(usize::MAX, |bytes| 2 * bytes);
        while lanes.iter().map(|lane| lane.bytes).sum::<usize>() < step_bytes
            && reader.cursor().cut < first + STEP_CUTS_MAX
        {
            let cut = match reader.next_cut(store) {
                Ok(Some(cut)) if is_due(cut.point) => cut.clone(),
                Ok(_) => {
                    output.is_caught_up = lanes.iter().all(|lane| lane.batches.is_empty());
                    return Ok(None);
                }
                Err(error) => return Ok(Some(error)),
            };
            let entries = match reader.next_entries(store) {
                Ok(Some(entries)) => entries,
                Ok(None) => {
                    let behind =
                        lanes.iter_mut().filter(|it| it.progress.cursor.cut < cut.point.number);
                    behind.for_each(|lane| lane.end_cut(&cut, reader.cursor()));
                    continue;
                }
                Err(error) => return Ok(Some(error)),
            };
            let longest = entries.iter().map(|entry| entry.effects.len()).max().unwrap_or(0);
            if longest + BATCH_BYTES > input.entry.bytes_max() {
                return Ok(Some(Error::new(ErrorKind::Gap, too_long(longest))));
            }
            for entry in entries {
                let at = lanes.partition_point(|lane| lane.shard < entry.shard);
                lanes[at].add_entry(entry.index, &entry.effects, cut.point.number)?;
            }
            lanes.iter_mut().for_each(|lane| lane.close_batch(None));
        }
        output.has_more = true;
        Ok(None)
    }
}

/// The source's newest catalogue, and its data set.
fn fetch_source(store: &dyn ObjectStore, input: &Input) -> Result<(Catalogue, u64)> {
    let mut catalogue = Catalogue::fetch(store)?.ok_or("there is no archive at the source")?;
    catalogue.begin_new_shards();
    let (count, local_count) = (catalogue.shards.len(), input.shard_count);
    // A newly chosen source may have begun after the split.
    let is_followed = |id| {
        let mut positions = input.shards.iter().map(|it| it.progress);
        positions.all(|it| (it.history, it.epoch) == (id, input.role.epoch))
    };
    match history(&catalogue.cluster, local_count) {
        id if id == input.local_history => Err("the source is this database's own archive".into()),
        // The source has split. Its earlier cuts can still be applied, and promoted.
        id if count > local_count && is_followed(id) => Ok((catalogue, id)),
        id if next_split(&catalogue, input).is_some() => Ok((catalogue, id)),
        _ if count != local_count => Err(counts_differ(count, local_count).into()),
        history => Ok((catalogue, history)),
    }
}

/// Logs the token in the shards of a demoted primary. Returns whether any lacked it.
fn log_handover_token(lanes: &mut [Lane], Input { role, shard_count, .. }: &Input) -> bool {
    let Some(token) = role.handover.filter(|it| it.shard_count == *shard_count as u64) else {
        return false;
    };
    for lane in lanes.iter_mut().filter(|lane| lane.progress.epoch < role.since) {
        lane.progress.time_ms = 0;
        lane.seek(token, role.since, 0);
    }
    lanes.iter().any(|lane| !lane.batches.is_empty())
}

/// Until a planned switch has ended, a shard with its token may have the only copy of the data.
fn is_switching(progress: Progress) -> bool {
    progress.token.is_some() && !progress.is_loading() && !Fault::DemotedReloads.is_injected()
}

fn new_reader(catalogue: &Catalogue, lanes: &[Lane], shard_count: usize) -> Option<Reader> {
    let cursors = lanes.iter().map(|lane| lane.progress.cursor);
    let entry_object = cursors.clone().map(|it| it.entry_object).min()?;
    let mut indexes = vec![u64::MAX; shard_count];
    let repeated = u64::from(Fault::StandbyRepeats.is_injected());
    for lane in lanes {
        indexes[usize::from(lane.shard)] = lane.progress.index.saturating_sub(repeated);
    }
    Some(Reader::new(&catalogue.cluster, Cursor { entry_object, ..cursors.min()? }, indexes))
}

fn cursor_order(cursor: Cursor) -> (u64, u64) {
    (cursor.cut, cursor.cut_object)
}

fn with_remedy(gap: Error, remedy: &str) -> Error {
    match gap.kind() {
        ErrorKind::Split => gap.prefixed("at the source ").suffixed(format!(". {SPLIT_ALIKE}")),
        _ => gap.suffixed(format!(": {remedy}")),
    }
}

fn too_long(bytes: usize) -> String {
    format!("a change of {bytes} bytes exceeds the log entry limit of the standby")
}
