# For the profile `monitoring` of deploy/compose/compose.yaml.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [rules.yml]
scrape_configs:
  - job_name: howdah
    static_configs:
      - targets: ["n1:8008", "n2:8008", "n3:8008", "proxy:8008"]
