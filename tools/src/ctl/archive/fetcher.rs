//! Downloads archive objects concurrently, and rebuilds shards from them.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use archive::limits::OBJECT_BYTES;
use archive::plan::Plan;
use archive::replay::Replay;
use archive::selection::Selection;
use archive::store::ObjectStore;
use archive::{ErrorKind, object};
use engine::hash::Hasher64;
use engine::keyspace::Shard;
use engine::shared::SharedBytes;
use indicatif::{ProgressBar, ProgressStyle};

use crate::ctl::memory::Space;
use crate::ctl::parallel;

/// Concurrent requests. Full-size objects then use 256 MiB.
const REQUESTS_MAX: usize = 16;
/// A request holds its object encrypted, compressed and expanded.
const REQUEST_BYTES: usize = 3 * OBJECT_BYTES;
/// The downloads of a restore of some keys, whose memory must not grow with the database.
const SELECTION_BUDGET_BYTES: usize = 4 * REQUEST_BYTES;
const ATTEMPTS: u32 = 5;

pub(crate) struct Fetcher {
    pub store: Arc<dyn ObjectStore>,
    /// Caches downloads for a retry.
    pub cache: Option<Arc<dyn ObjectStore>>,
    pub megabytes_per_second: Option<NonZeroU32>,
}

impl Fetcher {
    pub(crate) fn restore_with(
        &self,
        plan: &Plan,
        hasher: &Hasher64,
    ) -> archive::Result<Vec<Box<Shard>>> {
        let shards = self.restore_within(&Space::default(), plan, hasher);
        shards.map_err(|error| error.downcast().unwrap_or_else(|it| format!("{it:#}").into()))
    }

    /// Keeps to the memory limit of `space`, so values may be cold.
    pub(crate) fn restore_within(
        &self,
        space: &Space,
        plan: &Plan,
        hasher: &Hasher64,
    ) -> Result<Vec<Box<Shard>>> {
        self.replay(space, plan, hasher, None)
    }

    /// The result lacks the shards that the selection does not need, and may have other keys too.
    pub(crate) fn restore_only(
        &self,
        space: &Space,
        plan: &Plan,
        hasher: &Hasher64,
        mut selection: Selection,
    ) -> Result<Vec<Box<Shard>>> {
        let is_untraced = |error: &archive::Error| error.kind() == ErrorKind::Untraced;
        match self.replay(space, plan, hasher, Some(&selection)) {
            Err(error) if error.downcast_ref().is_some_and(is_untraced) => {}
            result => return result,
        }
        let names = selection.objects_to_trace(plan).into_iter();
        let budget = budget_beside(plan, space).min(SELECTION_BUDGET_BYTES);
        self.read_in_batches(space, budget, "tracing renames", names, |bodies| {
            bodies.into_iter().try_for_each(|body| selection.trace(&body?))
        })?;
        self.replay(space, plan, hasher, Some(&selection))
    }

    fn replay(
        &self,
        space: &Space,
        plan: &Plan,
        hasher: &Hasher64,
        selection: Option<&Selection>,
    ) -> Result<Vec<Box<Shard>>> {
        let is_needed = |shard| selection.is_none_or(|it| it.needs_shard(plan, shard));
        let images = (0..).zip(&plan.images).filter(|(shard, _)| is_needed(*shard));
        let new = |shard| Replay::new(plan, shard, &space.settings, hasher.clone()).only(selection);
        let mut replays: Vec<_> = images.clone().map(|(shard, _)| new(shard)).collect();
        // Interleave the shards' parts, so that each batch has work for every thread.
        let mut parts: Vec<_> = images.flat_map(|(_, it)| it.parts.iter().enumerate()).collect();
        parts.sort_unstable();
        let names = parts.into_iter().map(|(_, name)| name.clone()).chain(plan.log_objects());
        let budget_max = selection.map_or(usize::MAX, |_| SELECTION_BUDGET_BYTES);
        let budget = budget_beside(plan, space).min(budget_max);
        self.read_in_batches(space, budget, "restoring", names, |objects| {
            let bodies = objects.into_iter().map(|body| body.map(SharedBytes::from));
            let bodies = bodies.collect::<Result<Vec<_>, _>>()?;
            let apply =
                |replay: &mut Replay<'_>| bodies.iter().try_for_each(|it| replay.take_shared(it));
            parallel::map(replays.iter_mut(), parallel::processors(), apply).collect()
        })?;
        let shards: Result<Vec<_>, _> = replays.into_iter().map(Replay::finish_split).collect();
        Ok(shards?.into_iter().flatten().collect())
    }

    /// As [`Fetcher::read_within`], in batches that fit beside the restored data of `plan`.
    pub(crate) fn read_beside(
        &self,
        plan: &Plan,
        activity: &'static str,
        names: impl Iterator<Item = String>,
        on_batch: impl FnMut(Vec<archive::Result<Vec<u8>>>) -> archive::Result<()>,
    ) -> Result<()> {
        let space = Space::default();
        self.read_in_batches(&space, budget_beside(plan, &space), activity, names, on_batch)
    }

