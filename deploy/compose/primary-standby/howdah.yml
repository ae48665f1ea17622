scope: proyecto

raft:
  members: [postgresql-primary, postgresql-standby, postgresql-readonly]

# A full backup on Sunday, an incremental one on the other days, and all WAL, for seven days.
backup:
  destination_path: /backups
  full_schedule: 0 2 * * 0
  schedule: 0 2 * * *
  retention_policy: 7d
  compression: gzip

bootstrap:
  dcs:
    postgresql:
      parameters:
        wal_level: replica
        max_wal_senders: 10
        wal_keep_size: 512MB
        max_connections: 100
