Scenario: a single member answers as Patroni does
  start n1
  within 10 s: GET n1 / => 200 "state":"running"
  GET n1 / => 200 "role":"primary"
  GET n1 /standby_leader => 503
  GET n1 /health => 200
  GET n1 /replica => 503
  POST n1 /reinitialize {"force": true} => 503 I am the leader, can not reinitialize
  howdah switchover --primary n1 --force => fails: no member can take over
  POST n1 /switchover {"leader": "n1"} => 412 switchover is not possible: cluster does not have members except leader
  POST n1 /failover => 400
  POST n1 /failover {"foo": "bar"} => 400 Failover could be performed only to a specific candidate

Scenario: a reload reads a new tag
  n1 has tags: {zone: north}
  POST n1 /reload => 202

Scenario: a cluster-wide parameter waits for a restart
  PATCH n1 /config {"ttl": 20, "postgresql": {"parameters": {"max_locks_per_transaction": "65"}}} => 200
  within 11 s: GET n1 /patroni => 200 "pending_restart":true
  GET n1 /config => 200 "ttl":20
  GET n1 /patroni => 200 "tags":{"zone":"north"}

Scenario: in maintenance mode, only commands start, restart and copy servers
  start n2
  within 20 s: a write on n1 reaches n2
  howdah pause
  kill PostgreSQL on n2
  within 10 s: GET n2 /patroni => 200 "state":"stopped"
  for 2 s: GET n2 /replica => 503
  howdah restart n2 --force
  within 20 s: a write on n1 reaches n2
  within 5 s: GET n2 /replica => 200 "role":"replica"
  howdah reinit n2 --force --from-leader --wait
  within 20 s: a write on n1 reaches n2
  howdah restart n1 --force
  within 5 s: n1 is the primary

Scenario: a switchover works in maintenance mode
  within 10 s: n2 streams from n1
  within 10 s: POST n1 /switchover {"leader": "n1", "candidate": "n2"} => 200
  within 10 s: n2 is the primary
  within 10 s: n1 is a standby
  within 20 s: a write on n2 reaches n1
  GET n1 /primary => 503
  within 5 s: GET n1 /replica => 200
  GET n2 /replica => 503
