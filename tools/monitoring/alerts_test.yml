# Run by: promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 5m
tests:
  - name: the archive is behind, off or shorter
    interval: 5m
    input_series:
      - { series: 'quoring_archive_enabled{job="well"}', values: 1x4 }
      - { series: 'quoring_archive_behind{job="well"}', values: 0x4 }
      - { series: 'quoring_archive_behind{job="behind"}', values: 1x4 }
      - { series: 'quoring_archive_enabled{job="older-well"}', values: 1x4 }
      - { series: 'quoring_archive_lag_seconds{job="older-well"}', values: 60x4 }
      - { series: 'quoring_archive_enabled{job="older-behind"}', values: 1x4 }
      - { series: 'quoring_archive_lag_seconds{job="older-behind"}', values: 200x4 }
      - { series: 'quoring_archive_enabled{job="older-empty"}', values: 1x4 }
      - { series: 'quoring_archive_enabled{job="never-on"}', values: 0x4 }
      - { series: 'quoring_archive_enabled{job="off"}', values: 1 0x3 }
      - { series: 'quoring_archive_restorable_seconds{job="well"}', values: 900 800x3 }
      - { series: 'quoring_archive_restorable_seconds{job="shrunk"}', values: 900 9x3 }
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuoringArchiveBehind",job="behind"}', value: 1 }
          - { labels: '{alertname="QuoringArchiveBehind",job="older-behind"}', value: 1 }
          - { labels: '{alertname="QuoringArchiveBehind",job="older-empty"}', value: 1 }
          - { labels: '{alertname="QuoringArchiveOff",job="off"}', value: 1 }
          - { labels: '{alertname="QuoringArchiveShrunk",job="shrunk"}', value: 1 }
  - name: the disk is short, or fills
    interval: 5m
    input_series:
      - { series: 'quoring_disk_available_bytes{job="well"}', values: 9000-1x24 }
      - { series: 'quoring_disk_available_bytes{job="short"}', values: 90x24 }
      - { series: 'quoring_disk_available_bytes{job="filling"}', values: 9000-200x24 }
      - { series: 'quoring_memory_dataset_bytes{job="well"}', values: 100x24 }
      - { series: 'quoring_memory_dataset_bytes{job="short"}', values: 100x24 }
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuoringDiskNearlyFull",job="short"}', value: 1 }
          - { labels: '{alertname="QuoringDiskNearlyFull",job="filling"}', value: 1 }
  - name: nobody rehearses
    interval: 5m
    input_series:
      - { series: 'quoring_archive_enabled{job="well"}', values: 1x2400 }
      - { series: 'quoring_archive_behind{job="well"}', values: 0x2400 }
      - { series: 'quoring_archive_enabled{job="never"}', values: 1x2400 }
      - { series: 'quoring_archive_behind{job="never"}', values: 0x2400 }
      - { series: 'quoring_archive_rehearsal_timestamp_seconds{job="well"}', values: 1+300x2400 }
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 8d1h
        exp_samples:
          - { labels: '{alertname="QuoringNeverRehearsed",job="never"}', value: 1 }
  - name: settings and tokens differ
    interval: 5m
    input_series:
      - { series: 'quoring_settings_drift{job="a"}', values: 1x13 }
      - { series: 'quoring_settings_unmet{job="a"}', values: 1x13 }
      - { series: 'quoring_cluster_tokens{job="a"}', values: 2x13 }
      - { series: 'quoring_cluster_tokens{job="well"}', values: 1x13 }
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - { labels: '{alertname="QuoringSettingsDrift",job="a"}', value: 1 }
          - { labels: '{alertname="QuoringSettingsUnmet",job="a"}', value: 1 }
          - { labels: '{alertname="QuoringTokenChangeUnfinished",job="a"}', value: 1 }
  - name: a key file is overwritten, and a switch is left unfinished
    interval: 5m
    input_series:
      - { series: 'quoring_restart_obstacle{job="a",state="encryption_key"}', values: 1x3 }
      - { series: 'quoring_restart_obstacle{job="well",state="none"}', values: 1x3 }
      - { series: 'quoring_standby_switch_unfinished{job="b"}', values: 1x3 }
    promql_expr_test:
      - expr: count without (alertstate, severity, state) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuoringRestartWouldFail",job="a"}', value: 1 }
          - { labels: '{alertname="QuoringStandbyStalled",job="b"}', value: 1 }
  - name: a standby lags or fails, and its primary is sealed
    interval: 5m
    input_series:
      - { series: 'quoring_standby_behind{job="a"}', values: 1x3 }
      - { series: 'quoring_standby_status{job="a",state="failing"}', values: 1x3 }
      - { series: 'quoring_standby_role{job="b",state="sealed"}', values: 1x3 }
      - { series: 'quoring_standby_status{job="well",state="following"}', values: 1x3 }
    promql_expr_test:
      - expr: count without (alertstate, severity, state) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuoringStandbyBehind",job="a"}', value: 1 }
          - { labels: '{alertname="QuoringStandbyStalled",job="a"}', value: 1 }
          - { labels: '{alertname="QuoringSealed",job="b"}', value: 1 }
  - name: memory at 97 % is normal with tiering
    interval: 1m
    input_series:
      - { series: 'quoring_server_info{job="well",maxmemory_policy="noeviction"}', values: 1x70 }
      - { series: 'quoring_tiering_enabled{job="well"}', values: 1x70 }
      - { series: 'quoring_memory_led_used_bytes{job="well"}', values: 97x70 }
      - { series: 'quoring_memory_led_max_bytes{job="well"}', values: 100x70 }
      - { series: 'quoring_memory_used_bytes{job="well"}', values: 106x70 }
      - { series: 'quoring_memory_log_bytes{job="well"}', values: 9x70 }
      - { series: 'quoring_memory_max_bytes{job="well"}', values: 100x70 }
      - { series: 'quoring_server_info{job="full",maxmemory_policy="noeviction"}', values: 1x70 }
      - { series: 'quoring_tiering_enabled{job="full"}', values: 1x70 }
      - { series: 'quoring_memory_used_bytes{job="full"}', values: 109x70 }
      - { series: 'quoring_memory_log_bytes{job="full"}', values: 9x70 }
      - { series: 'quoring_memory_max_bytes{job="full"}', values: 100x70 }
      - { series: 'quoring_server_info{job="plain",maxmemory_policy="noeviction"}', values: 1x70 }
      - { series: 'quoring_tiering_enabled{job="plain"}', values: 0x70 }
      - { series: 'quoring_memory_led_used_bytes{job="plain"}', values: 97x70 }
      - { series: 'quoring_memory_led_max_bytes{job="plain"}', values: 100x70 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="QuoringTieredMemoryFull",job="full"}', value: 1 }
          - { labels: '{alertname="QuoringMemoryNearlyFull",job="plain"}', value: 1 }
  - name: a node is far over its limit, and events are lost
    interval: 1m
    input_series:
      - { series: 'quoring_memory_dataset_bytes{job="a"}', values: 130x70 }
      - { series: 'quoring_memory_dataset_bytes{job="well"}', values: 110x70 }
      - { series: 'quoring_memory_max_bytes{job="a"}', values: 100x70 }
      - { series: 'quoring_memory_max_bytes{job="well"}', values: 100x70 }
      - { series: 'quoring_event_stream_lost_events_total{job="a"}', values: 0x65 1x4 }
      - { series: 'quoring_event_stream_lost_events_total{job="well"}', values: 3x70 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="QuoringMemoryFarOverLimit",job="a"}', value: 1 }
          - { labels: '{alertname="QuoringEventsLost",job="a"}', value: 1 }
  - name: value files fail, and one node lacks tiering
    interval: 1m
    input_series:
      - { series: 'quoring_tiered_unreadable_values{job="a"}', values: 1x70 }
      - { series: 'quoring_tiered_unreadable_values{job="well"}', values: 0x70 }
      - { series: 'quoring_tiered_write_errors_total{job="a"}', values: 0+1x70 }
      - { series: 'quoring_tiered_write_errors_total{job="well"}', values: 3x70 }
      - { series: 'quoring_tiered_reads_total{job="a"}', values: 0+10x70 }
      - { series: 'quoring_tiered_reads_total{job="well"}', values: 0+10x70 }
      - { series: 'quoring_tiered_read_microseconds_total{job="a"}', values: 0+200000x70 }
      - { series: 'quoring_tiered_read_microseconds_total{job="well"}', values: 0+2000x70 }
      - { series: 'quoring_tiered_file_bytes{job="a"}', values: 9e9x70 }
      - { series: 'quoring_tiered_file_bytes{job="well"}', values: 9e9x70 }
      - { series: 'quoring_tiered_garbage_bytes{job="a"}', values: 6e9x70 }
      - { series: 'quoring_tiered_garbage_bytes{job="well"}', values: 4e9x70 }
      - { series: 'quoring_shards{job="a"}', values: 4x70 }
      - { series: 'quoring_shards{job="well"}', values: 4x70 }
      - { series: 'quoring_tiered_cold_values{job="a"}', values: 5x70 }
      - { series: 'quoring_tiered_cold_values{job="well"}', values: 0x70 }
      - { series: 'quoring_tiering_enabled{job="a"}', values: 1x70 }
      - { series: 'quoring_tiering_enabled{job="well"}', values: 1x70 }
      - { series: 'quoring_tiering_enabled{job="a",instance="2"}', values: 0x70 }
      - { series: 'quoring_tiering_enabled{job="well",instance="2"}', values: 0x70 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="QuoringValuesUnreadable",job="a"}', value: 1 }
          - { labels: '{alertname="QuoringValueWritesFail",job="a"}', value: 1 }
          - { labels: '{alertname="QuoringColdReadsSlow",job="a"}', value: 1 }
          - { labels: '{alertname="QuoringGarbageNotCleaned",job="a"}', value: 1 }
          - { labels: '{alertname="QuoringTieringUneven",job="a"}', value: 1 }
