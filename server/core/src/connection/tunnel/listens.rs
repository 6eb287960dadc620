//! A follower's record of whether its proxied client uses tracking or MONITOR at the leader.
//!
//! It changes when the leader's reply shows that such a command has run.

use engine::args::Args;
use engine::command::call::Run;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;

#[derive(Clone, Copy, Debug, Default)]
pub struct UpstreamObserver {
    pub(crate) is_tracking: bool,
    pub(crate) is_broadcast: bool,
    pub monitors: bool,
    /// The leader has reported that invalidations are redirected to this client.
    pub is_target: bool,
    /// CLIENT CACHING applies to the next command sent to the leader.
    pub is_caching_given: bool,
}

impl UpstreamObserver {
    pub fn any(self) -> bool {
        self.is_tracking || self.monitors || self.is_target
    }

    /// Whether a command must be recorded after its reply, and not when it is sent.
    pub(crate) fn awaits_reply_to(spec: &CommandSpec) -> bool {
        matches!(spec.run, Run::Server(_))
            && (spec.is(Property::Monitors) || spec.is(Property::SetsTracking))
    }

    /// Records a proxied command. One queued in MULTI may never run, so it switches nothing off.
    pub fn note(&mut self, spec: &CommandSpec, args: Args<'_>, is_queued: bool) {
        self.is_caching_given &= spec.keeps_caching();
        match spec.properties {
            properties if properties.has(Property::Monitors) => self.monitors |= !is_queued,
            properties if properties.has(Property::SetsCaching) => {
                self.is_caching_given = !is_queued
            }
            properties if properties.has(Property::SetsTracking) && args.is(2, "on") => {
                self.is_tracking = true;
                self.is_broadcast = (3..args.len()).any(|index| args.is(index, "bcast"));
            }
            properties
                if properties.has(Property::SetsTracking)
                    && args.is(2, "off")
                    && args.len() == 3 =>
            {
                self.is_tracking &= is_queued
            }
            _ => {}
        }
    }
}
