# Howdah has no watchdog device. Its guard kills PostgreSQL when the lease expires.

Scenario: the leader renews its lease
  start n1 n2 n3
  within 10 s: n1 is the primary
  howdah list -o json => "ttl_ms": 5000
  for 6 s: n1 is the primary

Scenario: the lease follows a new ttl
  howdah edit-config -s ttl=6 --force => ttl
  GET n1 /config => 200 "ttl":6
  within 10 s: howdah list -o json => "ttl_ms": 6000

Scenario: in maintenance mode, PostgreSQL continues without renewals
  howdah pause
  stop n2
  stop n3
  for 8 s: sql n1: SELECT pg_is_in_recovery() => f

Scenario: after maintenance mode, the lease is renewed again
  start n2 without waiting
  within 20 s: howdah resume
  for 7 s: n1 is the primary
  within 20 s: n2 streams from n1

Scenario: an orderly stop does not let the lease expire
  start n3
  n3 has tags: {nofailover: true}
  howdah reload n3
  stop n1
  the log of n1 => not the lease has expired
  within 10 s: n2 is the primary

Scenario: Patroni's settings for its loop are accepted
  start n1
  PATCH n2 /config {"primary_race_backoff": 6, "loop_wait": 3, "retry_timeout": 8} => 200
  within 15 s: a write on n2 reaches n1 n3

Scenario: PostgreSQL is killed when the lease cannot be renewed
  stop n1
  stop n3
  within 20 s: the log of n2 => the guard killed PostgreSQL
  GET n2 /primary => 503
