Scenario: a member with the priority 0 does not take over
  n2 has tags: {failover_priority: 0}
  n5 has tags: {nofailover: true}
  start n1 n2 n5
  within 20 s: a write on n1 reaches n2
  stop n1
  within 10 s: howdah list --extended => n2: the tag nofailover is set
  for 2 s: n2 is a standby
  start n1
  within 10 s: n1 is the primary

Scenario: the member with the highest priority takes over
  n3 has tags: {failover_priority: 1}
  n4 has tags: {failover_priority: 2}
  start n3 n4
  within 20 s: a write on n1 reaches n3 n4
  stop n1
  within 10 s: n4 is the primary

Scenario: nofailover takes precedence over the priority, with a warning
  n3 has tags: {failover_priority: 1, nofailover: true}
  POST n3 /reload => 202
  the log of n3 => contradicts `nofailover: true`
  within 10 s: GET n3 /patroni => 200 "tags":{"failover_priority":1,"nofailover":true}
  POST n3 /failover {"candidate": "n3"} => 412 failover is not possible: no good candidates have been found
  n2 has tags: {failover_priority: 0, nofailover: false}
  POST n2 /reload => 202
  the log of n2 => contradicts `nofailover: false`
  within 10 s: GET n2 /patroni => 200 "tags":{"failover_priority":0,"nofailover":false}
  within 10 s: n2 streams from n4
  POST n2 /failover {"candidate": "n2"} => 200
  within 10 s: n2 is the primary
