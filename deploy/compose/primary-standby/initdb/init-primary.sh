#!/bin/bash
# Runs once, for a new cluster. Howdah sets up the replication and the archive.
set -e
psql -v ON_ERROR_STOP=1 --username "$POSTGRES_USER" --dbname "$POSTGRES_DB" <<'SQL'
CREATE SCHEMA proyecto;
CREATE TABLE proyecto.usuarios (id serial PRIMARY KEY, nombre text NOT NULL);
CREATE TABLE proyecto.logs_replicacion (id serial PRIMARY KEY, evento text NOT NULL, fecha timestamptz DEFAULT now());
INSERT INTO proyecto.usuarios (nombre) SELECT 'usuario ' || n FROM generate_series(1, 5) AS n;
SQL
