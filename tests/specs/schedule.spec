Scenario: a scheduled restart happens only if its conditions are met
  start n1 n2
  howdah edit-config -p superuser_reserved_connections=6 --force => superuser_reserved_connections
  within 5 s: GET n1 /patroni => 200 "pending_restart":true
  POST n1 /restart {"schedule": "<soon>", "role": "replica"} => 202
  GET n1 /patroni => 200 scheduled_restart
  within 15 s: howdah audit => the member's role is not replica
  GET n1 /patroni => 200 "pending_restart":true
  POST n1 /restart {"schedule": "<soon>", "restart_pending": "True"} => 202
  within 20 s: sql n1: SHOW superuser_reserved_connections => 6
  within 10 s: n1 is the primary

  # It can be cancelled.
  howdah restart n2 --scheduled 2999-01-01T00:00Z --yes
  howdah list => Scheduled restart of n2
  within 5 s: POST n2 /restart {"schedule": "2999-01-01T00:00Z"} => 409
  howdah flush restart
  within 5 s: DELETE n2 /restart => 404
  POST n2 /restart {"schedule": "2001-01-01T00:00Z"} => 422 in the past

Scenario: a switchover is scheduled, except in maintenance mode
  howdah pause
  howdah switchover --leader n1 --candidate n2 --scheduled <soon> --force => fails: maintenance mode
  howdah resume
  POST n1 /switchover {"leader": "n1", "scheduled_at": "2999-01-01T00:00Z"} => 202
  GET n1 /cluster => 200 "at":"2999-01-01T00:00:00Z"
  DELETE n1 /switchover => 200
  within 10 s: n2 streams from n1
  howdah switchover --leader n1 --candidate n2 --scheduled <soon> --force
  n1 is the primary
  within 20 s: n2 is the primary
  within 25 s: a write on n2 reaches n1
  within 5 s: GET n1 /replica => 200
