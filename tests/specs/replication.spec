Scenario: a table reaches both standbys
  n3 has postgresql: callbacks: {on_role_change: "sh -c 'echo $0 $1 $2 >> <root>/calls'"}
  start n1
  within 10 s: n1 is the primary
  PATCH n1 /config {"synchronous_mode": true} => 200
  for 1 s: sql n1: SELECT current_setting('synchronous_standby_names') = '' => t
  PATCH n1 /config {"synchronous_mode_strict": true} => 200
  within 10 s: sql n1: SELECT current_setting('synchronous_standby_names') <> '' => t
  n3 has tags: {replicatefrom: n1}
  start n2 n3
  within 20 s: a write on n1 reaches n2 n3

Scenario: another standby replaces a synchronous one that stops
  stop n3
  within 10 s: the synchronous standbys are n2
  start n3
  stop n2
  within 10 s: the synchronous standbys are n3
  start n2
  within 3 s: GET n3 /sync => 200
  within 3 s: GET n2 /async => 200

Scenario: a synchronous standby that does not replay is replaced, even in maintenance mode
  PATCH n1 /config {"maximum_lag_on_syncnode": 1000000, "postgresql": {"parameters": {"synchronous_commit": "remote_apply"}}} => 200
  PATCH n1 /config {"pause": true} => 200
  sql n3: SELECT pg_wal_replay_pause()
  sql n1: SET synchronous_commit = local; CREATE TABLE large AS SELECT generate_series(1, 100000)
  within 15 s: the synchronous standbys are n2
  sql n3: SELECT pg_wal_replay_resume()
  within 3 s: GET n2 /sync => 200
  within 3 s: GET n3 /async => 200
  PATCH n1 /config {"pause": null, "maximum_lag_on_syncnode": -1, "postgresql": {"parameters": {"synchronous_commit": "on"}}} => 200

Scenario: commits wait for two standbys, and then for one again
  PATCH n1 /config {"synchronous_node_count": 2, "synchronous_mode_strict": false} => 200
  within 10 s: the synchronous standbys are n2 n3
  within 3 s: GET n2 /sync => 200
  within 3 s: GET n3 /sync => 200
  PATCH n1 /config {"synchronous_node_count": 1} => 200
  stop n2
  within 10 s: the synchronous standbys are n3
  start n2
  within 3 s: GET n2 /async => 200

Scenario: the synchronous standby takes over from a leader that was stopped in maintenance mode
  howdah pause
  stop n1
  howdah resume
  within 24 s: n3 is the primary
  within 10 s: GET n3 /history => 200 "n3"
  within 10 s: shell: cat calls => on_role_change primary test
  PATCH n3 /config {"synchronous_mode": false, "master_start_timeout": 0} => 200
  within 20 s: a write on n3 reaches n2
  GET n3 /config => 200 "primary_start_timeout":0

Scenario: a second member with the same name ends
  start n1
  start n4 with the name n2
  within 20 s: n4 has ended
  the log of n4 => another name
  within 10 s: a write on n3 reaches n2
