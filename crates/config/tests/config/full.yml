# env HOWDAH_NAME=n7
# env HOWDAH_RAFT_PARTNER_ADDRS=10.0.0.2:7432,10.0.0.3:7432
# env HOWDAH_CONFIG=/somewhere
# env HOWDAH_TEST_ROOT=/var/tmp
scope: demo
profile: fast
insecure: true
user: pg
stop_timeout: 2min
handover_timeout: 7500ms
raft:
  data_dir: /var/lib/howdah/raft
  self_addr: n1.example.org:7432
restapi: { listen: "*:9008", connect_address: "10.0.0.1:9008" }
postgresql:
  listen: 127.0.0.1,10.0.0.1:5433
  connect_address: 10.0.0.1
  data_dir: /var/lib/postgresql/15/main
  bin_dir: /usr/lib/postgresql/15/bin
  authentication:
    superuser: { username: root_of_all }
    replication: { username: rep, password: one-secret }
    rewind: { username: rew, password: two-secret }
  parameters: { log_connections: true, work_mem: 64MB, pg_stat_statements.max: 5000, random_page_cost: 1.1 }
  pg_hba:
    - hostssl all all 10.0.0.0/8 scram-sha-256
bootstrap:
  dcs:
    ttl: 2500ms
    maximum_lag_on_failover: 16MB
    primary_start_timeout: 0
    synchronous_mode: off
    postgresql:
      use_pg_rewind: false
      use_slots: true
      parameters: { max_connections: 200 }
      pg_hba: [ host all all 10.0.0.0/8 scram-sha-256 ]
  initdb: [encoding: UTF8, locale: C.UTF-8, data-checksums]
tags: { nofailover: false, clonefrom: true, failover_priority: 5, datacentre: north }
