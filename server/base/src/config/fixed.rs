//! Redis and Valkey settings that have a fixed value in Quoring. CONFIG shows them and accepts that
//! value. Any other value is rejected, or ignored in a `redis.conf`.

/// A setting with its one value.
pub struct Fixed {
    pub name: &'static str,
    pub value: &'static str,
    /// Advice for an operator who wants another value.
    pub instead: &'static str,
}

impl Fixed {
    /// The error message for any other value.
    fn error_message(&self) -> String {
        match self.instead {
            "" => format!("this server has '{}' only", self.value),
            instead => format!("this server has '{}' only: {instead}", self.value),
        }
    }
}

/// Settings that Redis accepts only at startup.
pub(crate) const IMMUTABLE: &[&str] = &[
    "always-show-logo",
    "daemonize",
    "enable-module-command",
    "enable-protected-configs",
    "io-threads",
    "io-threads-do-reads",
    "logfile",
    "pidfile",
    "rdbchecksum",
    "replicaof",
    "set-proc-title",
    "slaveof",
    "socket-mark-id",
    "supervised",
    "syslog-enabled",
    "ts-num-threads",
];

/// Case-insensitive.
pub fn find(name: &str) -> Option<&'static Fixed> {
    FIXED.iter().find(|fixed| fixed.name.eq_ignore_ascii_case(name))
}

/// Accepts the fixed value, and explains why any other is rejected.
pub fn take(name: &str, value: &str) -> Result<(), String> {
    let fixed = find(name).ok_or("unknown option")?;
    let is_fixed_value = fixed.value.eq_ignore_ascii_case(value)
        || fixed.value.contains('.')
            && value.parse::<f64>().is_ok_and(|it| Ok(it) == fixed.value.parse());
    if is_fixed_value { Ok(()) } else { Err(fixed.error_message()) }
}

macro_rules! fixed {
    ($($name:literal = $value:literal $(: $instead:expr)?;)*) => {
        &[$(Fixed { name: $name, value: $value, instead: concat!($($instead)?) }),*]
    };
}

