//! The settings of defragmentation, with Redis's names.

use super::row::Change::Always;
use super::row::Set::Text;
use super::row::Setting;
use super::values::{memory, number, put, switch, yes_no};

pub(super) static DEFRAG: &[Setting] = &[
    Setting::new(
        "activedefrag",
        "yes|no",
        "Move data out of sparsely used memory pages",
        |c| yes_no(c.defrag.is_on),
        Text(|c, v| put(&mut c.defrag.is_on, switch(v))),
    )
    .changes(Always),
    Setting::new(
        "active-defrag-ignore-bytes",
        "BYTES",
        "Waste below which nothing is moved, beyond 10 MiB a core",
        |c| c.defrag.ignored_bytes.to_string(),
        Text(|c, v| put(&mut c.defrag.ignored_bytes, memory(v, 1, i64::MAX as u64))),
    )
    .changes(Always),
    Setting::new(
        "active-defrag-threshold-lower",
        "PERCENT",
        "Waste, as a part of used memory, at which defragmentation starts",
        |c| c.defrag.threshold_lower.to_string(),
        Text(|c, v| put(&mut c.defrag.threshold_lower, number(v, 0, 1000))),
    )
    .changes(Always),
    Setting::new(
        "active-defrag-threshold-upper",
        "PERCENT",
        "Waste at which it uses `active-defrag-cycle-max`",
        |c| c.defrag.threshold_upper.to_string(),
        Text(|c, v| put(&mut c.defrag.threshold_upper, number(v, 0, 1000))),
    )
    .changes(Always),
    Setting::new(
        "active-defrag-cycle-min",
        "PERCENT",
        "Its part of each core's time at the lower threshold",
        |c| c.defrag.cycle_min.to_string(),
        Text(|c, v| put(&mut c.defrag.cycle_min, number(v, 1, 99))),
    )
    .changes(Always),
    Setting::new(
        "active-defrag-cycle-max",
        "PERCENT",
        "Its part of each core's time at the upper threshold",
        |c| c.defrag.cycle_max.to_string(),
        Text(|c, v| put(&mut c.defrag.cycle_max, number(v, 1, 99))),
    )
    .changes(Always),
    Setting::new(
        "active-defrag-max-scan-fields",
        "COUNT",
        "Allocations examined without a pause; at most 10,000 take effect",
        |c| c.defrag.step_allocations.to_string(),
        Text(|c, v| put(&mut c.defrag.step_allocations, number(v, 1, i64::MAX))),
    )
    .changes(Always),
];