    /// Passes the verified bodies to `on_batch` in order, in batches that fit the memory limit of
    /// `space`.
    pub(crate) fn read_within(
        &self,
        space: &Space,
        activity: &'static str,
        names: impl Iterator<Item = String>,
        on_batch: impl FnMut(Vec<archive::Result<Vec<u8>>>) -> archive::Result<()>,
    ) -> Result<()> {
        self.read_in_batches(space, budget_of(space), activity, names, on_batch)
    }

    /// The concurrent requests share `budget` bytes. An object that exceeds its share is requested
    /// again among fewer, and at last alone.
    fn read_in_batches(
        &self,
        space: &Space,
        budget: usize,
        activity: &'static str,
        mut names: impl Iterator<Item = String>,
        mut on_batch: impl FnMut(Vec<archive::Result<Vec<u8>>>) -> archive::Result<()>,
    ) -> Result<()> {
        let style = ProgressStyle::with_template("{msg} {wide_bar} {pos}/{len} objects {eta}")?;
        let count = names.size_hint().0 as u64;
        let bar = ProgressBar::new(count).with_style(style).with_message(activity);
        let concurrency_max = if self.megabytes_per_second.is_some() { 1 } else { REQUESTS_MAX };
        let mut concurrency = (budget / REQUEST_BYTES).clamp(1, concurrency_max);
        // An ordinary object ends with the record that crosses its nominal size.
        let share_of = |concurrency: usize| budget.max(REQUEST_BYTES) / 2 / concurrency;
        let mut queue: VecDeque<(String, Option<archive::Result<Vec<u8>>>)> = VecDeque::new();
        loop {
            let room = concurrency.saturating_sub(queue.len());
            queue.extend(names.by_ref().take(room).map(|name| (name, None)));
            if queue.is_empty() {
                return Ok(());
            }
            let bytes_max = (concurrency > 1).then(|| share_of(concurrency));
            let missing = queue.iter_mut().take(concurrency).filter(|(_, body)| body.is_none());
            parallel::map(missing, concurrency, |(name, body)| {
                *body = self.fetch_body(name, bytes_max).transpose();
            })
            .for_each(drop);
            let fetched_count = queue.iter().take_while(|(_, body)| body.is_some()).count();
            let bodies = Vec::from_iter(queue.drain(..fetched_count).filter_map(|(_, body)| body));
            let largest = bodies.iter().flatten().map(Vec::len).max().unwrap_or(0);
            if bodies.len() < concurrency && !queue.is_empty() {
                concurrency /= 2;
            } else if largest < share_of(2 * concurrency) {
                concurrency = concurrency_max.min(2 * concurrency);
            }
            bar.inc(bodies.len() as u64);
            on_batch(bodies)?;
            // The allocator would keep a large object's pages, and put the next one beside them.
            if largest > share_of(1) {
                runtime::process::give_back();
            }
            let position = || format!("after {} of {count} objects", bar.position());
            space.check_not_full().with_context(position)?;
        }
    }

    /// `None` if the object or its body has `bytes_max` or more.
    fn fetch_body(&self, name: &str, bytes_max: Option<usize>) -> archive::Result<Option<Vec<u8>>> {
        let get = |store: &dyn ObjectStore| store.get(name, bytes_max.map(|bytes| bytes as u64));
        let expand = |bytes: &[u8]| match bytes_max {
            Some(max) if bytes.len() >= max || object::body_len(name, bytes)? >= max => Ok(None),
            _ => object::body(name, bytes).map(Some),
        };
        let cached = self.cache.as_ref().and_then(|cache| get(&**cache).ok()?);
        if let Some(Ok(body)) = cached.map(|bytes| expand(&bytes)) {
            return Ok(body);
        }
        let (began, mut response) = (Instant::now(), get(&*self.store));
        for attempt in 1..ATTEMPTS {
            if response.is_err() {
                std::thread::sleep(Duration::from_millis(100 << attempt));
                response = get(&*self.store);
            }
        }
        let bytes = response?.ok_or_else(|| archive::Error::missing(name))?;
        let Some(body) = expand(&bytes)? else { return Ok(None) };
        self.cache.iter().try_for_each(|cache| cache.create(name, &bytes).map(drop))?;
        if let Some(rate) = self.megabytes_per_second {
            let due = Duration::from_micros(bytes.len() as u64) / rate.get();
            std::thread::sleep(due.saturating_sub(began.elapsed()));
        }
        Ok(Some(body))
    }
}

/// A restore must fit the memory that the server had, which is more than its data.
fn budget_beside(plan: &Plan, space: &Space) -> usize {
    let data_bytes: u64 = plan.images.iter().map(|image| image.payload_bytes).sum();
    budget_of(space).min(data_bytes as usize / 4)
}

/// The memory for concurrent requests.
fn budget_of(space: &Space) -> usize {
    match space.settings.maxmemory_bytes as usize {
        0 => REQUESTS_MAX * REQUEST_BYTES,
        bytes => bytes.min(REQUESTS_MAX * REQUEST_BYTES),
    }
}
