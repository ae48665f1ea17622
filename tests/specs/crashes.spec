Scenario: a primary that has crashed restarts on the same timeline
  n2 has postgresql: callbacks: {on_stop: "sh -c 'echo $0 $1 $2 >> <root>/calls'"}
  start n1 n2
  within 20 s: a write on n1 reaches n2
  kill PostgreSQL on n1
  within 10 s: howdah events => killed by SIGKILL
  within 10 s: n1 is the primary
  GET n1 / => 200 "timeline":1
  within 15 s: a write on n1 reaches n2

Scenario: with a start timeout of 0, a standby takes over at once
  PATCH n1 /config {"master_start_timeout": 0} => 200
  within 10 s: n2 streams from n1
  kill PostgreSQL on n1
  within 10 s: n2 is the primary

Scenario: a primary that cannot restart gives up its role
  PATCH n2 /config {"master_start_timeout": null} => 200
  within 20 s: n1 streams from n2
  shell: echo "shared_preload_libraries = 'not_installed'" >> n2/data/postgresql.auto.conf
  kill PostgreSQL on n2
  within 10 s: n1 is the primary
  within 5 s: shell: cat calls => on_stop primary test
