# Adds PgBouncer in front of the proxy of compose.yaml, so that planned maintenance causes no errors; see docs/pgbouncer.md.
# List the roles in userlist.txt as "NAME" "PASSWORD", and connect the applications to pgbouncer:6432.
#   docker compose -f compose.yaml -f pgbouncer.yaml up -d
services:
  proxy:
    command: [howdah, proxy, --pgbouncer, "/var/run/postgresql:6432"]
    volumes: ["sockets:/var/run/postgresql"]
  pgbouncer:
    image: ${HOWDAH_IMAGE:-howdah:17}
    restart: unless-stopped
    user: postgres
    depends_on: [proxy]
    entrypoint: [sh, -ec]
    command:
      - |
        [ -r /run/secrets/userlist ] || { echo "user 999 cannot read userlist.txt; run: chown 999 userlist.txt" >&2; exit 1; }
        howdah pgbouncer config --proxy proxy:5000 --listen 0.0.0.0:6432 --auth-file /run/secrets/userlist > /tmp/pgbouncer.ini
        exec pgbouncer /tmp/pgbouncer.ini
    healthcheck: { test: [CMD, pg_isready, --port=6432] }
    secrets: [userlist]
    volumes: ["sockets:/var/run/postgresql"]

secrets:
  userlist: { file: userlist.txt }

volumes:
  sockets:
