#!/bin/sh
# Stops Debian's cluster on the port $1, if nothing has been created in it. Its files remain.
set -e
command -v pg_lsclusters >/dev/null || exit 0
cd /
is_unused='SELECT NOT pg_is_in_recovery() AND NOT EXISTS (TABLE pg_replication_slots)
  AND (SELECT count(client_port) FROM pg_stat_activity) = 1 AND max(oid) < 16384 FROM (
  SELECT oid FROM pg_database UNION ALL SELECT oid FROM pg_authid UNION ALL SELECT oid FROM pg_class
  UNION ALL SELECT oid FROM pg_proc UNION ALL SELECT oid FROM pg_largeobject_metadata) objects'
pg_lsclusters --no-header | while read -r version name port status _ data _; do
  [ "$port $status" = "$1 online" ] && [ ! -e "$data/howdah.conf" ] || continue
  [ "$(runuser -u postgres -- psql -XwAt -p "$port" -d postgres -c "$is_unused" </dev/null)" = t ] || continue
  echo "Stopping Debian's unused cluster $version/$name, which has port $port."
  echo manual >"/etc/postgresql/$version/$name/start.conf"
  pg_ctlcluster "$version" "$name" stop
done
