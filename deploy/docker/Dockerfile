# PostgreSQL, pgBackRest, PgBouncer and Howdah. The context is a checkout, from which the program is compiled, unless it
# has the file `howdah`, as with `make image`.
#
# It is not derived from the image `postgres`, whose stop signal would skip the switchover, and whose VOLUME would hide a
# missing mount.
ARG BASE=debian:trixie-slim
# With the C library of Debian 12, the program runs on each base.
ARG BUILDER=rust:1.100-slim-bookworm

FROM $BUILDER AS program
WORKDIR /src
COPY . .
RUN set -eu; \
    if [ ! -f howdah ]; then \
        rm -f rust-toolchain.toml; \
        cargo build --locked --release -p howdah-cli; \
        install --strip target/release/howdah howdah; \
        bash tools/licenses >THIRD-PARTY-LICENSES; \
        rm -r target; \
    fi; \
    install -D -t /out/usr/bin howdah; \
    install -D -t /out/usr/local/bin deploy/docker/docker-entrypoint.sh; \
    install -D -m 0644 -t /out/usr/share/doc/postgresql-howdah LICENSE THIRD-PARTY-LICENSES

FROM $BASE
ARG PG_MAJOR=17
# For a major upgrade: the version that the data has now.
ARG PG_OLD=
# With any value, the build uses no other repository than those of the base.
ARG ONLY_DEBIAN=

# The user and the sample configuration have the ids and the path of the official image. The repository of the
# PostgreSQL project is added only if Debian lacks the versions. If it cannot be reached, PgBouncer is the newest of Debian.
# The key that ssl-cert generates must not be shipped.
RUN set -eu; export DEBIAN_FRONTEND=noninteractive; \
    add() { apt-get install --yes --no-install-recommends "$@"; }; \
    apt-get update; \
    add passwd; \
    getent group postgres || groupadd --system --gid 999 postgres; \
    getent passwd postgres || useradd --system --uid 999 --gid 999 --home-dir /var/lib/postgresql --shell /bin/bash postgres; \
    mkdir -p /etc/postgresql-common/createcluster.d; \
    echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.d/howdah.conf; \
    pgbackrest="pgbackrest (>= $([ "$PG_MAJOR" -lt 19 ] && echo 2.55 || echo 2.60))"; \
    has() { apt-get satisfy --simulate "$1" >/dev/null 2>&1; }; \
    if ! has "postgresql-$PG_MAJOR, ${PG_OLD:+postgresql-$PG_OLD,} $pgbackrest, pgbouncer (>= 1.26.2)" && [ -z "$ONLY_DEBIAN" ]; then \
        add ca-certificates gnupg postgresql-common; \
        /usr/share/postgresql-common/pgdg/apt.postgresql.org.sh -y || rm -f /etc/apt/sources.list.d/pgdg.*; \
    fi; \
    add "postgresql-$PG_MAJOR" ${PG_OLD:+"postgresql-$PG_OLD"} \
        pgbackrest pgbouncer ca-certificates libnss-wrapper locales tzdata xz-utils zstd; \
    apt-get satisfy --simulate "$pgbackrest" >/dev/null; \
    localedef --inputfile en_US --charmap UTF-8 en_US.UTF-8; \
    apt-get clean; \
    rm -rf /var/lib/apt/lists/* /etc/ssl/private/ssl-cert-snakeoil.key; \
    sample=/usr/share/postgresql/$PG_MAJOR/postgresql.conf.sample; \
    dpkg-divert --add --rename --divert "$sample.dpkg" "$sample"; \
    cp "$sample.dpkg" /usr/share/postgresql/postgresql.conf.sample; \
    ln -s ../postgresql.conf.sample "$sample"; \
    install -d /docker-entrypoint-initdb.d /etc/howdah; \
    install -d -o postgres -g postgres -m 1777 /var/lib/postgresql /var/run/postgresql /backups /second-backups /howdah-secrets

LABEL org.opencontainers.image.title=Howdah org.opencontainers.image.licenses=Apache-2.0 \
    org.opencontainers.image.description="PostgreSQL $PG_MAJOR with automatic failover"
ENV HOWDAH_CONTAINER=true LANG=en_US.utf8 PG_MAJOR=$PG_MAJOR PG_OLD=$PG_OLD PGDATA=/var/lib/postgresql/data \
    PATH=/usr/lib/postgresql/$PG_MAJOR/bin:$PATH
# A number, so that Kubernetes can verify that it is not root.
USER 999:999
EXPOSE 5000 5001 5432 7432 7432/udp 8008
HEALTHCHECK --interval=5s --timeout=5s --start-period=5m CMD ["howdah", "ready"]
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["howdah", "run"]

COPY --from=program /out/usr /usr
# Fails if the program needs a newer C library than the base has.
RUN ["howdah", "--version"]