pub static FIXED: &[Fixed] = fixed! {
    "active-defrag-cycle-us" = "500": "a slice takes 0.2 to 1 ms";
    "active-expire-effort" = "1": "keys are removed when they expire";
    "activerehashing" = "yes";
    "always-show-logo" = "no";
    "aof-load-truncated" = "yes": "a torn end of the log was never acknowledged";
    "aof-timestamp-enabled" = "no": "the log takes the place of the AOF";
    "aof-use-rdb-preamble" = "no": "the log takes the place of the AOF";
    "array-slice-size" = "4096": "the pages of an array adapt to its elements";
    "array-sparse-kmax" = "10": "the pages of an array adapt to its elements";
    "array-sparse-kmin" = "5": "the pages of an array adapt to its elements";
    "auto-aof-rewrite-percentage" = "100": "the log is compacted automatically";
    "bf-error-rate" = "0.01": "BF.RESERVE and BF.INSERT set it for each filter";
    "bf-expansion-factor" = "2": "BF.RESERVE and BF.INSERT set it for each filter";
    "bf-initial-size" = "100": "BF.RESERVE and BF.INSERT set it for each filter";
    "bf.bloom-capacity" = "100": "BF.RESERVE and BF.INSERT set it for each filter";
    "bf.bloom-expansion" = "2": "BF.RESERVE and BF.INSERT set it for each filter";
    "bf.bloom-fp-rate" = "0.01": "BF.RESERVE and BF.INSERT set it for each filter";
    "bf.bloom-tightening-ratio" = "0.5";
    "bind-source-addr" = "": "the system chooses it";
    "cf-bucket-size" = "2": "CF.RESERVE sets it for each filter";
    "cf-expansion-factor" = "1": "CF.RESERVE sets it for each filter";
    "cf-initial-size" = "1024": "CF.RESERVE sets it for each filter";
    "cf-max-expansions" = "32": "give CF.RESERVE a larger capacity";
    "cf-max-iterations" = "20": "CF.RESERVE sets it for each filter";
    "cluster-allow-reads-when-down" = "no": "clients that send READONLY ask for it";
    "cluster-replica-no-failover" = "no": "quoring-ctl drain keeps a node from leading";
    "cluster-require-full-coverage" = "yes": "each slot is served while its shard has a leader";
    "cluster-slave-no-failover" = "no": "quoring-ctl drain keeps a node from leading";
    "cluster-slot-stats-enabled" = "no": "only the keys of a slot are counted";
    "crash-memcheck-enabled" = "no";
    "daemonize" = "no": "have systemd or another supervisor run it";
    "dynamic-hz" = "no": "no timer depends on it";
    "enable-module-command" = "no";
    "enable-protected-configs" = "no";
    "hz" = "10": "no timer depends on it";
    "io-threads" = "1": "--cores says how many threads there are";
    "io-threads-do-reads" = "no": "--cores says how many threads there are";
    "jemalloc-bg-thread" = "no";
    "lazyfree-lazy-eviction" = "yes";
    "lazyfree-lazy-expire" = "yes";
    "lazyfree-lazy-server-del" = "yes";
    "lazyfree-lazy-user-del" = "yes";
    "lazyfree-lazy-user-flush" = "yes";
    "logfile" = "": "the log goes to standard error";
    "masterauth" = "";
    "masteruser" = "";
    "min-replicas-to-write" = "0": "in a cluster each write waits for a majority";
    "min-slaves-to-write" = "0": "in a cluster each write waits for a majority";
    "no-appendfsync-on-rewrite" = "no": "the log is always synced";
    "oom-score-adj" = "no";
    "pidfile" = "": "none is written; INFO has process_id";
    "rdbchecksum" = "yes";
    "rdbcompression" = "yes";
    "repl-disable-tcp-nodelay" = "no";
    "replica-announced" = "yes";
    "replica-ignore-disk-write-errors" = "no";
    "replica-ignore-maxmemory" = "yes": "the leader evicts for all nodes";
    "replica-lazy-flush" = "yes";
    "replica-priority" = "100": "quoring-ctl drain keeps a node from leading";
    "replicaof" = "": "--nodes or --join form a cluster";
    "save" = "": "checkpoints are automatic, and BGSAVE forces one";
    "search-bm25std-tanh-factor" = "4": "a query can name it";
    "search-default-scorer" = "BM25STD": "a query can name its SCORER";
    "search-ext-load" = "": "extensions cannot be loaded";
    "search-min-phonetic-term-len" = "3";
    "search-min-stem-len" = "4";
    "search-multi-text-slop" = "100";
    "search-on-timeout" = "fail": "a query never returns a part of its results";
    "set-proc-title" = "no";
    "shutdown-on-sigint" = "default";
    "shutdown-on-sigterm" = "default";
    "slave-ignore-maxmemory" = "yes": "the leader evicts for all nodes";
    "slave-lazy-flush" = "yes";
    "slave-priority" = "100": "quoring-ctl drain keeps a node from leading";
    "slaveof" = "": "--nodes or --join form a cluster";
    "socket-mark-id" = "0";
    "stop-writes-on-bgsave-error" = "no": "the log has every write";
    "supervised" = "no";
    "syslog-enabled" = "no": "the log goes to standard error";
    "tls-client-cert-file" = "": "nodes show tls-cert-file to each other";
    "tls-client-key-file" = "": "nodes use tls-key-file with each other";
    "tls-client-key-file-pass" = "": "nodes use tls-key-file with each other";
    "tls-dh-params-file" = "": "keys are exchanged on elliptic curves";
    "tls-session-cache-size" = "20480": "clients keep their sessions, as tickets";
    "ts-chunk-size-bytes" = "4096": "TS.CREATE and TS.ADD set it for each series";
    "ts-compaction-policy" = "": "TS.CREATERULE creates rules";
    "ts-duplicate-policy" = "block": "TS.CREATE and TS.ADD set it for each series";
    "ts-encoding" = "compressed": "TS.CREATE and TS.ADD set it for each series";
    "ts-ignore-max-time-diff" = "0": "TS.CREATE and TS.ADD set it for each series";
    "ts-ignore-max-val-diff" = "0.000000": "TS.CREATE and TS.ADD set it for each series";
    "ts-num-threads" = "3": "--cores says how many threads there are";
    "ts-retention-policy" = "0": "TS.CREATE and TS.ADD set it for each series";
    "vset-force-single-threaded-execution" = "no": "only large commands run on threads";
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn other_values_are_rejected_with_advice() {
        let mut config = Config::default();
        for Fixed { name, value, .. } in FIXED {
            assert_eq!(config.set(&name.to_uppercase(), value), Ok(()), "{name}");
        }
        let refused = config.set("save", "900 1").unwrap_err();
        let expected = "this server has '' only: checkpoints are automatic, and BGSAVE forces one";
        assert_eq!(refused, expected);
        let refused = config.set("masteruser", "x").unwrap_err();
        assert_eq!(refused, "this server has '' only");
    }

    #[test]
    fn a_file_cannot_change_the_defaults_of_series_and_filters() {
        let take = |name, value| crate::config::redis_conf::take(name, value, &|_| false);
        assert!(
            take("ts-duplicate-policy", "BLOCK").and(take("ts-ignore-max-val-diff", "0")).is_ok()
        );
        assert!(take("ts-retention-policy", "9").or(take("bf-error-rate", "0.1")).is_err());
    }
}
