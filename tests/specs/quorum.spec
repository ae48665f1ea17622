Scenario: a single member in quorum mode leads again after a restart
  start n1
  PATCH n1 /config {"synchronous_mode": "quorum"} => 200
  for 1 s: sql n1: SELECT current_setting('synchronous_standby_names') = '' => t
  stop n1
  start n1
  within 10 s: n1 is the primary
  PATCH n1 /config {"synchronous_mode_strict": true} => 200
  within 10 s: sql n1: SELECT current_setting('synchronous_standby_names') LIKE 'ANY 1%' => t

Scenario: commits wait for one or two of two standbys
  start n2 n3
  within 10 s: the synchronous standbys are n2 n3
  within 2 s: sql n1: SELECT current_setting('synchronous_standby_names') LIKE 'ANY 1 (%n2%n3%)' => t
  PATCH n1 /config {"synchronous_node_count": 2} => 200
  within 10 s: sql n1: SELECT current_setting('synchronous_standby_names') LIKE 'ANY 2 (%n2%n3%)' => t

Scenario: the mode changes to on, and back
  PATCH n1 /config {"synchronous_mode": true, "synchronous_node_count": 1} => 200
  stop n2
  within 10 s: the synchronous standbys are n3
  PATCH n1 /config {"synchronous_mode": "quorum"} => 200
  start n2
  within 10 s: the synchronous standbys are n2 n3

Scenario: the list and REST show the role
  howdah list => Quorum Standby
  within 3 s: GET n2 /quorum => 200
  within 3 s: GET n3 /quorum => 200

Scenario: the tag nosync removes a standby from the quorum
  n3 has tags: {nosync: true}
  POST n3 /reload => 202
  within 10 s: the synchronous standbys are n2
  within 2 s: sql n1: SELECT current_setting('synchronous_standby_names') LIKE '%n3%' => f
  within 10 s: GET n3 /quorum => 503
