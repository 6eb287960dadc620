//! Label queries. Each shard reads and aggregates its matching series, in slices. The client's core
//! merges the results, which travel as those of search do (ADR 82).
//!
//! ```text
//! item := key:bytes  labels:bytes  rows up to the end
//! row  := time:i64  value:f64…
//! ```

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use search::Budget;
use search::aggregate::OVER_BUDGET;
use search::request::Request;
use search::rows::Partial;

use super::compaction::{open_result, with_latest};
use super::options::{Words, parse_range, require};
use super::read::{self, Meter, SLICE_NS, begin_entries, begin_entry, write_labels, write_row};
use crate::args::Args;
use crate::command::call::Call;
use crate::error::{CommandError, CommandResult};
use crate::keyspace::Shard;
use crate::keyspace::series::filter::Filter;
use crate::reply::Reply;
use crate::slot::{shard_of_slot, slot_of};
use crate::types::series::chunk::SEALED_LEN_MAX;
use crate::types::series::data::{Series, labels_in};
use crate::types::series::error;
use crate::types::series::scan::{ROW_NS, Range, SAMPLE_NS, Scan};
pub(super) use crate::types::series::stats::{Aggregation, Sample, Stats};
use crate::value::stream::Element;

pub(crate) const UNREADABLE_KEYS: &str = "NOPERM TSDB: current user doesn't have read permission \
    to one or more keys that match the specified filter";

const OTHER_SHARD: CommandError = error!(
    "LATEST over a compaction rule between shards needs one leader for all shards, and read \
     permission for all keys"
);

const SERIES_NS: usize = 500;
/// Beyond so many values, shards count the rest before they keep it. A refusal then needs little
/// memory, and usual queries read their samples once.
const UNCOUNTED_VALUES_MAX: usize = read::VALUES_MAX / 8;
const SELECTED_LABELS_MAX: usize = 50;
/// These end the names after SELECTED_LABELS.
const KEYWORDS: [&str; 8] = [
    "aggregation",
    "align",
    "count",
    "excludeempty",
    "filter",
    "filter_by_ts",
    "filter_by_value",
    "groupby",
];

pub(crate) struct Query {
    db: u16,
    kind: Kind,
    filter: Filter,
    range: Range,
    /// The labels in the reply. `None` for all.
    selected: Option<Vec<Vec<u8>>>,
    /// The values that all shards of this node have found, or are certain to find.
    value_count: AtomicUsize,
}

enum Kind {
    Keys,
    LabelNames,
    LabelValues(Vec<u8>),
    Last,
    Ranges { omits_empty: bool },
    Groups { label: Vec<u8>, reducer: Aggregation },
}

/// The progress of a query on one shard.
#[derive(Default)]
pub(crate) struct Progress {
    /// The terms that are left, and the last key that was read for the last of them.
    terms: Option<Vec<Option<u64>>>,
    previous: Option<Arc<[u8]>>,
    /// A snapshot of the series at which the last slice ended.
    suspended: Option<Box<(Series, Scan)>>,
    /// Its part of the query's `value_count`.
    counted: usize,
    /// With EMPTY, a first pass over the series counts their buckets, to refuse before the work.
    is_estimated: bool,
    forecast: Forecast,
    item: Vec<u8>,
    result: Partial,
}

/// A pass over the rest of a large result, which only counts it.
#[derive(Default)]
enum Forecast {
    #[default]
    NotStarted,
    Running {
        ahead: Box<Progress>,
        bytes: usize,
    },
    Done,
}

struct Item<'a> {
    key: &'a [u8],
    labels: &'a [u8],
    rows: &'a [u8],
}

/// Finds the shard of a key, if the query can read it.
type FindShard<'a, 's> = &'a dyn Fn(&[u8]) -> Option<&'s Shard>;

/// Runs a query at once on all shards, as in a transaction or a script.
pub(crate) fn run(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let (query, mut all) = (Query::parse(space.db(), *args)?, Partial::default());
    let mut meter = Meter { bound, settings: space.settings, spent_ns: 0, value_count: 0 };
    space.shards.held_mut().for_each(Shard::observe_all);
    let find = |key: &[u8]| space.shards.get(space.shards.shard_of(key));
    for shard in space.shards.held() {
        let (mut progress, mut is_done) = (Progress::default(), false);
        while !is_done {
            let (mut budget, before) = (Budget(SLICE_NS), progress.bytes() / Sample::BYTES);
            is_done = progress.step(&query, (shard, &find), space.now_ms(), &mut budget)?;
            meter.charge(SLICE_NS - budget.0, progress.bytes() / Sample::BYTES - before)?;
        }
        all.merge(progress.result);
    }
    let size = query.selection_size(&all);
    meter.charge(size * ROW_NS, size)?;
    query.write(reply, &all);
    Ok(())
}

/// Applies a user's rights to a result. Lists omit other keys, and queries of samples fail.
pub fn check_keys(
    request: &Request,
    partial: &mut Partial,
    may_read: impl Fn(&[u8]) -> bool,
) -> Result<(), &'static str> {
    let Some(query) = request.payload::<Query>() else { return Ok(()) };
    let is_readable = |item: &&[u8]| Item::parse(item).is_some_and(|item| may_read(item.key));
    if query.reads_samples() {
        return partial.items().all(|it| is_readable(&it)).then_some(()).ok_or(UNREADABLE_KEYS);
    }
    std::mem::take(partial).items().filter(is_readable).for_each(|item| partial.push(item));
    Ok(())
}

/// Applies the limit of a label query to the results that have arrived, also from other nodes.
pub fn check_size(request: &Request, bytes: usize) -> search::Result<()> {
    let count = request.payload::<Query>().map_or(0, |_| bytes / Sample::BYTES);
    read::check_value_count(count).map_err(text_of)
}

impl Query {
    pub(crate) fn parse(db: u16, args: Args<'_>) -> Result<Query, CommandError> {
        let (filter, range) = (Filter::default(), Range::new(0, i64::MAX));
        let mut query = Query {
            db,
            kind: Kind::Keys,
            filter,
            range,
            selected: Some(Vec::new()),
            value_count: 0.into(),
        };
        let words = Words::before(args, 1, "filter");
        if args.is(0, "ts.queryindex") {
            query.filter = Filter::parse(args.iter_from(1))?;
        } else if args.is(0, "ts.querylabels") {
            query.parse_listing(&words)?;
        } else if args.is(0, "ts.mget") {
            args.get(words.positions.end).ok_or_else(|| words.wrong_arity())?;
            query.kind = Kind::Last;
            query.range.wants_latest = words.has("latest");
            query.selected = parse_selection(&words)?;
            query.filter = Filter::parse(args.iter_from(words.positions.end + 1))?;
        } else {
            query.parse_ranges(&words)?;
        }
        Ok(query)
    }

    fn parse_listing(&mut self, words @ &Words { args, .. }: &Words<'_>) -> CommandResult {
        let next = if args.is(1, "values") { 3 } else { 2 };
        self.kind = match args.get(2) {
            _ if args.is(1, "labels") => Kind::LabelNames,
            name if next == 3 => Kind::LabelValues(name.ok_or_else(|| words.wrong_arity())?.into()),
            _ => return Err(error!("unknown subtype, must be one of LABELS|VALUES")),
        };
        if args.len() > next {
            require(args.is(next, "filter"), error!("unknown argument, expected FILTER"))?;
            args.get(next + 1).ok_or(error!("FILTER given with no filter expressions"))?;
            self.filter = Filter::parse(args.iter_from(next + 1))?;
        }
        self.selected = None;
        Ok(())
    }

    fn parse_ranges(&mut self, words @ &Words { args, .. }: &Words<'_>) -> CommandResult {
        self.range = Range { is_reversed: args.is(0, "ts.mrevrange"), ..parse_range(words, 1)? };
        args.get(words.positions.end).ok_or(error!("missing FILTER argument"))?;
        self.selected = parse_selection(words)?;
        require(!words.has("groupby"), error!("GROUPBY should always come after filter"))?;
        let expressions = Words::before(args, words.positions.end + 1, "groupby").positions;
        require(!expressions.is_empty(), error!("missing labels for filter argument"))?;
        let (group, omits_empty) = (expressions.end, words.has("excludeempty"));
        self.filter = Filter::parse(expressions.map(|at| args.at(at)))?;
        self.kind = Kind::Ranges { omits_empty };
        if group == args.len() {
            return Ok(());
        }
        require(!omits_empty, error!("EXCLUDEEMPTY is not allowed with GROUPBY"))?;
        if args.len() != group + 4 || !args.is(group + 2, "reduce") {
            return Err(words.wrong_arity());
        }
        let reducer = Aggregation::parse(args.at(group + 3))
            .filter(|it| !matches!(it, Aggregation::First | Aggregation::Last | Aggregation::Twa))
            .ok_or(error!("Invalid reducer type"))?;
        self.kind = Kind::Groups { label: args.at(group + 1).into(), reducer };
        require(
            self.range.width() == 1,
            error!("GROUPBY is not allowed when multiple aggregators are specified"),
        )
    }

