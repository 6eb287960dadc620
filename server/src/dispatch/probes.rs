//! A core's answers to the metrics port. They change nothing, and count as no command.

use crate::admin::info::{all_sections, info_text};
use crate::core::Core;
use crate::metrics::probe::{Asked, Probe, Told};

impl Core {
    #[cold]
    pub(crate) fn on_probe(&mut self, Probe { asked, reply }: Probe) {
        let Core { context, store, replication, pubsub, .. } = &*self;
        reply(match asked {
            Asked::Readiness => Told::Readiness(replication.why_not_ready(context)),
            Asked::Snapshot => Told::Snapshot(Box::new(self.snapshot())),
            Asked::Info(sum) => {
                let text = info_text(context, store, replication, pubsub, &sum, &all_sections());
                Told::Info(text, sum)
            }
        });
    }
}
