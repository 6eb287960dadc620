//! Downloads archive objects concurrently, and rebuilds shards from them.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result};
use archive::failure::Loss;
use archive::limits::OBJECT_BYTES;
use archive::object;
use archive::plan::Plan;
use archive::replay::Replay;
use archive::store::ObjectStore;
use engine::hash::Hasher64;
use engine::keyspace::Shard;
use indicatif::{ProgressBar, ProgressStyle};
use storage::archive::random_hasher;

use crate::ctl::memory::Space;
use crate::ctl::parallel;

/// Concurrent requests. Full-size objects then use 256 MiB.
const REQUESTS_MAX: usize = 16;
/// A request holds its object encrypted, compressed and expanded.
const REQUEST_BYTES: usize = 3 * OBJECT_BYTES;
const ATTEMPTS: u32 = 5;

pub struct Fetcher {
    pub store: Arc<dyn ObjectStore>,
    /// Caches downloads for a retry.
    pub cache: Option<Arc<dyn ObjectStore>>,
    pub megabytes_per_second: Option<NonZeroU32>,
}

impl Fetcher {
    pub fn restore(&self, plan: &Plan) -> Result<Vec<Box<Shard>>> {
        self.restore_with(plan, &random_hasher())
    }

    pub fn restore_with(&self, plan: &Plan, hasher: &Hasher64) -> Result<Vec<Box<Shard>>> {
        self.restore_within(&Space::default(), plan, hasher)
    }

    /// Keeps to the memory limit of `space`, so values may be cold.
    pub(crate) fn restore_within(
        &self,
        space: &Space,
        plan: &Plan,
        hasher: &Hasher64,
    ) -> Result<Vec<Box<Shard>>> {
        let new = |shard| Replay::new(plan, shard, &space.settings, hasher.clone());
        let mut replays: Vec<_> = (0..plan.images.len() as u16).map(new).collect();
        // Interleave the shards' parts, so that each batch has work for every thread.
        let mut parts: Vec<_> =
            plan.images.iter().flat_map(|image| image.parts.iter().enumerate()).collect();
        parts.sort_unstable();
        let names = parts.into_iter().map(|(_, name)| name.clone()).chain(plan.log_objects());
        self.read_within(space, "restoring", names, |objects| {
            let bodies = objects.into_iter().collect::<Result<Vec<_>, _>>()?;
            let apply =
                |replay: &mut Replay<'_>| bodies.iter().try_for_each(|body| replay.take(body));
            parallel::map(replays.iter_mut(), parallel::processors(), apply).collect()
        })?;
        let shards: Result<Vec<_>, _> = replays.into_iter().map(Replay::finish_split).collect();
        Ok(shards.map_err(Error::msg)?.into_iter().flatten().collect())
    }

    /// Passes the verified bodies to `on_batch` in order, in batches.
    pub fn read(
        &self,
        activity: &'static str,
        names: impl Iterator<Item = String>,
        on_batch: impl FnMut(Vec<archive::Result<Vec<u8>>>) -> archive::Result<()>,
    ) -> Result<()> {
        self.read_within(&Space::default(), activity, names, on_batch)
    }

    /// As [`Fetcher::read`], in batches that fit the memory limit of `space`.
    pub(crate) fn read_within(
        &self,
        space: &Space,
        activity: &'static str,
        mut names: impl Iterator<Item = String>,
        mut on_batch: impl FnMut(Vec<archive::Result<Vec<u8>>>) -> archive::Result<()>,
    ) -> Result<()> {
        let style = ProgressStyle::with_template("{msg} {wide_bar} {pos}/{len} objects {eta}")?;
        let count = names.size_hint().0 as u64;
        let bar = ProgressBar::new(count).with_style(style).with_message(activity);
        let concurrency = match space.settings.maxmemory_bytes as usize {
            _ if self.megabytes_per_second.is_some() => 1,
            0 => REQUESTS_MAX,
            bytes => (bytes / REQUEST_BYTES).clamp(1, REQUESTS_MAX),
        };
        loop {
            let next: Vec<String> = names.by_ref().take(concurrency).collect();
            if next.is_empty() {
                return Ok(());
            }
            on_batch(
                parallel::map(next.iter(), next.len(), |name| self.fetch_body(name)).collect(),
            )
            .map_err(Error::msg)?;
            bar.inc(next.len() as u64);
            let position = || format!("after {} of {count} objects", bar.position());
            space.check_not_full().with_context(position)?;
        }
    }

    fn fetch_body(&self, name: &str) -> archive::Result<Vec<u8>> {
        let cached = self.cache.as_ref().and_then(|cache| cache.get(name, None).ok()?);
        if let Some(Ok(body)) = cached.map(|bytes| object::body(name, &bytes)) {
            return Ok(body);
        }
        let (began, mut response) = (Instant::now(), self.store.get(name, None));
        for attempt in 1..ATTEMPTS {
            if response.is_err() {
                std::thread::sleep(Duration::from_millis(100 << attempt));
                response = self.store.get(name, None);
            }
        }
        let bytes = response?.ok_or_else(|| Loss::Missing.of_object(name))?;
        let body = object::body(name, &bytes)?;
        self.cache.iter().try_for_each(|cache| cache.create(name, &bytes).map(drop))?;
        if let Some(rate) = self.megabytes_per_second {
            let due = Duration::from_micros(bytes.len() as u64) / rate.get();
            std::thread::sleep(due.saturating_sub(began.elapsed()));
        }
        Ok(body)
    }
}
