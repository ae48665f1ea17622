scope: shop
raft:
  partner_addrs: [10.0.0.2:7432, 10.0.0.3:7432]
insecure: true
postgresql:
  data_dir: /var/lib/postgresql/15/main
  bin_dir: /usr/lib/postgresql/15/bin
  parameters:
    work_mem: 16MB
    maintenance_work_mem: 256MB
  pg_hba:
    - host all all 10.0.0.0/8 scram-sha-256