    /// What SELECTED_LABELS adds to the reply, counted in values.
    fn selection_size(&self, partial: &Partial) -> usize {
        let sizes = self.selected.iter().flatten().map(|name| 1 + name.len() / read::VALUE_BYTES);
        sizes.sum::<usize>() * partial.items().count()
    }

    fn reads_samples(&self) -> bool {
        matches!(self.kind, Kind::Last | Kind::Ranges { .. } | Kind::Groups { .. })
    }

    /// Writes the reply from the results of all shards, or nothing if that exceeds the budget.
    pub(crate) fn merge(
        &self,
        reply: &mut Reply<'_>,
        (request, partial): (&Request, &Partial),
        budget: &mut Budget,
    ) -> search::Result<()> {
        let count = partial.bytes() / Sample::BYTES + self.selection_size(partial);
        read::check_value_count(count).map_err(text_of)?;
        budget.spend(count * ROW_NS);
        if budget.is_spent() {
            return Err(OVER_BUDGET.into());
        }
        let mut meter = search::meter::Meter::new(request, budget);
        meter.reserve(count * (read::VALUE_BYTES + Sample::BYTES))?;
        self.write(reply, partial);
        Ok(())
    }

    fn write(&self, reply: &mut Reply<'_>, partial: &Partial) {
        let mut items = Vec::from_iter(partial.items().filter_map(Item::parse));
        items.sort_by_key(|item| item.key);
        items.dedup_by_key(|item| item.key);
        let labels = items.iter().flat_map(|item| labels_in(item.labels));
        let texts: BTreeSet<&[u8]> = match &self.kind {
            Kind::Keys => items.iter().map(|item| item.key).collect(),
            Kind::LabelNames => labels.map(|it| it.0).collect(),
            Kind::LabelValues(name) => labels.filter(|it| it.0 == name).map(|it| it.1).collect(),
            Kind::Groups { label, reducer } => {
                return self.write_groups(reply, &items, label, *reducer);
            }
            Kind::Last | Kind::Ranges { .. } => {
                let omits_empty = matches!(self.kind, Kind::Ranges { omits_empty: true });
                items.retain(|item| !omits_empty || !item.rows.is_empty());
                begin_entries(reply, items.len());
                return items.iter().for_each(|item| self.write_series(reply, item));
            }
        };
        reply.set(texts.len());
        for text in texts {
            reply.bulk(text);
        }
    }

    fn write_series(&self, reply: &mut Reply<'_>, item: &Item<'_>) {
        let is_range = !matches!(self.kind, Kind::Last);
        let has_functions = is_range && reply.is_resp3();
        begin_entry(reply, item.key, 2 + usize::from(has_functions));
        self.write_selected(reply, labels_in(item.labels));
        if has_functions {
            let names = self.range.aggregations.iter().map(|it| it.name().as_bytes());
            write_list(reply, "aggregators", &Vec::from_iter(names));
        }
        let rows = item.rows.as_chunks().0.chunks_exact(1 + self.range.width());
        let mut values = vec![];
        if is_range || item.rows.is_empty() {
            reply.array(rows.len());
        }
        for row in rows {
            values.splice(.., row[1..].iter().copied().map(f64::from_le_bytes));
            write_row(reply, i64::from_le_bytes(row[0]), &values);
        }
    }

