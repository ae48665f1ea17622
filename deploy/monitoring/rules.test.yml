# promtool test rules rules.test.yml
# In each test, the alert is silent at the first time, and fires at the second.
rule_files: [rules.yml]
evaluation_interval: 1m
tests:
  - name: a failover does not page, but a long outage does
    interval: 15s
    input_series:
      - { series: 'howdah_writable{scope="main",name="n1"}', values: 1 1 0 1 1 1 0x8 }
    promql_expr_test:
      - { eval_time: 1m, expr: 'count(ALERTS{alertname="HowdahNoPrimary",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 3m, expr: 'count(ALERTS{alertname="HowdahNoPrimary",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: a standby cluster pages only without its standby leader
    interval: 1m
    input_series:
      - { series: 'howdah_writable{scope="main",name="n1"}', values: 0x8 }
      - { series: 'patroni_standby_leader{scope="main",name="n1"}', values: 1x4 0x3 }
    promql_expr_test:
      - { eval_time: 4m, expr: 'count(ALERTS{alertname="HowdahNoPrimary",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 7m, expr: 'count(ALERTS{alertname="HowdahNoPrimary",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: a cluster that disappears keeps paging
    interval: 1m
    input_series:
      - { series: 'howdah_epoch{scope="main",name="n1"}', values: 1x3 stale }
    promql_expr_test:
      - { eval_time: 3m, expr: 'count(ALERTS{alertname="HowdahClusterUnreachable",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 1h, expr: 'count(ALERTS{alertname="HowdahClusterUnreachable",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: two primaries, but not the overlap of two scrapes
    interval: 15s
    input_series:
      - { series: 'patroni_primary{scope="main",name="n1"}', values: 1x20 }
      - { series: 'patroni_primary{scope="main",name="n2"}', values: 0 1 0x5 1x12 }
    promql_expr_test:
      - { eval_time: 90s, expr: 'count(ALERTS{alertname="HowdahTwoPrimaries",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 4m, expr: 'count(ALERTS{alertname="HowdahTwoPrimaries",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: one member with a majority is enough
    interval: 1m
    input_series:
      - { series: 'howdah_raft_quorum{scope="main",name="n1"}', values: 0x5 }
      - { series: 'howdah_raft_quorum{scope="main",name="n2"}', values: 1 1 0x3 }
    promql_expr_test:
      - { eval_time: 1m, expr: 'count(ALERTS{alertname="HowdahQuorumLost",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 4m, expr: 'count(ALERTS{alertname="HowdahQuorumLost",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: no candidate, except in a cluster of one
    interval: 1m
    input_series:
      - { series: 'howdah_failover_candidates{scope="main",name="n1"}', values: 0x20 }
      - { series: 'howdah_members{scope="main",name="n1"}', values: 1x9 3x10 }
    promql_expr_test:
      - { eval_time: 9m, expr: 'count(ALERTS{alertname="HowdahNoFailoverCandidate",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 17m, expr: 'count(ALERTS{alertname="HowdahNoFailoverCandidate",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: a fenced member is not down
    interval: 1m
    input_series:
      - { series: 'howdah_member_up{scope="main",name="n1",member="n2"}', values: 0x6 }
      - { series: 'howdah_member_fenced{scope="main",name="n1",member="n2"}', values: 1x2 0x3 }
    promql_expr_test:
      - { eval_time: 2m, expr: 'count(ALERTS{alertname="HowdahMemberDown",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 5m, expr: 'count(ALERTS{alertname="HowdahMemberDown",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: a problem
    interval: 1m
    input_series:
      - { series: 'howdah_problem{scope="main",name="n1",code="pending_restart",member="n2",severity="warning"}', values: 1x7 }
      - { series: 'howdah_problem{scope="main",name="n1",code="maintenance",severity="warning"}', values: 1x7 }
    promql_expr_test:
      - { eval_time: 4m, expr: 'count(ALERTS{alertname="HowdahProblem",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 6m, expr: 'count(ALERTS{alertname="HowdahProblem",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: lag above 16 MB
    interval: 1m
    input_series:
      - { series: 'howdah_replication_replay_lag_bytes{scope="main",name="n1",member="n2"}', values: 16000000x3 17000000x4 }
    promql_expr_test:
      - { eval_time: 3m, expr: 'count(ALERTS{alertname="HowdahReplicationLag",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 7m, expr: 'count(ALERTS{alertname="HowdahReplicationLag",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: delay above 5 s
    interval: 1m
    input_series:
      - { series: 'howdah_replication_replay_lag_seconds{scope="main",name="n1"}', values: 5x3 6x4 }
    promql_expr_test:
      - { eval_time: 3m, expr: 'count(ALERTS{alertname="HowdahReplicationDelay",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 7m, expr: 'count(ALERTS{alertname="HowdahReplicationDelay",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: connections in all states count
    interval: 1m
    input_series:
      - { series: 'howdah_postgres_connections{scope="main",name="n1",state="active"}', values: 40x15 }
      - { series: 'howdah_postgres_connections{scope="main",name="n1",state="idle"}', values: 40x6 41x8 }
      - { series: 'howdah_postgres_connections_limit{scope="main",name="n1"}', values: 100x15 }
    promql_expr_test:
      - { eval_time: 6m, expr: 'count(ALERTS{alertname="HowdahHighConnectionUsage",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 13m, expr: 'count(ALERTS{alertname="HowdahHighConnectionUsage",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: a query of more than an hour
    interval: 1m
    input_series:
      - { series: 'howdah_postgres_longest_query_seconds{scope="main",name="n1"}', values: 0+60x70 }
    promql_expr_test:
      - { eval_time: 60m, expr: 'count(ALERTS{alertname="HowdahLongRunningQuery",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 68m, expr: 'count(ALERTS{alertname="HowdahLongRunningQuery",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: a volume above 80 %
    interval: 1m
    input_series:
      - { series: 'howdah_volume_free_bytes{scope="main",name="n1",volume="data"}', values: 21x6 19x8 }
      - { series: 'howdah_volume_size_bytes{scope="main",name="n1",volume="data"}', values: 100x15 }
    promql_expr_test:
      - { eval_time: 6m, expr: 'count(ALERTS{alertname="HowdahHighStorageUsage",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 13m, expr: 'count(ALERTS{alertname="HowdahHighStorageUsage",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: a volume that will be full
    interval: 5m
    input_series:
      - { series: 'howdah_volume_free_bytes{scope="main",name="n1",volume="data"}', values: 400x20 400-6x40 }
      - { series: 'howdah_volume_size_bytes{scope="main",name="n1",volume="data"}', values: 1000x61 }
    promql_expr_test:
      - { eval_time: 100m, expr: 'count(ALERTS{alertname="HowdahStorageFillsUp",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 280m, expr: 'count(ALERTS{alertname="HowdahStorageFillsUp",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: old transaction IDs
    interval: 1m
    input_series:
      - { series: 'howdah_postgres_xid_age{scope="main",name="n1"}', values: 200000000x6 1100000000x8 }
    promql_expr_test:
      - { eval_time: 6m, expr: 'count(ALERTS{alertname="HowdahWraparound",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 13m, expr: 'count(ALERTS{alertname="HowdahWraparound",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: a slot that retains WAL and is unused
    interval: 1m
    input_series:
      - { series: 'howdah_slot_retained_bytes{scope="main",name="n1",slot="a"}', values: 2000000000x70 }
      - { series: 'howdah_slot_active{scope="main",name="n1",slot="a"}', values: 1x35 0x34 }
    promql_expr_test:
      - { eval_time: 35m, expr: 'count(ALERTS{alertname="HowdahInactiveSlot",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 69m, expr: 'count(ALERTS{alertname="HowdahInactiveSlot",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: Howdah's archive
    interval: 1m
    input_series:
      - { series: 'howdah_wal_archive_pending_files{scope="main",name="n1"}', values: 0x11 3x8 }
      - { series: 'howdah_wal_archive_last_timestamp_seconds{scope="main",name="n1"}', values: 1x20 }
    promql_expr_test:
      - { eval_time: 11m, expr: 'count(ALERTS{alertname="HowdahArchivingFailed",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 19m, expr: 'count(ALERTS{alertname="HowdahArchivingFailed",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: archive_command
    interval: 1m
    input_series:
      - { series: 'howdah_wal_archive_failures_total{scope="main",name="n1"}', values: 0+1x25 }
      - { series: 'howdah_wal_archived_total{scope="main",name="n1"}', values: 0+1x10 10x14 }
    promql_expr_test:
      - { eval_time: 10m, expr: 'count(ALERTS{alertname="HowdahArchivingFailed",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 24m, expr: 'count(ALERTS{alertname="HowdahArchivingFailed",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: a gap
    interval: 1m
    input_series:
      - { series: 'howdah_wal_archive_gap{scope="main",name="n1"}', values: 0 1 }
    promql_expr_test:
      - { eval_time: 0m, expr: 'count(ALERTS{alertname="HowdahArchiveHasGap",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 1m, expr: 'count(ALERTS{alertname="HowdahArchiveHasGap",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: a backup of more than 25 hours
    interval: 5m
    input_series:
      - { series: 'howdah_backup_last_success_timestamp_seconds{scope="main",name="n1"}', values: 1x320 }
    promql_expr_test:
      - { eval_time: 24h, expr: 'count(ALERTS{alertname="HowdahBackupTooOld",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 26h, expr: 'count(ALERTS{alertname="HowdahBackupTooOld",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: no backup after 25 hours
    interval: 5m
    input_series:
      - { series: 'howdah_backup_last_success_timestamp_seconds{scope="main",name="n1"}', values: 0x320 }
    promql_expr_test:
      - { eval_time: 24h, expr: 'count(ALERTS{alertname="HowdahNoBackup",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 26h, expr: 'count(ALERTS{alertname="HowdahNoBackup",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: a drill fails after one has passed
    interval: 1m
    input_series:
      - { series: 'howdah_leader_drill_last_success_timestamp_seconds{scope="main",name="n1",drill="failover"}', values: 5 5 }
      - { series: 'howdah_leader_drill_last_failure_timestamp_seconds{scope="main",name="n1",drill="failover"}', values: 1 9 }
    promql_expr_test:
      - { eval_time: 0m, expr: 'count(ALERTS{alertname="HowdahDrillFailed",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 1m, expr: 'count(ALERTS{alertname="HowdahDrillFailed",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: the last drill is too old
    interval: 1m
    input_series:
      - { series: 'howdah_leader_drill_last_success_timestamp_seconds{scope="main",name="n1",drill="failover"}', values: 0 -3000000 }
    promql_expr_test:
      - { eval_time: 0m, expr: 'count(ALERTS{alertname="HowdahDrillOverdue",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 1m, expr: 'count(ALERTS{alertname="HowdahDrillOverdue",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: maintenance mode is forgotten
    interval: 5m
    input_series:
      - { series: 'patroni_is_paused{scope="main",name="n1"}', values: 1x52 }
    promql_expr_test:
      - { eval_time: 3h, expr: 'count(ALERTS{alertname="HowdahPausedTooLong",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 250m, expr: 'count(ALERTS{alertname="HowdahPausedTooLong",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: four changes of leader
    interval: 1m
    input_series:
      - { series: 'howdah_epoch{scope="main",name="n1"}', values: 1+1x5 }
    promql_expr_test:
      - { eval_time: 3m, expr: 'count(ALERTS{alertname="HowdahFrequentLeaderChanges",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 4m, expr: 'count(ALERTS{alertname="HowdahFrequentLeaderChanges",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: a certificate expires in 21 days
    interval: 1m
    input_series:
      - { series: 'howdah_certificate_expiry_timestamp_seconds{scope="main",name="n1",file="cert"}', values: 1814500x3 }
    promql_expr_test:
      - { eval_time: 1m, expr: 'count(ALERTS{alertname="HowdahCertificateExpires",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 3m, expr: 'count(ALERTS{alertname="HowdahCertificateExpires",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: the statistics are missing
    interval: 1m
    input_series:
      - { series: 'patroni_postgres_running{scope="main",name="n1"}', values: 1x15 }
      - { series: 'howdah_postgres_connections_limit{scope="main",name="n1"}', values: 97x6 stale }
    promql_expr_test:
      - { eval_time: 6m, expr: 'count(ALERTS{alertname="HowdahProbeOutdated",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 14m, expr: 'count(ALERTS{alertname="HowdahProbeOutdated",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: an election
    interval: 1m
    input_series:
      - { series: 'howdah_leader_changes_total{scope="main",name="n1",kind="election"}', values: 0 0 1 }
    promql_expr_test:
      - { eval_time: 1m, expr: 'count(ALERTS{alertname="HowdahFailover",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 2m, expr: 'count(ALERTS{alertname="HowdahFailover",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: transactions stop
    interval: 1m
    input_series:
      - { series: 'howdah_postgres_transactions_total{scope="main",name="n1",outcome="commit"}', values: 0+60000x120 7200000x30 }
    promql_expr_test:
      - { eval_time: 120m, expr: 'count(ALERTS{alertname="HowdahUnusualTransactionRate",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 145m, expr: 'count(ALERTS{alertname="HowdahUnusualTransactionRate",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: one alert for an error, however many members report it
    interval: 1m
    input_series:
      - { series: 'howdah_problem{scope="main",name="n1",code="volume_full",member="n1",severity="error"}', values: 1x3 }
      - { series: 'howdah_problem{scope="main",name="n2",code="volume_full",member="n1",severity="error"}', values: 1x3 }
      - { series: 'howdah_problem{scope="main",name="n2",code="unreachable",member="n1",severity="error"}', values: 1x3 }
    promql_expr_test:
      - { eval_time: 0m, expr: 'count(ALERTS{alertname="HowdahError",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 2m, expr: 'count(ALERTS{alertname="HowdahError",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: a separate proxy is down, and a member too
    interval: 1m
    input_series:
      - { series: 'up{job="a",instance="p"}', values: 1 1 0x5 }
      - { series: 'up{job="a",instance="m"}', values: 1 0x6 }
      - { series: 'howdah_proxy_connections{job="a",instance="p",scope="main",name="p"}', values: 1 1 stale }
      - { series: 'howdah_proxy_connections{job="a",instance="m",scope="main",name="n1"}', values: 1 stale }
      - { series: 'howdah_epoch{job="a",instance="m",scope="main",name="n1"}', values: 1 stale }
    promql_expr_test:
      - { eval_time: 2m, expr: 'count(ALERTS{alertname="HowdahProxyDown",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 4m, expr: 'count(ALERTS{alertname="HowdahProxyDown",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: a member cannot be scraped, and neither can another program
    interval: 1m
    input_series:
      - { series: 'up{job="pods",instance="other"}', values: 0x7 }
      - { series: 'up{job="pods",instance="m"}', values: 1 1 0x5 }
      - { series: 'howdah_epoch{job="pods",instance="m",scope="main",name="n1"}', values: 1 1 stale }
    promql_expr_test:
      - { eval_time: 3m, expr: 'count(ALERTS{alertname="HowdahTargetDown",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 5m, expr: 'count(ALERTS{alertname="HowdahTargetDown",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: a target has never responded
    interval: 1m
    input_series:
      - { series: 'up{job="howdah",instance="m"}', values: 0x5 }
    promql_expr_test:
      - { eval_time: 1m, expr: 'count(ALERTS{alertname="HowdahTargetDown",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 3m, expr: 'count(ALERTS{alertname="HowdahTargetDown",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: three suspensions
    interval: 1m
    input_series:
      - { series: 'howdah_suspensions_total{scope="main",name="n1"}', values: 0x60 1 2x5 3x5 }
    promql_expr_test:
      - { eval_time: 65m, expr: 'count(ALERTS{alertname="HowdahSuspensions",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 70m, expr: 'count(ALERTS{alertname="HowdahSuspensions",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: an unused slot on a small volume
    interval: 1m
    input_series:
      - { series: 'howdah_slot_retained_bytes{scope="main",name="n1",slot="a"}', values: 300000000x40 }
      - { series: 'howdah_slot_active{scope="main",name="n1",slot="a"}', values: 0x40 }
      - { series: 'howdah_volume_size_bytes{scope="main",name="n1",volume="data"}', values: 2000000000x40 }
    promql_expr_test:
      - { eval_time: 20m, expr: 'count(ALERTS{alertname="HowdahInactiveSlot",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 35m, expr: 'count(ALERTS{alertname="HowdahInactiveSlot",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: archive_command cannot be run
    interval: 1m
    input_series:
      - { series: 'howdah_wal_unarchived_seconds{scope="main",name="n1"}', values: 0+60x15 }
      - { series: 'patroni_primary{scope="main",name="n1"}', values: 1x15 }
    promql_expr_test:
      - { eval_time: 8m, expr: 'count(ALERTS{alertname="HowdahArchivingFailed",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 13m, expr: 'count(ALERTS{alertname="HowdahArchivingFailed",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
  - name: one member is cut off, and then its whole site
    interval: 1m
    input_series:
      - { series: 'howdah_site_lag_seconds{scope="main",name="d1",site="dr"}', values: 0+60x10 }
      - { series: 'howdah_site_lag_seconds{scope="main",name="n1",site="dr"}', values: 0x5 60+60x4 }
    promql_expr_test:
      - { eval_time: 5m, expr: 'count(ALERTS{alertname="HowdahSiteBehind",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 0 }] }
      - { eval_time: 8m, expr: 'count(ALERTS{alertname="HowdahSiteBehind",alertstate="firing"}) or vector(0)', exp_samples: [{ value: 1 }] }
