# One configuration for all members, as in docs/configuration.md, with notifications and drills.
scope: main
name: db3
raft:
  members: [db1.example.org, db2.example.org, db3=10.0.0.3:7432]
  password: tG7kq2Zr9xWb4Nc8Lm3Vd6Hs1Jf5Yp0A
  data_dir: /var/lib/howdah/raft
tls: { extra_hosts: [db.example.org] }
restapi: { patroni_version: 4.0.4 }
proxy: { read_write: 0.0.0.0:5000, stop_delay: 2s, drain_timeout: 10s }
postgresql:
  data_dir: /var/lib/howdah/data
  connect_address: ${NAME}.clients.example.org
notifications:
  url: https://alerts.example.org/howdah
drills:
  switchover: '0 10 * * 2'
  failover: '30 10 1 * *'
  time_zone: Europe/Madrid
backup:
  destination_path: s3://backups/main
  s3_credentials: { inherit_from_iam_role: true }
  s3_encryption: { kms_key_id: alias/backups }
  options:
    compress-level: 6
    repo1-storage-upload-chunk-size: 16MiB
bootstrap:
  database: shop
  dcs:
    synchronous_mode: quorum
    failover_after: 2s
    backup: { schedule: "0 2 * * *", drill: never, retention_policy: 4w }
