# A member with two stores, as in docs/second-store.md.
scope: main
name: n1
raft:
  members: [n1=10.0.0.1, n2=10.0.0.2, n3=10.0.0.3]
  password: tG7kq2Zr9xWb4Nc8Lm3Vd6Hs1Jf5Yp0A
  data_dir: /var/lib/howdah/raft
postgresql:
  data_dir: /var/lib/howdah/data
backup:
  destination_path: /mnt/backups
  retention_policy: 7d
  second:
    destination_path: /mnt/far-backups
    schedule: "0 3 * * 0"
    retention_policy: 90d
bootstrap:
  dcs:
    postgresql:
      pg_hba: [local all all peer, hostssl all all all scram-sha-256]
