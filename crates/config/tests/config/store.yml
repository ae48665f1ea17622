# A configuration of Patroni in which only the store was replaced. Keys without an effect cause warnings.
scope: shop
namespace: /db/
name: shop-1
insecure: true

restapi:
  listen: 0.0.0.0:8008
  connect_address: shop-1:8008

raft:
  data_dir: /var/lib/howdah/raft
  self_addr: shop-1:7432
  partner_addrs: [shop-2:7432, shop-3:7432]

bootstrap:
  dcs:
    ttl: 30
    loop_wait: 10
    retry_timeout: 30
    maximum_lag_on_failover: 1048576
    master_start_timeout: 300
    synchronous_mode: false
    postgresql:
      use_pg_rewind: true
      use_slots: true
      parameters:
        wal_level: replica
        hot_standby: "on"
        wal_keep_segments: 8
        max_wal_senders: 10
        max_replication_slots: 10
        wal_log_hints: "on"
        archive_mode: "on"
        archive_timeout: 1800s
        archive_command: test ! -f ../archive/%f && cp %p ../archive/%f
        recovery_conf:
          restore_command: cp ../archive/%f %p

  initdb:
  - encoding: UTF8
  - data-checksums

  pg_hba:
  - host replication replicator 127.0.0.1/32 md5
  - host replication replicator shop-1/32 md5
  - host replication replicator shop-2/32 md5
  - host replication replicator shop-3/32 md5
  - host all all 0.0.0.0/0 md5

  users:
    admin:
      password: admin
      options:
        - createrole

postgresql:
  listen: 0.0.0.0:5432
  connect_address: shop-1:5432
  data_dir: /var/lib/postgresql/data
  bin_dir: /usr/lib/postgresql/15/bin
  pgpass: /tmp/pgpass
  authentication:
    replication:
      username: replicator
      password: first-password
    superuser:
      username: postgres
      password: second-password
  parameters:
    unix_socket_directories: '.'

tags:
    nofailover: false
    noloadbalance: false
    clonefrom: false
    nosync: false
