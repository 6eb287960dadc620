//! Accessors for the released fields of `Config::multicore`, most of which do not concern cores.
//! New settings go into `options`.

use std::sync::Arc;

use engine::keyspace::event_stream::EventStreams;
use engine::types::series::links::LinkTable;

use super::Config;
use super::options::Options;
use super::totals::NodeTotals;

impl Config {
    #[inline]
    pub fn options(&self) -> &Options {
        &self.multicore.options
    }

    pub fn options_mut(&mut self) -> &mut Options {
        &mut self.multicore.options
    }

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

    /// Unconsumed events may take a quarter of the memory, unless the operator has lowered the
    /// streams' length.
    pub fn event_streams_within_memory(&self) -> EventStreams {
        let streams = *self.event_streams();
        let memory_bytes = match self.maxmemory_bytes {
            _ if streams.len_max < EventStreams::default().len_max => 0,
            0 => self.told.overrides.maxmemory_cap_bytes.unwrap_or(0),
            bytes => bytes,
        };
        EventStreams { unconsumed_bytes_max: memory_bytes as usize / 4, ..streams }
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
}
