//! A follower's knowledge of what its client tracks or monitors at the leader.
//!
//! It is taken from the commands that are passed on, whatever their replies. A client that is
//! wrongly counted in is only disconnected at a failover.

use engine::args::Args;
use engine::command::spec::CommandSpec;

#[derive(Clone, Copy, Debug, Default)]
pub struct Listens {
    tracks: bool,
    pub monitors: bool,
    /// The leader has said that invalidations are redirected to this client.
    pub is_target: bool,
    /// CLIENT CACHING holds for the next command that the leader gets.
    pub is_caching_given: bool,
}

impl Listens {
    pub fn any(self) -> bool {
        self.tracks || self.monitors || self.is_target
    }

    /// Records a proxied command. A queued one may never run, so it switches nothing off.
    pub fn note(&mut self, spec: &CommandSpec, args: Args<'_>, is_queued: bool) {
        self.is_caching_given &= spec.keeps_caching();
        match spec.full_name {
            "monitor" => self.monitors |= !is_queued,
            "client|caching" => self.is_caching_given = !is_queued,
            "client|tracking" if args.is(2, "on") => self.tracks = true,
            "client|tracking" if args.is(2, "off") && args.len() == 3 => self.tracks &= is_queued,
            _ => {}
        }
    }
}
