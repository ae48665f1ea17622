scope: demo
name: n1
raft:
  data_dir: /var/lib/howdah/raft
  self_addr: 10.0.0.1:7432
  partner_addrs: [10.0.0.2:7432, 10.0.0.3:7432]
postgresql:
  data_dir: /var/lib/postgresql/15/main
  bin_dir: /usr/lib/postgresql/15/bin
