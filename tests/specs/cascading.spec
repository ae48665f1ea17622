Scenario: a new member copies a standby, and streams from it
  synchronous mode: quorum
  n2 has tags: {clonefrom: true}
  start n1 n2 n3
  shell: echo from n1 > n1/data/label; echo from n2 > n2/data/label
  n4 has tags: {replicatefrom: n2}
  start n4
  shell: cat n4/data/label => from n2
  within 30 s: n4 streams from n2
  within 10 s: a write on n1 reaches n4
  within 5 s: howdah topology =>   + n4
  within 10 s: the synchronous standbys are n2 n3

  # The leader's slot for it advances, so that it retains no more WAL than necessary.
  within 15 s: the slot howdah_n4 is equal on n2 n1

  # It streams from the leader while its upstream is down.
  stop n2
  within 15 s: n4 streams from n1
  start n2
  within 30 s: n4 streams from n2

  # It follows a change of leader.
  within 20 s: howdah switchover --candidate n3 --yes
  within 30 s: n4 streams from n2
  within 10 s: a write on n3 reaches n4

  # A loop is reported, and its members stream from the leader.
  n2 has tags: {replicatefrom: n4}
  howdah reload n2
  within 10 s: howdah list => forms a loop
  within 15 s: n4 streams from n3
  within 10 s: a write on n3 reaches n2 n4
