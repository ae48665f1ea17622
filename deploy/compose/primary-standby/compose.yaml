# Replaces a primary, a standby and a read-only server whose replication, failover and backups were scripts.
# Ports 5432 to 5434 belong to the three servers, whatever their roles. Port 5000 always routes to the primary.
# The first start generates the secrets. `docker compose exec proxy cat /howdah-secrets/postgres` prints the superuser's password.
x-howdah: &howdah
  image: ${HOWDAH_IMAGE:-howdah:15}
  restart: unless-stopped
  stop_grace_period: 180s # for the switchover and the last checkpoint
  shm_size: 256m # for parallel queries
  dns_opt: ["timeout:1", "attempts:1"] # the lookup of a stopped member must not delay a failover
  networks: [postgresql-network]
  environment: &environment
    # These come from the file .env, if it has them.
    HOWDAH_RAFT_PASSWORD:
    POSTGRES_PASSWORD:
    POSTGRES_USER: admin
    POSTGRES_DB: proyecto_db

services:
  postgresql-primary:
    <<: *howdah
    container_name: postgresql-primary
    hostname: postgresql-primary
    volumes:
      - postgresql-primary-data:/var/lib/postgresql
      - backups:/backups
      - secrets:/howdah-secrets
      - ./howdah.yml:/etc/howdah/howdah.yml:ro
      - ./initdb:/docker-entrypoint-initdb.d:ro
    ports:
      - 127.0.0.1:5432:5432
  postgresql-standby:
    <<: *howdah
    container_name: postgresql-standby
    hostname: postgresql-standby
    volumes:
      - postgresql-standby-data:/var/lib/postgresql
      - backups:/backups
      - secrets:/howdah-secrets
      - ./howdah.yml:/etc/howdah/howdah.yml:ro
      - ./initdb:/docker-entrypoint-initdb.d:ro
    ports:
      - 127.0.0.1:5433:5432
  postgresql-readonly:
    <<: *howdah
    container_name: postgresql-readonly
    hostname: postgresql-readonly
    environment:
      <<: *environment
      HOWDAH_TAGS_NOFAILOVER: "true"
    volumes:
      - postgresql-readonly-data:/var/lib/postgresql
      - backups:/backups
      - secrets:/howdah-secrets
      - ./howdah.yml:/etc/howdah/howdah.yml:ro
      - ./initdb:/docker-entrypoint-initdb.d:ro
    ports:
      - 127.0.0.1:5434:5432
  proxy:
    <<: *howdah
    command: howdah proxy
    volumes:
      - secrets:/howdah-secrets
      - ./howdah.yml:/etc/howdah/howdah.yml:ro
    ports:
      - 127.0.0.1:5000:5000
      - 127.0.0.1:5001:5001

networks:
  postgresql-network:
    ipam:
      config:
        - subnet: 172.20.0.0/16

volumes:
  postgresql-primary-data:
  postgresql-standby-data:
  postgresql-readonly-data:
  backups:
  secrets:
