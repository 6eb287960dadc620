//! One list of all deliberate bugs, whichever crate declares them, and one way to plant them.

use std::panic::{AssertUnwindSafe, catch_unwind};

use engine::keyspace::event_stream::{self, EventFault};
use engine::types::{TYPES, UNLOGGED_TYPE};
use replication::fault::{ExtraFault, Fault};

#[derive(Clone, Copy, Debug)]
pub(crate) enum AnyFault {
    Released(Fault),
    Extra(ExtraFault),
    /// The engine does not depend on `replication`, so it declares these faults itself.
    #[cfg_attr(not(test), expect(dead_code, reason = "only tests plant these"))]
    Event(EventFault),
}

impl AnyFault {
    /// The first line of the violation or panic of a run with this fault planted.
    pub fn failure_of<O>(self, run: impl FnOnce() -> Result<O, String>) -> Option<String> {
        let failure = match self.plant_in(|| catch_unwind(AssertUnwindSafe(run))) {
            Ok(result) => result.err()?,
            Err(panic) => {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let text = text.or(panic.downcast_ref::<&str>().copied());
                format!("panic: {}", text.unwrap_or_default())
            }
        };
        Some(failure.lines().next().unwrap_or_default().to_owned())
    }

    /// Enables the bug on this thread during `run`.
    pub fn plant_in<T>(self, run: impl FnOnce() -> T) -> T {
        match self {
            AnyFault::Released(fault) => {
                plant_released(Some(fault));
                let result = run();
                plant_released(None);
                result
            }
            AnyFault::Extra(fault) => fault.plant_in(run),
            AnyFault::Event(fault) => {
                event_stream::PLANTED.set(Some(fault));
                let result = run();
                event_stream::PLANTED.set(None);
                result
            }
        }
    }
}

/// Some released faults lie in the engine, which has a switch for each kind of them.
fn plant_released(fault: Option<Fault>) {
    replication::fault::plant(fault);
    let category = match fault {
        Some(Fault::JsonEditUnlogged) => "json",
        Some(Fault::BloomEditUnlogged) => "bloom",
        Some(Fault::SuggestionEditUnlogged) => "search",
        Some(Fault::SketchEditUnlogged) => "cms",
        Some(Fault::SeriesEditUnlogged) => "timeseries",
        _ => "",
    };
    event_stream::SKIPS_LOG.set(fault == Some(Fault::EventUnlogged));
    engine::tier::KEEPS_REFERENCES.set(fault == Some(Fault::ReferenceKept));
    UNLOGGED_TYPE.set(TYPES.iter().find(|kind| kind.category == category).map(|kind| kind.id));
}
