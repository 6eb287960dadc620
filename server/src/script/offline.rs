//! The record of a library, made without a server.

use engine::args::Args;
use engine::error::CommandError;
use engine::reply::Protocol;
use engine::system::Edit;
use engine::system::library::Library;
use lua::{Host, Pace, Sandbox};

use super::top_level::{run_top_level, split_head};

/// About a second of plain Lua.
const QUESTIONS_MAX: u32 = 1_000_000;

pub fn record_of(source: &[u8]) -> Result<Edit, CommandError> {
    let registered = run_top_level(&mut Sandbox::default(), source, &mut Counting(0))?;
    let functions = registered.into_iter().map(|(declared, _)| declared).collect();
    Ok((split_head(source)?.0, Some(Library { source, functions }.encode().into())))
}

/// As the host of `top_level`, without clock and log.
struct Counting(u32);

impl Host for Counting {
    fn call(&mut self, _: Args<'_>, _: Protocol, _: &mut Vec<u8>, _: bool) -> Pace {
        Pace::Stop
    }

    fn pace(&mut self, _: bool) -> Pace {
        self.0 += 1;
        if self.0 < QUESTIONS_MAX { Pace::Go } else { Pace::Stop }
    }

    fn clock_s(&mut self) -> f64 {
        0.0
    }

    fn seed(&mut self) -> u32 {
        0
    }

    fn log(&mut self, _: u8, _: &[u8]) {}
}
