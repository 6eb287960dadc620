//! Bounds the time and the memory that merging a query's results takes, and stops a cancelled one.
//!
//! Invariant: memory that grows with the number of rows is reserved before it is allocated.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::aggregate::OVER_BUDGET;
use crate::limits::{HEADROOM_BYTES, MEMORY_CHECK_BYTES, RESULT_BYTES_MAX};
use crate::request::Request;
use crate::{Budget, Result};

pub const CANCELLED: &str = "The query was cancelled: its client has closed the connection";
pub const NO_MEMORY: &str = "OOM not enough memory for this operation, which has changed nothing";

/// The reservations of all merges in progress, in units of `MEMORY_CHECK_BYTES`. Merges that check
/// at the same moment would otherwise each count on the same free memory.
static RESERVED_UNITS: AtomicUsize = AtomicUsize::new(0);

/// One merge's part of `RESERVED_UNITS`.
#[derive(Default)]
struct Reservation {
    units: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.units > 0 {
            RESERVED_UNITS.fetch_sub(self.units, Ordering::Relaxed);
        }
    }
}

/// Connects a request to the server that runs it.
#[derive(Debug)]
pub(crate) struct Control {
    is_cancelled: AtomicBool,
    can_spare: fn(usize) -> bool,
}

impl Default for Control {
    fn default() -> Control {
        Control { is_cancelled: false.into(), can_spare: |_| true }
    }
}

impl Request {
    /// `can_spare` says whether the process has room for a buffer of that size to grow. It judges
    /// by the memory that is really free, so all queries and commands share one budget.
    pub fn with_memory_check(mut self, can_spare: fn(usize) -> bool) -> Request {
        self.control.can_spare = can_spare;
        self
    }

    /// Fails unless work that holds `bytes` may grow further.
    pub fn check_memory(&self, bytes: usize) -> Result<()> {
        let has_room = (self.control.can_spare)(bytes.max(HEADROOM_BYTES));
        if has_room { Ok(()) } else { Err(NO_MEMORY.into()) }
    }

    /// Stops a merge that runs on another thread.
    pub fn cancel(&self) {
        self.control.is_cancelled.store(true, Ordering::Relaxed);
    }
}

pub struct Meter<'a> {
    request: &'a Request,
    pub(crate) budget: &'a mut Budget,
    /// The size of the values that the pipeline has computed.
    computed_bytes: usize,
    reserved_bytes: usize,
    reservation: Reservation,
}

impl<'a> Meter<'a> {
    pub fn new(request: &'a Request, budget: &'a mut Budget) -> Meter<'a> {
        Meter {
            request,
            budget,
            computed_bytes: 0,
            reserved_bytes: 0,
            reservation: Reservation::default(),
        }
    }

    /// Call before allocating `bytes`.
    pub fn reserve(&mut self, bytes: usize) -> Result<()> {
        if self.request.control.is_cancelled.load(Ordering::Relaxed) {
            return Err(CANCELLED.into());
        }
        self.reserved_bytes = self.reserved_bytes.saturating_add(bytes);
        let added = self.reserved_bytes / MEMORY_CHECK_BYTES - self.reservation.units;
        if added == 0 {
            return Ok(());
        }
        self.reservation.units += added;
        let total = RESERVED_UNITS.fetch_add(added, Ordering::Relaxed) + added;
        self.request.check_memory(total.saturating_mul(MEMORY_CHECK_BYTES))
    }

    /// Accounts for work that computes `bytes` of new values.
    pub(crate) fn charge(&mut self, ns: usize, bytes: usize) -> Result<()> {
        self.budget.spend(ns + bytes);
        self.computed_bytes += bytes;
        match () {
            () if self.budget.is_spent() => Err(OVER_BUDGET.into()),
            () if self.computed_bytes > RESULT_BYTES_MAX => Err(crate::scan::too_large()),
            () => self.reserve(bytes),
        }
    }
}
