Scenario: a standby joins a cluster that has permanent slots
  start n1
  PATCH n1 /config {"slots": {"backup": {"type": "physical"}}, "postgresql": {"parameters": {"wal_level": "logical"}}} => 200
  PATCH n1 /config {"slots": {"changes": {"type": "logical", "database": "postgres", "plugin": "test_decoding"}}} => 200
  n3 has tags: {nofailover: true}
  start n2 n3
  within 15 s: a write on n1 reaches n2
  within 10 s: GET n2 /patroni => 200 "replication_state":"streaming"

Scenario: the logical slot is created after the restart that it needs, and the standby gets a copy
  howdah restart n1 --force
  within 20 s: the slot changes is equal on n1 n2

Scenario: the standby takes over when the leader leaves
  within 10 s: n2 streams from n1
  stop n1
  within 10 s: n2 is the primary
  GET n2 / => 200
