# Alert rules for Prometheus. The first one expects the job to be named quoring.
groups:
  - name: quoring
    rules:
      - alert: QuoringDown
        expr: up{job="quoring"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer at its metrics port."
      - alert: QuoringStuck
        expr: quoring_stuck_cores > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has a core that does not answer. Look at its log and its disk."
      - alert: QuoringNotReady
        expr: quoring_ready == 0 and quoring_loading == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} serves no clients. /readyz has the reason."
      - alert: QuoringStillLoading
        expr: quoring_loading == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} still loads its data, or waits for its cluster."
      - alert: QuoringRefusesWrites
        expr: quoring_writes_refused{state!="no"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses or holds writes: {{ $labels.state }}."
      - alert: QuoringNoLeader
        expr: quoring_leader == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows no leader. Nothing is acknowledged."
      - alert: QuoringShardsDown
        expr: quoring_shards_down > 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows no leader of some shards. quoring-ctl shards names them."
      - alert: QuoringNodeMissing
        expr: >-
          quoring_peer_link{state="down"} == 1
          and on (job, instance) quoring_role{state="master"} == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no link to node {{ $labels.node }}. The next loss may cost the majority."
      - alert: QuoringFollowerBehind
        expr: >-
          quoring_peer_entries_behind > 1000 and deriv(quoring_peer_entries_behind[5m]) > 0
          and on (job, instance, node) quoring_peer_link{state="up"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} leads, and node {{ $labels.node }} falls behind."
      - alert: QuoringScriptBusy
        expr: quoring_busy_shards > 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs a script that holds up clients. SCRIPT KILL undoes it."
      - alert: QuoringCheckpointFails
        expr: quoring_checkpoint_status{state="err"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot write checkpoints. Its log grows."
      - alert: QuoringDiskNearlyFull
        expr: >-
          quoring_disk_available_bytes < quoring_memory_dataset_bytes
          or predict_linear(quoring_disk_available_bytes[6h], 6 * 3600) < 0
          and quoring_disk_available_bytes offset 1h
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has less free disk space than its next checkpoints need, or will have none in six hours."
      - alert: QuoringMemoryNearlyFull
        expr: >-
          quoring_memory_led_used_bytes > 0.9 * (quoring_memory_led_max_bytes > 0)
          and on (job, instance) quoring_server_info{maxmemory_policy="noeviction"}
          unless on (job, instance) quoring_tiering_enabled == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses over 90 % of maxmemory. Writes get -OOM at 100 %."
      - alert: QuoringTieredMemoryFull
        expr: >-
          quoring_memory_used_bytes - quoring_memory_log_bytes > 0.99 * (quoring_memory_max_bytes > 0)
          and quoring_tiering_enabled == 1
          and on (job, instance) quoring_server_info{maxmemory_policy="noeviction"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses over 99 % of maxmemory despite tiering. Writes wait for the disk, or get -OOM."
      - alert: QuoringMemoryFarOverLimit
        expr: quoring_memory_dataset_bytes > 1.25 * (quoring_memory_max_bytes > 0)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} holds far more than maxmemory. As a primary's leader it evicts keys or refuses writes."
      - alert: QuoringEventsLost
        expr: increase(quoring_event_stream_lost_events_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has dropped keyspace events before their consumers had them."
      - alert: QuoringTieringUneven
        expr: >-
          quoring_tiering_enabled == 0
          and on (job) (quoring_tiered_cold_values > 0 and quoring_tiering_enabled == 1)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has tiering off, while other nodes have cold values. It may run out of memory."
      - alert: QuoringValuesUnreadable
        expr: quoring_tiered_unreadable_values > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has values that it can neither read nor repair. Their commands get -IOERR."
      - alert: QuoringValueWritesFail
        expr: increase(quoring_tiered_write_errors_total[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot write value files. Look at its log and its disk."
      - alert: QuoringColdReadsSlow
        expr: rate(quoring_tiered_read_microseconds_total[5m]) / rate(quoring_tiered_reads_total[5m]) > 10000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes over 10 ms on average to read a cold value."
      - alert: QuoringGarbageNotCleaned
        expr: >-
          quoring_tiered_garbage_bytes > 0.6 * quoring_tiered_file_bytes
          and quoring_tiered_garbage_bytes > 2^30 + 2^24 * quoring_shards
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has over 60 % of garbage in its value files. Cleaning needs free disk space and checkpoints."
      - alert: QuoringProcessTooLarge
        expr: quoring_memory_resident_bytes > 0.9 * quoring_memory_system_bytes
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses over 90 % of the machine's memory. The kernel may kill it."
      - alert: QuoringRefusesClients
        expr: increase(quoring_connections_rejected_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has reached maxclients."
      - alert: QuoringPauses
        expr: rate(quoring_turns_long_cpu_total[5m]) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs large commands that hold up other clients. SLOWLOG names them."
      - alert: QuoringCertificateExpires
        expr: quoring_tls_certificate_remaining_seconds < 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a certificate that expires within a week."
      - alert: QuoringStandbyBehind
        expr: quoring_standby_behind == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is a standby without recent data. quoring-ctl status says why."
      - alert: QuoringStandbyStalled
        expr: quoring_standby_status{state=~"failing|promoting"} == 1 or quoring_standby_switch_unfinished == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot follow its source, or has an unfinished promotion."
      - alert: QuoringSealed
        expr: quoring_standby_role{state="sealed"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses writes, because its standby was promoted."
      - alert: QuoringArchiveFails
        expr: quoring_archive_status{state="ok"} == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has an archive that fails or lacks a base. INFO archive says why."
      - alert: QuoringArchiveBehind
        # The second part is for servers that lack quoring_archive_behind.
        expr: >-
          quoring_archive_behind == 1
          or (quoring_archive_enabled == 1 unless quoring_archive_behind
          unless (quoring_archive_lag_seconds >= 0) <= 180)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no recent moment that can be restored. quoring-ctl status says why."
      - alert: QuoringArchiveOff
        expr: quoring_archive_enabled == 0 and max_over_time(quoring_archive_enabled[1d]) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} had an archive, and now runs without one."
      - alert: QuoringArchiveShrunk
        expr: quoring_archive_restorable_seconds < 0.4 * max_over_time(quoring_archive_restorable_seconds[6h])
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has lost most of its history. Check archive and archive-window."
      - alert: QuoringArchiveGap
        expr: delta(quoring_archive_gaps[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a new gap in its archive."
      - alert: QuoringRehearsalFailed
        expr: quoring_archive_rehearsal_status{state="failed"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has failed its rehearsal. A restore may fail too."
      - alert: QuoringRehearsalOverdue
        expr: time() - quoring_archive_rehearsal_timestamp_seconds > 8 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not rehearsed a restore for eight days."
      - alert: QuoringNeverRehearsed
        expr: >-
          max by (job) (quoring_archive_enabled == 1 and quoring_archive_enabled offset 8d == 1)
          unless on (job) max_over_time(quoring_archive_rehearsal_timestamp_seconds[8d]) > 0
        labels: { severity: warning }
        annotations:
          summary: "No node of {{ $labels.job }} rehearses a restore. Set archive-rehearse-every on one."
      - alert: QuoringSettingsDrift
        expr: quoring_settings_drift > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a file or flags with other values than the cluster's. quoring-ctl status names them."
      - alert: QuoringSettingsUnmet
        expr: quoring_settings_unmet > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} lacks the key, the password or the archive access that its cluster requires."
      - alert: QuoringSlowDisk
        expr: quoring_unfit_to_lead{state="slow_disk"} == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} avoids the lead, because its disk is far slower than the others'."
      - alert: QuoringRestartWouldFail
        expr: quoring_restart_obstacle{state!="none"} == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Do not restart {{ $labels.instance }}: its {{ $labels.state }} would fail. quoring-ctl status names the remedy."
      - alert: QuoringTokenChangeUnfinished
        expr: quoring_cluster_tokens > 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} still accepts an earlier cluster token. Give all nodes the same new one."
