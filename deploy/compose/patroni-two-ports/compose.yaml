# Replaces Patroni, etcd, and an HAProxy with port 5000 for writes and port 5001 for reads.
# The first start generates the secrets. `docker compose exec proxy cat /howdah-secrets/postgres` prints the superuser's password.
x-howdah: &howdah
  image: ${HOWDAH_IMAGE:-howdah:15}
  restart: unless-stopped
  stop_grace_period: 180s # for the switchover and the last checkpoint
  shm_size: 256m # for parallel queries
  dns_opt: ["timeout:1", "attempts:1"] # the lookup of a stopped member must not delay a failover
  environment:
    # These come from the file .env, if it has them.
    HOWDAH_RAFT_PASSWORD:
    POSTGRES_PASSWORD:
    POSTGRES_DB: eda_backend

services:
  patroni-master:
    <<: *howdah
    container_name: patroni-master
    hostname: patroni-master
    volumes:
      - patroni-master:/var/lib/postgresql
      - backups:/backups
      - backups:/backup # for pg_basebackup by hand
      - secrets:/howdah-secrets
      - ./patroni.yml:/etc/howdah/howdah.yml:ro
      - ./initdb:/docker-entrypoint-initdb.d:ro
    ports:
      - 127.0.0.1:5432:5432
      - 127.0.0.1:8008:8008
  patroni-replica1:
    <<: *howdah
    container_name: patroni-replica1
    hostname: patroni-replica1
    volumes:
      - patroni-replica1:/var/lib/postgresql
      - backups:/backups
      - backups:/backup # for pg_basebackup by hand
      - secrets:/howdah-secrets
      - ./patroni.yml:/etc/howdah/howdah.yml:ro
      - ./initdb:/docker-entrypoint-initdb.d:ro
    ports:
      - 127.0.0.1:5433:5432
      - 127.0.0.1:8009:8008
  patroni-replica2:
    <<: *howdah
    container_name: patroni-replica2
    hostname: patroni-replica2
    volumes:
      - patroni-replica2:/var/lib/postgresql
      - backups:/backups
      - backups:/backup # for pg_basebackup by hand
      - secrets:/howdah-secrets
      - ./patroni.yml:/etc/howdah/howdah.yml:ro
      - ./initdb:/docker-entrypoint-initdb.d:ro
    ports:
      - 127.0.0.1:5434:5432
      - 127.0.0.1:8010:8008
  proxy:
    <<: *howdah
    command: howdah proxy
    volumes:
      - secrets:/howdah-secrets
      - ./patroni.yml:/etc/howdah/howdah.yml:ro
    ports:
      - 127.0.0.1:5000:5000
      - 127.0.0.1:5001:5001
      - 127.0.0.1:7000:8008 # /ui/ replaces HAProxy's statistics page
    networks:
      default:
        aliases: [haproxy, haproxy-patroni] # for the connection strings of other containers

volumes:
  patroni-master:
  patroni-replica1:
  patroni-replica2:
  backups:
  secrets:
