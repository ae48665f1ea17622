# Alerts for Prometheus. docs/alerts.md explains them, and rules.test.yml tests them.
groups:
  - name: howdah-critical
    rules:
      # An ordinary failover ends long before this fires.
      - alert: HowdahNoPrimary
        expr: max by (scope) (howdah_writable) == 0 unless max by (scope) (patroni_standby_leader) == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.scope }}: not accepting writes"
          action: "howdah list; howdah explain"
      # A cluster that is down exports no metrics, so no other rule can fire.
      - alert: HowdahClusterUnreachable
        expr: count by (scope) (last_over_time(howdah_epoch[1d])) unless count by (scope) (howdah_epoch)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.scope }}: no member responds"
          action: "run howdah doctor on each member"
      - alert: HowdahTwoPrimaries
        expr: sum by (scope) (patroni_primary) > 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.scope }}: {{ $value }} primaries"
          action: "run howdah list on each member"
      - alert: HowdahQuorumLost
        expr: max by (scope) (howdah_raft_quorum) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.scope }}: no member can reach a majority"
          action: "start the missing members; if they are lost, howdah recover --dry-run"
      - alert: HowdahNoFailoverCandidate
        expr: >-
          max by (scope) (howdah_failover_candidates) == 0
          and on (scope) max by (scope) (howdah_members) > 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.scope }}: no member could take over"
          action: "howdah list"
      - alert: HowdahMemberDown
        expr: >-
          max by (scope, member) (howdah_member_up or howdah_witness_up) == 0
          unless on (scope, member) max by (scope, member) (howdah_member_fenced) == 1
          unless on (scope, member) howdah_problem{code="copying"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.scope }}: {{ $labels.member }} is down"
          action: "howdah doctor"
      - alert: HowdahSiteBehind
        expr: min by (scope, site) (howdah_site_lag_seconds) > 10
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.scope }}: site {{ $labels.site }} is behind"
          action: "howdah list; check the link between the sites"
      # The codes that are left out have a rule of their own.
      - alert: HowdahError
        expr: >-
          max by (scope, member, code)
          (howdah_problem{severity="error", code!~"unreachable|not_writable|commits_wait|not_created|backup_overdue"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.scope }}: {{ $labels.code }}{{ with $labels.member }} on {{ . }}{{ end }}"
          action: "howdah doctor shows the problem and its remedy"
      # A separate proxy has the metrics of a proxy, but no epoch.
      - alert: HowdahProxyDown
        expr: >-
          group by (job, instance, scope, name) (last_over_time(howdah_proxy_connections[1d]))
          and on (job, instance) up == 0
          unless on (job, instance) last_over_time(howdah_epoch[1d])
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.scope }}: the proxy {{ $labels.name }} at {{ $labels.instance }} does not respond"
          action: "start howdah proxy there; its clients cannot connect"
      - alert: HowdahHighStorageUsage
        expr: 1 - howdah_volume_free_bytes / howdah_volume_size_bytes > 0.8
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.scope }}: the {{ $labels.volume }} volume of {{ $labels.name }} is {{ $value | humanizePercentage }} full"
          action: "free some space, or enlarge the volume"
      # For daily backups.
      - alert: HowdahBackupTooOld
        expr: time() - (max by (scope) (howdah_backup_last_success_timestamp_seconds) > 0) > 25 * 3600
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.scope }}: the last backup is {{ $value | humanizeDuration }} old"
          action: "howdah backup list; howdah backup run"
      - alert: HowdahNoBackup
        expr: >-
          max by (scope) (howdah_backup_last_success_timestamp_seconds) == 0
          unless max by (scope) (patroni_standby_leader) == 1
        for: 25h
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.scope }}: no backup has ever succeeded"
          action: "howdah backup list"
  - name: howdah-warning
    rules:
      - alert: HowdahProblem
        expr: >-
          max by (scope, member, code)
          (howdah_problem{severity="warning", code!~"maintenance.*|fenced|unreachable|voters_missing|no_candidate|copying"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: {{ $labels.code }}{{ with $labels.member }} on {{ . }}{{ end }}"
          action: "howdah doctor shows the problem and its remedy"
      # The second part finds a target that has not responded for a day, by the name of its job.
      - alert: HowdahTargetDown
        expr: >-
          group by (job, instance, scope, name) (last_over_time(howdah_epoch[1d])) and on (job, instance) up == 0
          or on (job, instance)
          (up{job=~".*howdah.*"} == 0 unless on (job, instance) last_over_time(howdah_proxy_connections[1d]))
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped, so alerts can be missing"
          action: "see the error on the page Targets of Prometheus; howdah list shows whether the member is running"
      - alert: HowdahSuspensions
        expr: sum by (scope) (increase(howdah_suspensions_total[1h])) > 2.5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: PostgreSQL was suspended three times or more within an hour"
          action: "howdah history -e; repair the network, or raise failover_after"
      - alert: HowdahReplicationLag
        expr: max by (scope, member) (howdah_replication_replay_lag_bytes) > 16 * 1024 * 1024
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: {{ $labels.member }} is {{ $value | humanize1024 }}B behind"
          action: "howdah list -e"
      - alert: HowdahReplicationDelay
        expr: howdah_replication_replay_lag_seconds > 5
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: {{ $labels.name }} is {{ $value | humanizeDuration }} behind"
          action: "look for long queries and a slow disk on this member"
      - alert: HowdahHighConnectionUsage
        expr: sum without (state) (howdah_postgres_connections) / howdah_postgres_connections_limit > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: {{ $labels.name }} uses {{ $value | humanizePercentage }} of its connections"
          action: "end idle sessions, use a pooler, or raise max_connections with howdah edit-config"
      - alert: HowdahLongRunningQuery
        expr: howdah_postgres_longest_query_seconds > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: a query on {{ $labels.name }} has been running for {{ $value | humanizeDuration }}"
          action: "find it in pg_stat_activity"
      - alert: HowdahStorageFillsUp
        expr: >-
          predict_linear(howdah_volume_free_bytes[6h], 86400) < 0
          and howdah_volume_free_bytes / howdah_volume_size_bytes < 0.5
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: the {{ $labels.volume }} volume of {{ $labels.name }} will be full within a day"
          action: "find out what grows: a table, a replication slot, or WAL that is not archived"
      - alert: HowdahWraparound
        expr: max by (scope) (howdah_postgres_xid_age) > 1e9 or max by (scope) (howdah_postgres_multixact_age) > 1e9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: vacuum has not frozen rows for {{ $value | humanize }} transactions; writes stop at 2.1G"
          action: "howdah doctor names what holds it back"
      - alert: HowdahInactiveSlot
        expr: >-
          (howdah_slot_retained_bytes > 1024 * 1024 * 1024 or howdah_slot_retained_bytes
          > on (scope, name) group_left max by (scope, name) (howdah_volume_size_bytes{volume="data"}) / 10)
          and howdah_slot_active == 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: the unused slot {{ $labels.slot }} on {{ $labels.name }} retains {{ $value | humanize1024 }}B"
          action: "start its consumer, or drop the slot"
      # The first part applies to Howdah's archive, and the others to archive_command.
      - alert: HowdahArchivingFailed
        expr: >-
          (min by (scope) (howdah_wal_archive_pending_files) > 0
          and on (scope) time() - max by (scope) (howdah_wal_archive_last_timestamp_seconds) > 300)
          or max by (scope) (increase(howdah_wal_archive_failures_total[5m]) > 0
          and increase(howdah_wal_archived_total[5m]) == 0)
          or max by (scope) (howdah_wal_unarchived_seconds and on (scope, name) patroni_primary == 1) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: WAL is not being archived"
          action: "howdah doctor"
      - alert: HowdahArchiveHasGap
        expr: max by (scope) (howdah_wal_archive_gap) == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: the WAL archive has a gap"
          action: "howdah backup run --full"
      - alert: HowdahDrillFailed
        expr: >-
          max by (scope) (howdah_drill_last_failure_timestamp_seconds > howdah_drill_last_success_timestamp_seconds)
          or max by (scope) (howdah_leader_drill_last_failure_timestamp_seconds
          unless howdah_leader_drill_last_failure_timestamp_seconds < howdah_leader_drill_last_success_timestamp_seconds)
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: the last drill has failed"
          action: "howdah history; howdah backup list"
      # For monthly drills. It applies only after the first one.
      - alert: HowdahDrillOverdue
        expr: >-
          time() - (max by (scope) (howdah_drill_last_success_timestamp_seconds) > 0) > 32 * 86400
          or time() - max by (scope) (howdah_leader_drill_last_success_timestamp_seconds) > 32 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: the last drill was {{ $value | humanizeDuration }} ago"
          action: "howdah backup drill; howdah drill switchover"
      - alert: HowdahPausedTooLong
        expr: max by (scope) (patroni_is_paused) == 1
        for: 4h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: maintenance mode is still on, so there is no automatic failover"
          action: "howdah resume"
      - alert: HowdahFrequentLeaderChanges
        expr: max by (scope) (changes(howdah_epoch[1h])) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: {{ $value }} changes of leader within an hour"
          action: "howdah history -e"
      # Members renew their certificates 30 days before they expire.
      - alert: HowdahCertificateExpires
        expr: >-
          howdah_certificate_expiry_timestamp_seconds{file="cert"} - time() < 21 * 86400
          or howdah_certificate_expiry_timestamp_seconds{file="ca"} - time() < 60 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: the {{ $labels.file }} file of {{ $labels.name }} expires in {{ $value | humanizeDuration }}"
          action: "howdah pki status"
      - alert: HowdahProbeOutdated
        expr: patroni_postgres_running == 1 unless howdah_postgres_connections_limit
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.scope }}: {{ $labels.name }} cannot read the statistics of PostgreSQL, so alerts can be missing"
          action: "howdah doctor"
  - name: howdah-info
    rules:
      - record: scope:howdah_postgres_transactions:rate5m
        expr: sum by (scope) (rate(howdah_postgres_transactions_total[5m]))
      - alert: HowdahFailover
        expr: max by (scope) (increase(howdah_leader_changes_total{kind="election"}[10m])) > 0
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.scope }}: a leader was elected"
          action: "howdah history -e"
      - alert: HowdahUnusualTransactionRate
        expr: >-
          abs(scope:howdah_postgres_transactions:rate5m - avg_over_time(scope:howdah_postgres_transactions:rate5m[1d] offset 1h))
          > 4 * stddev_over_time(scope:howdah_postgres_transactions:rate5m[1d] offset 1h) + 10
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.scope }}: the rate of transactions differs from the last day by {{ $value | humanize }} per second"
          action: "compare it with the dashboard"