    fn write_groups(
        &self,
        reply: &mut Reply<'_>,
        items: &[Item<'_>],
        label: &[u8],
        reducer: Aggregation,
    ) {
        let mut groups: BTreeMap<&[u8], Vec<&Item<'_>>> = BTreeMap::new();
        for item in items {
            if let Some((_, value)) = labels_in(item.labels).find(|it| it.0 == label) {
                groups.entry(value).or_default().push(item);
            }
        }
        begin_entries(reply, groups.len());
        for (value, members) in groups {
            let keys = Vec::from_iter(members.iter().map(|item| item.key));
            let (name, sources) = (reducer.name().as_bytes(), keys.join(&b','));
            let labels = [(label, value), (b"__reducer__", name), (b"__source__", &sources)];
            let shown = if reply.is_resp3() && self.selected.is_none() { 1 } else { 3 };
            begin_entry(reply, &[label, value].join(&b'='), if reply.is_resp3() { 4 } else { 2 });
            self.write_selected(reply, labels.into_iter().take(shown));
            if reply.is_resp3() {
                write_list(reply, "reducers", &[name]);
                write_list(reply, "sources", &keys);
            }
            self.write_reduced(reply, &members, reducer);
        }
    }

    /// Merges the members' rows, which are already in the order of the reply.
    fn write_reduced(&self, reply: &mut Reply<'_>, members: &[&Item<'_>], reducer: Aggregation) {
        let order = |time: i64| if self.range.is_reversed { !time } else { time };
        let mut inputs = Vec::from_iter(members.iter().map(|it| Sample::all_in(it.rows)));
        let mut next_of = |member: usize| {
            inputs[member].next().map(|it| Reverse((order(it.time), member, it.value.to_bits())))
        };
        let mut heads = BinaryHeap::from_iter((0..members.len()).filter_map(&mut next_of));
        let (array, mut row_count) = (reply.array_later(), 0);
        while row_count < self.range.rows_max
            && let Some(&Reverse((place, ..))) = heads.peek()
        {
            let (time, mut stats) = (order(place), Stats::EMPTY);
            while let Some(mut head) = heads.peek_mut().filter(|it| it.0.0 == place) {
                let Reverse((_, member, bits)) = *head;
                stats.add(Sample { time, value: f64::from_bits(bits) });
                match next_of(member) {
                    Some(next) => *head = next,
                    None => _ = PeekMut::pop(head),
                }
            }
            let is_void = reducer == Aggregation::Sum && stats.count == 0;
            write_row(reply, time, &[if is_void { f64::NAN } else { reducer.value(&stats) }]);
            row_count += 1;
        }
        reply.finish_array(array, row_count);
    }

    fn write_selected<'a>(
        &'a self,
        reply: &mut Reply<'_>,
        labels: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone,
    ) {
        let labels = labels.map(|(name, value)| (name, Some(value)));
        let Some(names) = &self.selected else { return write_labels(reply, labels) };
        let find = |name: &'a Vec<u8>| {
            labels.clone().find(|it| it.0.eq_ignore_ascii_case(name)).unwrap_or((name, None))
        };
        write_labels(reply, names.iter().map(find));
    }
}

impl Progress {
    /// Runs one slice at the shard's owner. `None` if the budget ends first.
    pub(crate) fn run(
        &mut self,
        query: &Query,
        (shard, shard_count): (&mut Shard, usize),
        now_ms: i64,
        budget: &mut Budget,
    ) -> search::Result<Option<Partial>> {
        shard.observe_all();
        let id = usize::from(shard.id());
        let find = |key: &[u8]| (shard_of_slot(slot_of(key), shard_count) == id).then_some(&*shard);
        let is_done = self.step(query, (shard, &find), now_ms, budget).map_err(text_of)?;
        Ok(is_done.then(|| std::mem::take(self).result))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.result.bytes() + self.item.len()
    }

    /// Applies one limit to all shards. `expected_count` more values are about to be found.
    fn count_values(&mut self, query: &Query, expected_count: usize) -> CommandResult {
        read::check_value_count(expected_count)?;
        let added = (self.bytes() / Sample::BYTES + expected_count).saturating_sub(self.counted);
        if added == 0 {
            return Ok(());
        }
        self.counted += added;
        read::check_value_count(query.value_count.fetch_add(added, Ordering::Relaxed) + added)
    }

    /// Runs a slice of the query or of its forecast. False if the budget ends first.
    fn step<'s>(
        &mut self,
        query: &Query,
        shards: (&'s Shard, FindShard<'_, 's>),
        now_ms: i64,
        budget: &mut Budget,
    ) -> Result<bool, CommandError> {
        if let Forecast::Running { ahead, bytes } = &mut self.forecast {
            let is_counted = ahead.advance(query, shards, now_ms, budget)?;
            *bytes += ahead.bytes();
            (ahead.item, ahead.result) = Default::default();
            let expected_count = *bytes / Sample::BYTES;
            self.count_values(query, expected_count)?;
            if !is_counted {
                return Ok(false);
            }
            self.forecast = Forecast::Done;
        }
        let is_done = self.advance(query, shards, now_ms, budget)?;
        self.count_values(query, 0)?;
        if matches!(self.forecast, Forecast::NotStarted)
            && query.value_count.load(Ordering::Relaxed) > UNCOUNTED_VALUES_MAX
            && self.bytes() > 0
        {
            let ahead = Box::new(Progress {
                terms: self.terms.clone(),
                previous: self.previous.clone(),
                suspended: self.suspended.clone(),
                is_estimated: true,
                ..Progress::default()
            });
            self.forecast = Forecast::Running { ahead, bytes: 0 };
        }
        Ok(is_done)
    }

