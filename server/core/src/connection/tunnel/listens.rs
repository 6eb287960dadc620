//! A follower's record of whether its proxied client uses tracking or MONITOR at the leader.
//!
//! It changes when the leader's reply shows that such a command has run.

use engine::args::Args;
use engine::command::call::Run;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use faults::Fault;

use super::words::{TRACK, write_command};
use crate::connection::listener::{Mode, Tracking, parse_tracking};

#[derive(Debug, Default)]
pub struct UpstreamObserver {
    /// The options of CLIENT TRACKING ON, without its REDIRECT.
    pub(crate) tracking: Option<Tracking>,
    pub(crate) is_redirected: bool,
    pub monitors: bool,
    /// The leader has reported that invalidations are redirected to this client.
    pub is_target: bool,
    /// CLIENT CACHING applies to the next command sent to the leader.
    pub is_caching_given: bool,
}

impl UpstreamObserver {
    pub fn any(&self) -> bool {
        self.tracking.is_some() || self.monitors || self.is_target
    }

    /// Whether the client must be disconnected if its connection to the leader ends. Plain tracking
    /// can begin again, because one invalidation tells the client of all that it may have missed.
    pub(crate) fn is_bound(&self) -> bool {
        self.is_redirected || self.monitors || self.is_target
    }

    pub(crate) fn is_broadcast(&self) -> bool {
        self.tracking.as_ref().is_some_and(|tracking| tracking.mode == Mode::Broadcast)
    }

    /// Whether a command must be recorded after its reply, and not when it is sent.
    pub(crate) fn awaits_reply_to(spec: &CommandSpec) -> bool {
        matches!(spec.run, Run::Server(_))
            && (spec.is(Property::Monitors) || spec.is(Property::SetsTracking))
    }

    /// Records a proxied command.
    pub fn note(&mut self, spec: &CommandSpec, args: Args<'_>) {
        self.is_caching_given =
            spec.is(Property::SetsCaching) || self.is_caching_given && spec.keeps_caching();
        self.monitors |= spec.is(Property::Monitors);
        if spec.is(Property::SetsTracking)
            && let Ok((tracking, redirect)) = parse_tracking(args, self.tracking.as_ref())
        {
            self.is_redirected = tracking.is_some() && redirect.is_some();
            self.tracking = tracking;
        }
    }

    /// Encodes the command that turns tracking on at another leader. `is_caching_given`: CLIENT
    /// CACHING applies to the command that follows it.
    pub(super) fn write_tracking(&self, out: &mut Vec<u8>, is_caching_given: bool) {
        let Some(tracking) = &self.tracking else { return };
        let is_caching_given = is_caching_given && !Fault::CachingForgotten.is_injected();
        let mut words: Vec<&[u8]> = vec![TRACK, if is_caching_given { b"1" } else { b"0" }, b"on"];
        words.extend(match tracking.mode {
            Mode::Default => None,
            Mode::OptIn => Some(&b"optin"[..]),
            Mode::OptOut => Some(&b"optout"[..]),
            Mode::Broadcast => Some(&b"bcast"[..]),
        });
        words.extend(tracking.no_loop.then_some(&b"noloop"[..]));
        words.extend(tracking.prefixes.iter().flat_map(|prefix| [&b"prefix"[..], prefix]));
        write_command(out, words.into_iter());
    }
}
