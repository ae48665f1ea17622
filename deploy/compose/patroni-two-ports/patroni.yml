# The comments explain each difference from the file for Patroni.
scope: postgres-cluster

# Replaces `etcd` and `namespace`. A member's `name` is the host name of its container, so PATRONI_NAME is not needed.
raft:
  members: [patroni-master, patroni-replica1, patroni-replica2]

restapi:
  listen: 0.0.0.0:8008
  connect_address: ${NAME}:8008
  # Added, because requests through a published port do not come from the member's own machine.
  anonymous: [health, metrics, questions]

# Replaces `archive_command` and `restore_command`: ../wal_archive was another directory on each member, so no archive
# was complete after a failover. `howdah backup list` shows the backups, which are taken daily.
backup:
  destination_path: /backups
  archive_timeout: 1800s

bootstrap:
  dcs:
    # Without `ttl: 30`, a failover takes 5 s instead of 30. `loop_wait` and `retry_timeout` are not needed.
    maximum_lag_on_failover: 1048576
    master_start_timeout: 300
    # Without `synchronous_mode: false`, a failover loses no acknowledged commit.
    postgresql:
      use_pg_rewind: true
      use_slots: true
      # Howdah itself switches `hot_standby` and `wal_log_hints` on.
      parameters:
        wal_level: replica
        wal_keep_size: 128MB # was `wal_keep_segments: 8`, which PostgreSQL 13 has replaced
        max_wal_senders: 10
        max_replication_slots: 10
  initdb:
    - encoding: UTF8
    - data-checksums
  # Howdah writes the lines for the members' replication. The local lines had the method `trust`.
  pg_hba:
    - local all all md5
    - local replication all peer
    - host all all 0.0.0.0/0 md5
  # `users`, which Patroni 4 has also dropped, is now in initdb/roles.sql.

# Howdah finds `bin_dir`, and manages `pgpass` and `unix_socket_directories`.
postgresql:
  listen: 0.0.0.0:5432
  connect_address: ${NAME}:5432
  data_dir: /var/lib/postgresql/data
  # The passwords are generated.
  authentication:
    replication:
      username: replicator
    superuser:
      username: postgres

tags:
  nofailover: false
  noloadbalance: false
  clonefrom: false
  nosync: false
