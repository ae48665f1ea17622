# Tests the alert rules that the chart renders for examples/small.yaml, as release pg in namespace db.
rule_files: [rules.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'howdah_writable{namespace="db",scope="pg"}', values: 0x10 }
      - { series: 'howdah_writable{namespace="other",scope="pg"}', values: 1x10 }
      - { series: 'howdah_writable{namespace="db",scope="other"}', values: 0x10 }
      - { series: 'howdah_postgres_connections{namespace="db",scope="pg",name="pg-1"}', values: 85x10 }
      - { series: 'howdah_postgres_connections{namespace="db",scope="pg",name="pg-2"}', values: 95x10 }
      - { series: 'howdah_postgres_connections_limit{namespace="db",scope="pg",name="pg-1"}', values: 100x10 }
      - { series: 'howdah_postgres_connections_limit{namespace="db",scope="pg",name="pg-2"}', values: 100x10 }
      - { series: 'howdah_volume_free_bytes{namespace="db",scope="pg"}', values: 1x10 }
      - { series: 'howdah_volume_size_bytes{namespace="db",scope="pg"}', values: 10x10 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing",namespace="db"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="HowdahNoPrimary",severity="critical"}', value: 1 }
          - { labels: '{alertname="HowdahHighConnectionUsage",severity="warning"}', value: 1 }
          - { labels: '{alertname="HowdahHighStorageUsage",severity="critical"}', value: 1 }
