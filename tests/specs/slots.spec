Scenario: the leader creates permanent physical slots, and a member that may not lead has only those that it needs
  start n1
  PATCH n1 /config {"slots": {"backup": 0}, "postgresql": {"parameters": {"wal_level": "logical"}}} => 200
  GET n1 /config => 200 slots
  n3 has tags: {nofailover: true}
  n4 has tags: {replicatefrom: n3}
  start n2 n3 n4
  within 10 s: n1 has the slots backup howdah_n2 howdah_n3 howdah_n4
  within 10 s: n3 has the slots howdah_n4

Scenario: the leader creates a permanent logical slot
  howdah restart n1 --force
  PATCH n1 /config {"slots": {"changes": {"type": "logical", "database": "postgres", "plugin": "test_decoding"}}} => 200
  within 10 s: sql n1: SELECT plugin FROM pg_replication_slots WHERE slot_name = 'changes' => test_decoding

Scenario: standbys that may lead get copies of the permanent slots
  within 20 s: the slot changes is equal on n1 n2 n4
  within 10 s: n3 has the slots howdah_n4

Scenario: standbys that may lead have a slot for each other member
  within 10 s: n2 has the slots backup changes howdah_n1 howdah_n3 howdah_n4
  within 10 s: n4 has the slots backup changes howdah_n1 howdah_n2 howdah_n3

Scenario: the copies advance with their originals
  within 10 s: a write on n1 reaches n2 n4
  sql n1: SELECT count(*) FROM pg_logical_slot_get_changes('changes', NULL, NULL)
  sql n1: SELECT pg_replication_slot_advance('backup', pg_current_wal_flush_lsn())
  within 10 s: the slot changes is equal on n1 n2 n4
  within 10 s: the slot backup is equal on n1 n2 n4
  within 20 s: the slot howdah_n2 is equal on n1 n4
  within 20 s: the slot howdah_n4 is equal on n3 n1 n2

Scenario: the cluster publishes the positions of the slots
  GET n2 /cluster => 200 "backup":"0/
  GET n2 /cluster => 200 "howdah_n1":"0/
  GET n2 /cluster => 200 "howdah_n2":"0/
  GET n2 /cluster => 200 "howdah_n4":"0/

Scenario: the slots survive a change of leader
  sql n1: CREATE TABLE later AS SELECT 4711 AS id
  stop n1
  within 10 s: n2 is the primary
  within 10 s: n2 has the slots backup changes howdah_n1 howdah_n3 howdah_n4
  sql n2: SELECT count(*) FROM pg_logical_slot_peek_changes('changes', NULL, NULL) WHERE data LIKE '%]:4711' => 1

Scenario: the former leader keeps the slots, but they no longer prevent vacuum
  start n1
  within 10 s: n1 has the slots backup changes howdah_n2 howdah_n3 howdah_n4
  within 10 s: sql n1: SELECT count(xmin) FROM pg_replication_slots => 0
