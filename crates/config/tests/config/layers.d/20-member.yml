# env HOWDAH_POSTGRESQL_PARAMETERS_WORK_MEM=32MB
# env HOWDAH_BOOTSTRAP_INITDB=encoding=UTF8, data-checksums
# env HOWDAH_POSTGRESQL_PG_IDENT=ops root postgres
# env HOWDAH_TAGS_RACK=r7
name: shop-1
raft:
  data_dir: /var/lib/howdah/raft
  self_addr: 10.0.0.1:7432
postgresql:
  connect_address: 10.0.0.1
  listen: "*"
  authentication:
    rewind: { password: 0123 }
  parameters:
    maintenance_work_mem: 1GB
