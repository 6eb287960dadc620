//! A core's part in the continuous backup, and in following the backup of another database. The
//! crate `archive` has the formats and the uploads.
//!
//! - `archive`: polls all cores, takes cuts, and handles the results of uploads. Read first.
//! - `cuts`: consistent points with spread leaders. `final_cut`: the last writes at a shutdown.
//! - `standby`: applies another database's archive. `role`: primary or standby.

pub(crate) mod archive;
pub(crate) mod cuts;
pub(crate) mod final_cut;
pub(crate) mod role;
pub(crate) mod standby;
