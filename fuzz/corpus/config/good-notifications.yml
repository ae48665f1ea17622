scope: demo
name: n1
raft:
  data_dir: /var/lib/howdah/raft
  self_addr: 127.0.0.1:7432
  partner_addrs: [127.0.0.1:7433, 127.0.0.1:7434]
postgresql:
  data_dir: /var/lib/postgresql/15/main
  bin_dir: /usr/lib/postgresql/15/bin
tls: { ca: /etc/howdah/tls/ca.crt, cert: /etc/howdah/tls/tls.crt, key: /etc/howdah/tls/tls.key }
notifications:
  url: https://[::1]:8443/hooks/a?b=c
