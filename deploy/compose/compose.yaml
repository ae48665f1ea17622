# Three members and a proxy. docs/containers.md explains this file.
x-howdah: &howdah
  image: ${HOWDAH_IMAGE:-howdah:17}
  restart: unless-stopped
  stop_grace_period: 180s # for the switchover and the last checkpoint
  shm_size: 256m # for parallel queries
  dns_opt: ["timeout:1", "attempts:1"] # the lookup of a stopped member must not delay a failover
  logging: { driver: json-file, options: { max-size: 20m, max-file: "5" } }
  environment: &environment
    # These come from the file .env, if it has them. The secrets are otherwise generated at the first start.
    POSTGRES_PASSWORD:
    HOWDAH_RAFT_PASSWORD:
    HOWDAH_BACKUP_BOOTSTRAP_TIME:
    HOWDAH_BACKUP_BOOTSTRAP_ARCHIVE:
    HOWDAH_BACKUP_PORT: "8432" # any key of this section turns backups on; by default, they go to /backups
    HOWDAH_RAFT_MEMBERS: n1, n2, n3
    HOWDAH_TLS_EXTRA_HOSTS: proxy, localhost

services:
  n1:
    <<: *howdah
    build: # for all four, if the image does not exist
      context: ../..
      dockerfile: deploy/docker/Dockerfile
      args: [BASE, BUILDER, PG_MAJOR, PG_OLD]
    hostname: n1
    volumes: ["n1:/var/lib/postgresql", "secrets:/howdah-secrets", "backups:/backups"]
  n2:
    <<: *howdah
    hostname: n2
    volumes: ["n2:/var/lib/postgresql", "secrets:/howdah-secrets", "backups:/backups"]
  n3:
    <<: *howdah
    hostname: n3
    volumes: ["n3:/var/lib/postgresql", "secrets:/howdah-secrets", "backups:/backups"]
  proxy:
    <<: *howdah
    command: howdah proxy
    environment:
      <<: *environment
      HOWDAH_RESTAPI_ANONYMOUS: questions # the web page, which has no actions here
    volumes: ["secrets:/howdah-secrets"]
    ports:
      - 127.0.0.1:${WRITE_PORT:-5000}:5000 # the primary
      - 127.0.0.1:${READ_PORT:-5001}:5001 # the standbys
      - 127.0.0.1:${PAGE_PORT:-7000}:8008 # the web page
  prometheus:
    profiles: [monitoring]
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    restart: unless-stopped
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus, --storage.tsdb.retention.time=35d]
    volumes: ["../monitoring:/etc/prometheus:ro", "prometheus:/prometheus"]
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
  grafana:
    profiles: [monitoring]
    image: ${GRAFANA_IMAGE:-grafana/grafana:12.1.0}
    restart: unless-stopped
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true" # as a viewer
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/howdah-dashboards/howdah.json
    volumes: ["../monitoring/grafana:/etc/grafana/provisioning:ro", "../monitoring/dashboards:/etc/howdah-dashboards:ro"]
    ports: ["127.0.0.1:${GRAFANA_PORT:-3000}:3000"]

volumes:
  n1:
  n2:
  n3:
  secrets:
  backups:
  prometheus:
