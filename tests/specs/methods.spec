Scenario: a new cluster begins as a copy of another one
  n1 has postgresql:   archive_mode: on
  n1 has postgresql:   archive_command: 'cp %p <root>/%f.part && mv <root>/%f.part <root>/%f'
  start n1
  sql n1: CREATE TABLE early ()
  shell: printf '#!/bin/sh\nexport PGPASSFILE=<root>/n1/data.pgpass\nexec <bin>/pg_basebackup -c fast -d "%s" "$@"\n' "<n1 replication>" > backup
  shell: chmod +x backup
  n4 has bootstrap: method: clone
  n4 has bootstrap: clone: {command: <root>/backup -D <root>/n4/data, no_params: true}
  start n4 as a new cluster
  n4 is the primary
  sql n4: TABLE early
  stop n4

Scenario: a new cluster begins with a backup, recovered to a restore point
  shell: ./backup -X none -D base
  sql n1: CREATE TABLE wanted ()
  sql n1: SELECT pg_create_restore_point('good')
  sql n1: CREATE TABLE unwanted ()
  shell: <bin>/psql <n1> -Atc 'SELECT pg_walfile_name(pg_switch_wal())' > last
  within 10 s: shell: test -e $(cat last)
  shell: printf '#!/bin/sh\necho "$@" >> <root>/args\nexec cp -aT <root>/base ${2#*=}\n' > restore; chmod +x restore
  n5 has bootstrap: method: restore
  n5 has bootstrap: restore: {command: <root>/restore, recovery_conf: {restore_command: 'cp <root>/%f %p', recovery_target_name: good}}
  start n5 as a new cluster
  n5 is the primary
  sql n5: SELECT to_regclass('wanted'), to_regclass('unwanted') IS NULL => wanted|t
  stop n5

  # A standby is restored from this backup, too, after another method has failed.
  n2 has postgresql:   restore_command: 'cp <root>/%f %p'
  n2 has postgresql: create_replica_methods: [broken, restore, basebackup]
  n2 has postgresql: broken: {command: "sh -c 'mkdir -p <root>/n2/data/litter; exit 1'"}
  n2 has postgresql: restore: {command: <root>/restore, retries: 2}
  start n2
  within 10 s: a write on n1 reaches n2
  shell: cat args => --role=replica --connstring=host=127.0.0.1
  shell: cat args => --retries=2
  shell: ls n2/data => not litter
  the log of n2 => not copying the leader's data source
