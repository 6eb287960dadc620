//! The state of a standby, for INFO and STANDBY STATUS.

use archive::limits::LAG_MS_MAX;
use archive::standby::promotion::Status;
use archive::standby::role::Mode;

#[derive(Clone, Debug, Default)]
pub struct StandbyStats {
    pub status: Status,
    /// The source's time up to which all of this node's shards have applied its changes.
    pub time_ms: Option<i64>,
    pub is_loading: bool,
    pub applied_bytes: u64,
    /// Shards loaded from a base backup.
    pub shard_loads: u64,
    pub mismatches: u64,
    /// The source is a replicated copy, whose seal the primary would not see.
    pub is_source_replica: bool,
}

impl StandbyStats {
    pub fn info(&self, now_ms: i64) -> String {
        let StandbyStats { status, applied_bytes, shard_loads, mismatches, .. } = self;
        let Some(standby) = status.role.standby() else {
            let is_sealed = status.is_sealed || status.role.mode == Mode::Sealed;
            let role = if is_sealed { "sealed" } else { "primary" };
            return format!("# Standby\r\nstandby_role:{role}\r\n");
        };
        let state = match () {
            () if status.error.is_some() => "failing",
            () if self.is_loading || status.role.is_loading => "loading",
            () if standby.is_promoting() => "promoting",
            () => "following",
        };
        let lag_ms = self.time_ms.map(|time_ms| (now_ms - time_ms).max(0) as u64);
        let single_line = |text: &str| text.replace(char::is_control, " ");
        format!(
            "# Standby\r\nstandby_role:standby\r\nstandby_source:{}\r\nstandby_status:{state}\r\n\
             standby_lag_seconds:{}\r\nstandby_delay_seconds:{}\r\nstandby_behind:{}\r\n\
             standby_applied_bytes:{applied_bytes}\r\nstandby_shard_loads:{shard_loads}\r\n\
             standby_mismatches:{mismatches}\r\nstandby_last_error:{}\r\n\
             standby_switch_unfinished:{}\r\nstandby_source_is_replica:{}\r\n",
            single_line(&standby.source.location),
            lag_ms.map_or(-1.0, |ms| ms as f64 / 1000.0),
            status.delay_ms / 1000,
            u8::from(lag_ms.is_none_or(|ms| ms > status.delay_ms + LAG_MS_MAX)),
            single_line(status.error.as_deref().unwrap_or_default()),
            u8::from(
                status.awaits_new_primary || standby.is_promoting() && standby.switch.is_some()
            ),
            u8::from(self.is_source_replica),
        )
    }
}
