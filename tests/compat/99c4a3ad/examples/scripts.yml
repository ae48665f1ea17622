# A member with the scripts of docs/scripts.md, the slots of docs/slots.md, and the tags of docs/cascading.md.
scope: main
name: n1
insecure: true
raft:
  data_dir: /var/lib/howdah/raft
  self_addr: 127.0.0.1:7432
postgresql:
  data_dir: /var/lib/howdah/data
  callbacks:
    on_role_change: /etc/howdah/notify --channel db
  pre_promote: /etc/howdah/fence-old-primary
  create_replica_methods: [pgbackrest, basebackup]
  pgbackrest:
    command: pgbackrest --stanza=main restore
    no_params: true
  parameters:
    restore_command: pgbackrest --stanza=main archive-get %f %p
bootstrap:
  post_bootstrap: /etc/howdah/create-roles
  method: from_backup
  from_backup:
    command: /etc/howdah/fetch-backup
    recovery_conf:
      restore_command: cp /archive/%f %p
      recovery_target_time: 2030-05-01 02:00+02
  dcs:
    slots:
      barman: { type: physical }
      cdc: { type: logical, database: app, plugin: pgoutput }
    postgresql:
      parameters: { wal_level: logical }
tags:
  replicatefrom: n3
  clonefrom: true
