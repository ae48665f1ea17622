# A witness for two servers, as in docs/members.md.
scope: main
name: w
witness: true
tls: { ca: /etc/howdah/tls/ca.crt, cert: /etc/howdah/tls/tls.crt, key: /etc/howdah/tls/tls.key }
raft:
  data_dir: /var/lib/howdah/raft
  self_addr: 10.0.0.9:7432
  partner_addrs: [10.0.0.1:7432, 10.0.0.2:7432]
tags: { zone: c }
