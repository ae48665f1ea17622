# The comments explain each difference from the file for Patroni.
scope: postgres-cluster

# Replaces `etcd`. A member's `name` is the host name of its container, so PATRONI_NAME is not needed.
raft:
  members: [patroni-master, patroni-replica-1, patroni-replica-2]

restapi:
  listen: 0.0.0.0:8008
  connect_address: ${NAME}:8008 # was patroni-master on all members
  # Added, because requests through a published port do not come from the member's own machine.
  anonymous: [health, metrics, questions]

bootstrap:
  dcs:
    # Without `ttl: 30`, a failover takes 5 s instead of 30. `loop_wait` and `retry_timeout` are not needed.
    maximum_lag_on_failover: 1048576
    postgresql:
      use_pg_rewind: true
      use_slots: true
      # Howdah itself switches `hot_standby` on.
      parameters:
        wal_level: replica
        wal_keep_size: 128MB
        max_wal_senders: 10
        max_replication_slots: 10
        checkpoint_timeout: 30 # was 15, which is below PostgreSQL's minimum
  initdb:
    - encoding: UTF8
    - locale: en_US.UTF-8
  pg_hba:
    # Was `local all all trust`. Howdah's own line admits the container's user as the superuser.
    - local all all md5
    - host replication replicator 0.0.0.0/0 md5
    - host all all 0.0.0.0/0 md5

# Howdah finds `bin_dir`, and manages `pgpass`.
postgresql:
  listen: 0.0.0.0:5432
  # Was haproxy:5000. Standbys and proxies must reach this very server at this address.
  connect_address: ${NAME}:5432
  data_dir: /var/lib/postgresql/data
  # The passwords are generated.
  authentication:
    replication:
      username: replicator
    superuser:
      username: admin