    fn advance<'s>(
        &mut self,
        query: &Query,
        (shard, find_shard): (&'s Shard, FindShard<'_, 's>),
        now_ms: i64,
        budget: &mut Budget,
    ) -> Result<bool, CommandError> {
        if let Some((series, scan)) = self.suspended.take().map(|it| *it) {
            self.read_rows(query, &series, scan, budget);
        }
        let database = shard.database(query.db);
        let series_in = |shard: &'s Shard, key: &[u8]| {
            Series::in_value(shard.live_value(query.db, database.table.hash(key), key, now_ms)?)
        };
        let Some(index) = &database.labels else { return Ok(self.suspended.is_none()) };
        while !budget.is_spent() {
            let terms = self.terms.get_or_insert_with(|| query.filter.terms(index));
            let estimates = query.range.has_empty_buckets && !self.is_estimated;
            if terms.is_empty() && estimates {
                self.terms = None;
                self.is_estimated = true;
                continue;
            }
            let Some(&term) = terms.last() else { return Ok(true) };
            budget.spend(SERIES_NS);
            let Some(key) = index.keys(term, self.previous.take()).next() else {
                terms.pop();
                continue;
            };
            self.previous = Some(key.clone());
            let Some(series) = series_in(shard, key) else { continue };
            let details = series.details();
            budget.spend(details.labels.len());
            if !query.filter.matches(&details.labels) {
                continue;
            }
            if estimates {
                budget.spend(series.stored_count().min(SEALED_LEN_MAX) * SAMPLE_NS);
                self.count_values(
                    query,
                    self.counted.saturating_add(query.range.values_min(series)),
                )?;
                continue;
            }
            let mut latest = None;
            if let Some(source) = details.source.as_ref().filter(|_| query.range.wants_latest) {
                let shard = find_shard(source).ok_or(OTHER_SHARD)?;
                latest = open_result(series_in(shard, source), key);
            }
            self.read_series(query, key, &with_latest(series, latest), budget);
        }
        Ok(false)
    }

    fn read_series(&mut self, query: &Query, key: &[u8], series: &Series, budget: &mut Budget) {
        let needs_labels = matches!(query.kind, Kind::Groups { .. })
            || query.selected.as_ref().is_none_or(|names| !names.is_empty());
        key.put(&mut self.item);
        (if needs_labels { &series.details().labels[..] } else { &[] }).put(&mut self.item);
        if let Kind::Last = query.kind {
            self.item.extend(series.last().into_iter().flat_map(Sample::to_bytes));
        } else if query.reads_samples() {
            return self.read_rows(query, series, Scan::new(series, &query.range), budget);
        }
        self.end_item();
    }

    fn read_rows(&mut self, query: &Query, series: &Series, mut scan: Scan, budget: &mut Budget) {
        let is_done = scan.run(series, &query.range, budget, &mut |time, values| {
            self.item.extend(time.to_le_bytes());
            values.iter().for_each(|value| self.item.extend(value.to_le_bytes()));
        });
        if is_done {
            self.end_item()
        } else {
            self.suspended = Some(Box::new((series.clone(), scan)))
        }
    }

    fn end_item(&mut self) {
        self.result.push(&self.item);
        self.item.clear();
    }
}

impl Item<'_> {
    fn parse(mut bytes: &[u8]) -> Option<Item<'_>> {
        let (key, labels) = (Element::take(&mut bytes)?, Element::take(&mut bytes)?);
        Some(Item { key, labels, rows: bytes })
    }
}

fn parse_selection(words: &Words<'_>) -> Result<Option<Vec<Vec<u8>>>, CommandError> {
    let wants_all = words.has("withlabels");
    let Some(at) = words.find("selected_labels") else { return Ok((!wants_all).then(Vec::new)) };
    require(!wants_all, error!("cannot accept WITHLABELS and SELECT_LABELS together"))?;
    let is_name =
        |word: &&[u8]| !KEYWORDS.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()));
    let names = words.args.iter_from(at + 1).take_while(is_name).take(SELECTED_LABELS_MAX + 1);
    let names = Vec::from_iter(names.map(<[u8]>::to_vec));
    require(names.len() <= SELECTED_LABELS_MAX, error!("reached max size for SELECT_LABELS"))?;
    require(!names.is_empty(), error!("SELECT_LABELS should have at least 1 parameter"))?;
    Ok(Some(names))
}

fn write_list(reply: &mut Reply<'_>, name: &str, texts: &[&[u8]]) {
    reply.map(1);
    reply.bulk(name.as_bytes());
    reply.array(texts.len());
    texts.iter().for_each(|text| reply.bulk(text));
}

fn text_of(CommandError(text): CommandError) -> String {
    String::from_utf8_lossy(&text).into()
}
