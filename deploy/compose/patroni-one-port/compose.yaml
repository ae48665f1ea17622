# Replaces Patroni, etcd, and an HAProxy with port 5000 for the primary.
# The first start generates the secrets. `docker compose exec proxy cat /howdah-secrets/postgres` prints the superuser's password.
x-howdah: &howdah
  image: ${HOWDAH_IMAGE:-howdah:17}
  restart: unless-stopped
  stop_grace_period: 180s # for the switchover and the last checkpoint
  shm_size: 256m # for parallel queries
  dns_opt: ["timeout:1", "attempts:1"] # the lookup of a stopped member must not delay a failover
  networks: [postgres-cluster]
  environment:
    # These come from the file .env, if it has them.
    HOWDAH_RAFT_PASSWORD:
    POSTGRES_PASSWORD:

# The volumes are mounted one level above the data directory, because Howdah keeps files beside it.
services:
  patroni-master:
    <<: *howdah
    container_name: patroni-master
    hostname: patroni-master
    volumes:
      - patroni-data-master:/var/lib/postgresql
      - secrets:/howdah-secrets
      - ./patroni.yml:/etc/howdah/howdah.yml:ro
    ports:
      - 127.0.0.1:5432:5432
      - 127.0.0.1:8008:8008
  patroni-replica-1:
    <<: *howdah
    container_name: patroni-replica-1
    hostname: patroni-replica-1
    volumes:
      - patroni-data-replica-1:/var/lib/postgresql
      - secrets:/howdah-secrets
      - ./patroni.yml:/etc/howdah/howdah.yml:ro
    ports:
      - 127.0.0.1:5433:5432
      - 127.0.0.1:8009:8008
  patroni-replica-2:
    <<: *howdah
    container_name: patroni-replica-2
    hostname: patroni-replica-2
    volumes:
      - patroni-data-replica-2:/var/lib/postgresql
      - secrets:/howdah-secrets
      - ./patroni.yml:/etc/howdah/howdah.yml:ro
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
    networks:
      postgres-cluster:
        aliases: [haproxy] # for the connection strings of other containers

networks:
  postgres-cluster:

volumes:
  patroni-data-master:
  patroni-data-replica-1:
  patroni-data-replica-2:
  secrets:
