Scenario: a member with the tag nostream replays the archive
  settings: postgresql: {parameters: {wal_level: logical, archive_mode: on, archive_command: 'cp %p <root>/%f.part && mv <root>/%f.part <root>/%f', restore_command: 'cp <root>/%f %p'}}
  n2 has tags: {nostream: true}
  start n1 n2
  within 10 s: GET n2 /patroni => 200 "replication_state":"in archive recovery"
  sql n1: CREATE TABLE archived ()
  sql n1: SELECT pg_switch_wal()
  within 30 s: sql n2: TABLE archived
  sql n1: SELECT count(*) FROM pg_stat_replication => 0

Scenario: neither this member nor one that streams from it gets a logical slot
  PATCH n1 /config {"slots": {"changes": {"type": "logical", "database": "postgres", "plugin": "pgoutput"}}} => 200
  within 10 s: n1 has the slots changes
  n3 has tags: {replicatefrom: n2}
  start n3
  within 20 s: n2 has the slots howdah_n3
  sql n1: SELECT pg_switch_wal()
  within 30 s: n3 streams from n2
  within 15 s: n3 has the slots none

Scenario: the cluster publishes the positions of its slots
  GET n2 /cluster => 200 "changes":"0/
  GET n2 /cluster => 200 "howdah_n1":"0/
  GET n2 /cluster => 200 "howdah_n3":"0/
  GET n2 /cluster => 200 not howdah_n2

  # Without the tag, the member streams.
  n2 has tags: {}
  howdah reload n2
  within 15 s: a write on n1 reaches n2 n3
