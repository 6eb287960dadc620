//! Runs a function library's top-level code, which cannot pause.

use engine::args::Args;
use engine::error::CommandError;
use engine::reply::Protocol;
pub(super) use lua::functions::check;
use lua::functions::run_top_level;
pub use lua::functions::split_head;
use lua::{Host, Pace, Registered, Sandbox};

use super::log::Log;
use crate::context::Context;
use crate::long_jobs::timer::Timer;

/// The sandbox host for the libraries that one command loads. They share one `script-stall-limit`.
pub(super) struct TopLevelHost<'a> {
    context: &'a Context,
    log: &'a mut Log,
    /// `None` for a stored library.
    timer: Option<Timer>,
}

impl<'a> TopLevelHost<'a> {
    pub(super) fn new(context: &'a Context, log: &'a mut Log) -> TopLevelHost<'a> {
        TopLevelHost { context, log, timer: Some(Timer::new(0)) }
    }

    /// A stored library has ended once, and runs the same way again. A slower node or a lower limit
    /// must not make its functions fail.
    pub(super) fn without_limit(context: &'a Context, log: &'a mut Log) -> TopLevelHost<'a> {
        TopLevelHost { context, log, timer: None }
    }

    pub(super) fn run(
        &mut self,
        sandbox: &mut Sandbox,
        source: &[u8],
    ) -> Result<Registered, CommandError> {
        sandbox.set_version(self.context.config.discovery.version);
        run_top_level(sandbox, source, self)
    }
}

impl Host for TopLevelHost<'_> {
    /// Top-level code cannot call commands.
    fn call(&mut self, _: Args<'_>, _: Protocol, _: &mut Vec<u8>, _: bool) -> Pace {
        Pace::Stop
    }

    fn pace(&mut self, _: bool) -> Pace {
        match self.timer.as_mut().map_or(Pace::Go, |timer| timer.pace(self.context, false)) {
            Pace::Stop => Pace::Stop,
            Pace::Go | Pace::Pause => Pace::Go,
        }
    }

    fn can_spare(&self, bytes: usize) -> bool {
        (self.context.settings.can_spare)(bytes)
    }

    /// The clock and the seed are fixed, so that every core gets the same functions.
    fn clock_s(&mut self) -> f64 {
        0.0
    }

    fn seed(&mut self) -> u32 {
        0
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        self.log.write(self.context, level, text);
    }
}
