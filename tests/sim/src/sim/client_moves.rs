//! Sockets that move between a simulated node's cores. They keep their ids, and the rest of the
//! simulator goes on addressing their first core.

use std::collections::{BTreeMap, BTreeSet};

use base::config::Config;
use base::machine::io::{ConnId, Machine};
use server_core::core::Core;

use crate::features::Selection;

/// With some seeds, a client moves after its first command for another core. Like ordering, that is
/// off for the planted faults of other layers.
pub(crate) fn configure(config: &mut Config, seed: u64, features: Selection) {
    if seed % 13 >= 8 && !features.is_unordered {
        config.client_move_threshold = 1;
    }
}

#[derive(Default)]
pub(super) struct MovedSockets {
    cores: BTreeMap<ConnId, u16>,
    /// Target core, socket and client id.
    in_transit: Vec<(u16, ConnId, u64)>,
    /// By the core that input was addressed to: the cores that got it.
    redirections: BTreeMap<u16, BTreeSet<u16>>,
}

impl MovedSockets {
    pub(super) fn begin(&mut self, conn: ConnId, to: u16, client_id: u64) {
        self.cores.insert(conn, to);
        self.in_transit.push((to, conn, client_id));
    }

    pub(crate) fn on_closed(&mut self, conn: ConnId) {
        self.cores.remove(&conn);
    }

    /// The core that gets a socket's input.
    pub(super) fn route(&mut self, conn: ConnId, addressed: u16) -> u16 {
        let core = self.cores.get(&conn).copied().unwrap_or(addressed);
        if core != addressed {
            self.redirections.entry(addressed).or_default().insert(core);
        }
        core
    }

    /// The cores that need a turn for input that was addressed to this one.
    pub(crate) fn take_wakeups(&mut self, addressed: u16) -> impl Iterator<Item = u16> {
        self.redirections.remove(&addressed).into_iter().flatten()
    }

    pub(super) fn deliver(&mut self, id: u16, core: &mut Core) {
        for (_, conn, client_id) in self.in_transit.extract_if(.., |it| it.0 == id) {
            core.on_client_moved(conn, client_id);
        }
    }
}

#[cfg(test)]
mod tests;
