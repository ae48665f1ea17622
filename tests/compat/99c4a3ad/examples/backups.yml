# A member with weekly full and daily incremental backups, as in docs/backups.md.
scope: main
name: n1
tls: { ca: /etc/howdah/tls/ca.crt, cert: /etc/howdah/tls/tls.crt, key: /etc/howdah/tls/tls.key }
raft:
  data_dir: /var/lib/howdah/raft
  self_addr: 10.0.0.1:7432
  partner_addrs: [10.0.0.2:7432, 10.0.0.3:7432]
postgresql:
  listen: 0.0.0.0:5432
  connect_address: 10.0.0.1:5432
  data_dir: /var/lib/howdah/data
backup:
  destination_path: /var/lib/howdah/backups
  host: n3
  full_schedule: "0 2 * * 0"
  schedule: "0 2 * * *"
  drill: "0 5 * * 0"
  retention_policy: 7d
  archive_timeout: 30min
  compression: gzip
  encryption: AES256
