# A member of a standby cluster, as in docs/standby-clusters.md.
scope: main
name: n1
raft:
  members: [n1=10.0.0.1, n2=10.0.0.2, n3=10.0.0.3]
  password: tG7kq2Zr9xWb4Nc8Lm3Vd6Hs1Jf5Yp0A
  data_dir: /var/lib/howdah/raft
postgresql:
  data_dir: /var/lib/howdah/data
  authentication:
    replication: { username: migrate, password: migrate-today }
bootstrap:
  dcs:
    standby_cluster: { host: "10.9.0.1,10.9.0.2", port: 5432, primary_slot_name: migration }
