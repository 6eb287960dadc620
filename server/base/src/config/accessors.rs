//! Accessors for the later fields of [`Config`]. That type is released and cannot grow, so they are
//! in `Config::multicore`, whether or not they concern cores.

use std::sync::Arc;

use engine::keyspace::event_stream::EventStreams;
use engine::types::series::links::LinkTable;

use super::Config;
use super::totals::NodeTotals;

impl Config {
    pub fn cpus(&self) -> &[usize] {
        &self.multicore.cpus
    }

    #[inline]
    pub fn orders_writes(&self) -> bool {
        self.multicore.orders_writes
    }

    #[inline]
    pub fn client_move_threshold(&self) -> u32 {
        self.multicore.client_move_threshold
    }

    #[inline]
    pub fn event_streams(&self) -> &EventStreams {
        &self.multicore.event_streams
    }

    #[inline]
    pub fn series_links(&self) -> &Arc<LinkTable> {
        &self.multicore.series_links
    }

    pub fn totals(&self) -> &NodeTotals {
        &self.multicore.totals
    }

    pub fn join_checks_capacity(&self) -> bool {
        self.multicore.join_checks_capacity
    }

    /// Whether a new database begins incomplete, so that it serves no application.
    pub fn awaits_restore(&self) -> bool {
        self.multicore.awaits_restore
    }

    pub fn await_restore(&mut self) {
        self.multicore.awaits_restore = true;
    }

    /// The setting `polling`: whether a core polls for an event that it expects soon.
    #[inline]
    pub fn polls(&self) -> bool {
        self.multicore.polls
    }
}
