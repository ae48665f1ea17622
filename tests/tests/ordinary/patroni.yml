scope: test
namespace: /service/
name: $NAME

log:
  dir: $DIR/log

restapi:
  listen: localhost:$REST
  connect_address: 127.0.0.1:$REST
  certfile: $DIR/tls/tls.crt
  keyfile: $DIR/tls/tls.key
  cafile: $DIR/tls/ca.crt
  verify_client: optional
  allowlist: [127.0.0.0/8]
  auth: ops:rest-for-tests-only

raft:
  data_dir: $DIR/raft
  self_addr: $RAFT
  bind_addr: $RAFT
  partner_addrs: [$PARTNERS]
  password: this password is for tests only

bootstrap:
  method: initdb
  dcs:
    ttl: 5
    loop_wait: 1
    retry_timeout: 2
    postgresql:
      use_pg_rewind: true
      parameters:
        max_connections: 40
        shared_buffers: 16MB
        work_mem: 5MB
        hot_standby: "on"
      callbacks:
        on_start: $DIR/hook
        on_reload: $DIR/hook
        on_role_change: $DIR/hook
  initdb:
    - encoding: UTF8
    - data-checksums
    - auth-host: md5
    - waldir: $DIR/wal
  pg_hba:
    - host replication standby 127.0.0.1/32 md5
    - host all all 127.0.0.1/32 md5
  post_init: $DIR/post_init $BIN/psql

postgresql:
  listen: 127.0.0.1:$PG
  connect_address: 127.0.0.1:$PG
  data_dir: $DIR/data
  bin_dir: $BIN
  pgpass: /tmp/pgpass
  authentication:
    superuser: {username: postgres, password: of the superuser}
    replication: {username: standby, password: of the standbys}
  parameters:
    unix_socket_directories: $DIR
    work_mem: 6MB
    log_file_mode: 0640
  basebackup:
    - checkpoint: fast
  pre_promote: $DIR/hook pre_promote
  before_stop: $DIR/hook before_stop

watchdog:
  mode: off

tags:
  nofailover: false
  zone: a
