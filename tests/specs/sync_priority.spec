Scenario: a member with the priority 0 does not become synchronous
  start n1
  PATCH n1 /config {"synchronous_mode": true} => 200
  n2 has tags: {sync_priority: 0}
  start n2
  for 3 s: the synchronous standbys are none

Scenario: the member with the highest priority becomes synchronous
  n3 has tags: {sync_priority: 1}
  n4 has tags: {sync_priority: 2}
  start n3 n4
  within 20 s: a write on n1 reaches n3 n4
  within 10 s: the synchronous standbys are n4

Scenario: nosync takes precedence over the priority, with a warning
  n4 has tags: {sync_priority: 2, nosync: true}
  POST n4 /reload => 202
  the log of n4 => contradicts `nosync: true`
  within 10 s: GET n4 /patroni => 200 "tags":{"nosync":true,"sync_priority":2}
  within 10 s: the synchronous standbys are n3
  n2 has tags: {sync_priority: 0, nosync: false}
  POST n2 /reload => 202
  within 10 s: GET n2 /patroni => 200 "tags":{"nosync":false,"sync_priority":0}
  stop n3
  within 6 s: the synchronous standbys are n2
