//! Staggers the checkpoints of a node's cores, which share one disk. Evenly hashed shards fall due
//! together, and their rate limits would add up. Checkpoints also yield to the log.

use base::limits::{
    CHECKPOINT_SLICE_BYTES, CHECKPOINT_WAIT_NS_MAX, CHECKPOINT_YIELDING_SLICE_BYTES,
};

use super::Checkpoints;
use crate::context::Context;

#[derive(Default)]
pub(super) struct Stagger {
    /// The device counts this core's checkpoint.
    pub is_counted: bool,
    waits_since_ns: Option<u64>,
}

impl Checkpoints {
    /// Whether a checkpoint that is merely due should wait for those of other cores.
    pub(super) fn awaits_other_cores(&mut self, context: &Context, shard: u16) -> bool {
        let threshold = self.threshold_bytes(shard, context.config.checkpoint_log_bytes);
        let can_wait = self.requested.is_empty()
            && !self.space.is_low
            && self.logged_bytes[usize::from(shard)] < threshold.saturating_add(threshold / 2);
        let is_crowded =
            can_wait && context.host.log_device().is_some_and(|it| !it.has_room_for_checkpoint());
        let (now_ns, since_ns) = (context.now.mono_ns, &mut self.stagger.waits_since_ns);
        *since_ns = is_crowded.then(|| since_ns.unwrap_or(now_ns));
        since_ns.is_some_and(|since_ns| now_ns < since_ns + CHECKPOINT_WAIT_NS_MAX)
    }

    /// The rate limit and slice size of a shard's checkpoint. It yields unless it is urgent.
    pub(super) fn pace(&self, context: &Context, shard: u16) -> (u64, usize) {
        let now_ns = context.now.mono_ns;
        // Requested checkpoints would run on all cores at once, whereas due ones take turns.
        let configured = match context.config.checkpoint_bytes_per_second {
            rate if self.requested.is_empty() => rate,
            rate => context.for_group(rate),
        };
        let rate = self.rate_limit(shard, configured);
        let may_yield = rate == configured && rate > 0;
        match context.host.log_device().filter(|it| may_yield && it.is_in_use(now_ns)) {
            Some(device) => (device.checkpoint_rate(rate), CHECKPOINT_YIELDING_SLICE_BYTES),
            None => (rate, CHECKPOINT_SLICE_BYTES),
        }
    }

    /// Tells the device that this core's checkpoint has begun or ended.
    #[inline]
    pub(super) fn report_activity(&mut self, context: &Context) {
        let is_active = self.active.is_some();
        if is_active != self.stagger.is_counted {
            self.stagger = Stagger { is_counted: is_active, waits_since_ns: None };
            context.host.log_device().inspect(|device| device.count_checkpoint(is_active));
        }
    }
}
