scope: demo
nmae: n1
profile: quick
ttl: 5
etcd:
  hosts: etcd:2379
raft:
  data_dir: /data/raft
  self_addr: 0.0.0.0:7432
  bind_addr: 0.0.0.0:7432
  partner_addrs: [n2, "n3:7432"]
restapi:
  listen: nowhere
postgresql:
  lsiten: 0.0.0.0:5432
  data_dir: /data
  bin_dir: bin
  parameters:
    max_connections: 0
    shared_buffers: 128KB
    wal_level: minimal
    work_mem: [1, 2]
    "bad name": 1
bootstrap:
  dcs:
    ttl: 1
    synchronous_mode: quorumm
    maximum_lag_on_failover: much
tags:
  nofailover: perhaps
  failover_priority: -1
