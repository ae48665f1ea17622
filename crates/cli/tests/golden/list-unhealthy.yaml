scope: demo
system_identifier: "7512345678901234567"
epoch: 1
timeline: 1
leader: null
lease: held
ttl_ms: 5000
writable: false
not_writable_because: no member holds the lease
raft_leader: null
quorum: false
quorum_reached: 1
quorum_size: 3
answered_by: n3
open_election: 2
switchover:
  from: n1
  to: n2
scheduled: []
synchronous_mode: "off"
pause: true
pause_wanted: false
reason: ""
members:
- name: n1
  host: 127.0.0.1:5501
  role: Replica
  state: unreachable
  timeline: 1
  receive_lsn: null
  receive_lag: null
  replay_lsn: null
  replay_lag: null
  reason: holds the lease of epoch 1
  control_address: ""
  api_url: ""
  raft_role: ""
  node_id: 00000000000000a1
  open_for_clients: false
  age_ms: 0
  progress_percent: null
  progress_bytes: null
  server_version: 150018
  postmaster_start: "2025-06-15T15:06:40Z"
  tags: {}
  fenced: false
  pending_restart: {}
  replication_state: null
  upstream: null
  troubles: []
- name: n2
  host: 127.0.0.1:5502
  role: Replica
  state: creating replica
  timeline: null
  receive_lsn: 0/3000148
  receive_lag: 0
  replay_lsn: 0/3000148
  replay_lag: 0
  reason: follows n1; n2 has all WAL
  control_address: ""
  api_url: ""
  raft_role: ""
  node_id: 00000000000000a1
  open_for_clients: false
  age_ms: 0
  progress_percent: 40
  progress_bytes: 0
  server_version: null
  postmaster_start: null
  tags: {}
  fenced: false
  pending_restart: {}
  replication_state: null
  upstream: null
  troubles: []
- name: n3
  host: 127.0.0.1:5503
  role: Replica
  state: streaming
  timeline: 1
  receive_lsn: 0/3000148
  receive_lag: 12582917
  replay_lsn: 0/3000148
  replay_lag: 1048575
  reason: follows n1; n3 has all WAL
  control_address: ""
  api_url: ""
  raft_role: ""
  node_id: 00000000000000a1
  open_for_clients: false
  age_ms: 0
  progress_percent: null
  progress_bytes: null
  server_version: null
  postmaster_start: null
  tags: {}
  fenced: false
  pending_restart: {}
  replication_state: null
  upstream: null
  troubles: []
witnesses: []
candidates: null
proxies: []
summary: null
