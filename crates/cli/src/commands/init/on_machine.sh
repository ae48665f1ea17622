#!/bin/sh
# What `--install` runs as root on a member's machine. remote.rs appends the variables, the functions write_files,
# set_owners and prepare_and_start, and a call of check_machine or install_member.
# shellcheck disable=SC2154
set -eu
umask 022
cd /
export PATH="$PATH:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" LC_ALL=C
# The service has none of the administrator's variables.
for variable in $(env | sed -En 's/^((HOWDAH_|PATRONI_|PG)[A-Z0-9_]*)=.*/\1/p'); do unset "$variable"; done

refuse() {
  echo "$name: $*" >&2
  exit 1
}

# Puts the new files into a directory in memory.
stage_files() {
  stage=$(mktemp -d /run/howdah-install.XXXXXX)
  trap 'rm -rf "$stage"' EXIT
  trap 'exit 1' HUP INT TERM
  (cd "$stage"; umask 077; write_files; set_owners)
  chmod 0755 "$stage"
}

has_files() {
  [ -e "$home/howdah.yml" ] || [ -e "$home/tls/ca.crt" ]
}

names_in() {
  grep -E '^(scope|name):' "$1/howdah.yml" | sed 's/ #.*//' | tr -d "\"' \r" | sort
}

# The configuration names a certificate, but one of its files is missing.
has_lost_keys() {
  grep -qsF "$home/tls/" "$home/howdah.yml" &&
    { [ ! -s "$home/tls/ca.crt" ] || [ ! -s "$home/tls/tls.crt" ] || [ ! -s "$home/tls/tls.key" ]; }
}

require_own_files() {
  hint="choose another machine, or, if that member is no longer needed, remove it and its files as in docs/uninstall.md"
  if [ -e "$home/tls/ca.crt" ] && [ -e "$stage/tls/ca.crt" ]; then
    # The installed file can contain further CAs.
    ! grep -qvxFf "$home/tls/ca.crt" "$stage/tls/ca.crt" || refuse "$home has the files of another cluster; $hint"
  elif [ -e "$home/tls/ca.crt" ] || { [ -e "$stage/tls/ca.crt" ] && ! has_lost_keys; }; then
    refuse "$home has the files of another cluster; $hint"
  fi
  [ ! -e "$home/howdah.yml" ] || [ "$(names_in "$home")" = "$(names_in "$stage")" ] ||
    refuse "$home has the files of another member; $hint"
}

# Prints the version and the name of Debian's cluster on PostgreSQL's port, if nothing has been created in it.
unused_cluster() {
  [ -n "$port" ] && command -v pg_lsclusters >/dev/null || return 0
  is_unused='SELECT NOT pg_is_in_recovery() AND NOT EXISTS (TABLE pg_replication_slots)
    AND (SELECT count(client_port) FROM pg_stat_activity) = 1 AND max(oid) < 16384 FROM (
    SELECT oid FROM pg_database UNION ALL SELECT oid FROM pg_authid UNION ALL SELECT oid FROM pg_class
    UNION ALL SELECT oid FROM pg_proc UNION ALL SELECT oid FROM pg_largeobject_metadata) objects'
  pg_lsclusters --no-header | while read -r version cluster its_port status _ data _; do
    [ "$its_port $status" = "$port online" ] && [ ! -e "$data/howdah.conf" ] || continue
    [ "$(runuser -u postgres -- psql -XwAt -p "$port" -d postgres -c "$is_unused" </dev/null)" != t ] || echo "$version/$cluster"
  done
}

# Checks the configuration that the member will have, with substitutes for what the installation creates or frees.
check_configuration() {
  if needs_files; then
    sed -i "s|$home/tls/|$stage/tls/|g" "$stage/howdah.yml"
  else
    cp -p "$home/howdah.yml" "$stage/howdah.yml"
  fi
  install -d -o postgres -m 0700 "$stage/new"
  # A store in a directory that the installation creates.
  for parent in "${raft_dir%/*}" "${data_dir%/*}"; do
    [ -d "$parent/" ] || sed -i "s|\(destination_path: *[\"']\{0,1\}\)$parent/|\1$stage/new/|" "$stage/howdah.yml"
  done
  [ -d "${raft_dir%/*}/" ] || export HOWDAH_RAFT_DATA_DIR="$stage/new/raft"
  [ -d "${data_dir%/*}/" ] || export HOWDAH_POSTGRESQL_DATA_DIR="$stage/new/data"
  if [ -n "$(unused_cluster)" ]; then
    export HOWDAH_POSTGRESQL_LISTEN='*:61432' HOWDAH_POSTGRESQL_DATA_DIR="$stage/new/data"
  fi
  found=$(howdah config check "$stage/howdah.yml" 2>&1) || refuse "$(printf '%s\n' "$found" | sed "/^warning:/d; s|$stage|$name|g")"
}

# Changes nothing.
check_machine() {
  for program in howdah systemctl; do
    (unset -f howdah; command -v $program >/dev/null) || refuse "$program is not installed; install the package postgresql-howdah on a machine with systemd"
  done
  id postgres >/dev/null 2>&1 || refuse "the user postgres does not exist; install PostgreSQL"
  stage_files
  if has_files; then
    require_own_files
    # A running member has its ports.
    if systemctl is-active --quiet howdah; then return; fi
  elif $is_new_cluster && [ -n "$(find "$raft_dir" -type f -print -quit 2>/dev/null)" ]; then
    refuse "$raft_dir has the replicated log of another cluster; move it away, or choose another directory with --raft-dir"
  fi
  check_configuration
}

needs_files() {
  [ ! -e "$home/howdah.yml" ] || { $may_replace && has_lost_keys; } ||
    { $may_replace && ! cmp -s "$stage/howdah.yml" "$home/howdah.yml" && ! howdah ready >/dev/null 2>&1; }
}

install_member() {
  stage_files
  if has_files; then require_own_files; fi
  if needs_files; then
    if systemctl is-active --quiet howdah; then systemctl stop howdah; fi
    mkdir -p "$home"
    [ ! -e "$home/howdah.yml" ] || mv "$home/howdah.yml" "$home/howdah.yml.old"
    # The configuration comes last, because it shows that the files are complete.
    mv "$stage/howdah.yml" "$stage/howdah.yml.new"
    cp -Rp "$stage"/* "$home/"
    sync -f "$home"
    mv "$home/howdah.yml.new" "$home/howdah.yml"
  else
    echo "$name keeps the files that it has."
  fi
  if systemctl is-active --quiet howdah; then return; fi
  for cluster in $(unused_cluster); do
    echo "Stopping Debian's unused cluster $cluster, which has port $port."
    echo manual >"/etc/postgresql/$cluster/start.conf"
    pg_ctlcluster "${cluster%/*}" "${cluster#*/}" stop
  done
  prepare_and_start
}

# The members that are installed later refuse connections until then, so the warning about that would only mislead.
howdah() {
  code=0
  said=$(command howdah "$@" 2>&1) || code=$?
  printf '%s\n' "$said" | grep -v '^warning: .*raft.partner_addrs: .*Connection refused' || true
  return $code
}
