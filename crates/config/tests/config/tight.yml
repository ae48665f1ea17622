scope: demo
name: ${NAME}
raft:
  data_dir: /var/lib/howdah/raft
  self_addr: 127.0.0.1:7432
  partner_addrs: [127.0.0.1:7433, 127.0.0.1:7434]
postgresql:
  data_dir: /var/lib/postgresql/15/main
  bin_dir: /usr/lib/postgresql/15/bin
bootstrap:
  dcs: { ttl: 3 }
