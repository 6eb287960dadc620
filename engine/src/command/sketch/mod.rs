//! The commands of cuckoo filters, count-min sketches, top-k sketches and t-digests.
//!
//! - `count_min`, `cuckoo`, `t_digest`, `top_k`: the commands of each type.
//! - `cuckoo_filter`, `heavy_keeper`: the algorithms of two of them.
//! - `draft`: turns the changes of a command into an edit.

pub(super) mod count_min;
pub(super) mod cuckoo;
mod cuckoo_filter;
mod draft;
mod heavy_keeper;
pub(super) mod t_digest;
pub(super) mod top_k;
