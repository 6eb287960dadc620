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
