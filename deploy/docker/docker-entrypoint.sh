#!/usr/bin/env bash
# The entry point of the image. It accepts the command lines that users give PostgreSQL's official image.

# Initialization scripts read this file to get functions, which they have already.
[ "${BASH_SOURCE[0]}" = "$0" ] || return 0
set -eo pipefail

refuse() {
  echo "howdah: $1 is not supported in this image; $2" >&2
  exit 64
}

# set_parameter NAME=VALUE
set_parameter() {
  [[ $1 =~ ^([A-Za-z_][A-Za-z0-9_.-]*)=(.*)$ ]] || refuse "the option \`-c $1\`" "write -c NAME=VALUE"
  local name=${BASH_REMATCH[1],,} value=${BASH_REMATCH[2]}
  name=${name//-/_}
  case $name=$value in
    'listen_addresses=*' | listen_addresses=0.0.0.0 | port=5432) ;;
    listen_addresses=* | port=*) refuse "$name=$value" "set HOWDAH_POSTGRESQL_LISTEN, for example to *:5432" ;;
    data_directory=*) refuse "$name" "set PGDATA" ;;
    config_file=*) refuse "$name" "pass its parameters with -c, or write them to postgresql.parameters in /etc/howdah/howdah.yml" ;;
    hba_file=* | ident_file=*) refuse "$name" "write its lines to postgresql.pg_${name%_file} in /etc/howdah/howdah.yml" ;;
    *)
      name=${name//./__}
      export "HOWDAH_POSTGRESQL_PARAMETERS_${name^^}=$value"
      ;;
  esac
}

# Turns the options of `postgres` into variables.
set_parameters() {
  local option OPTIND=1
  while getopts :c:-:B:D:h:N:p:S:F option; do
    case $option in
      c | -) set_parameter "$OPTARG" ;;
      B) set_parameter "shared_buffers=$OPTARG" ;;
      D) [ "$OPTARG" = "$PGDATA" ] || set_parameter "data_directory=$OPTARG" ;;
      h) set_parameter "listen_addresses=$OPTARG" ;;
      N) set_parameter "max_connections=$OPTARG" ;;
      p) set_parameter "port=$OPTARG" ;;
      S) set_parameter "work_mem=$OPTARG" ;;
      F) set_parameter fsync=off ;;
      *) refuse "the option -$OPTARG" "write -c NAME=VALUE" ;;
    esac
  done
  ((OPTIND > $#)) || refuse "the argument \`${!OPTIND}\`" "write -c NAME=VALUE"
}

# Gives these directories to the user postgres. Howdah itself reports one that remains unusable.
take_directories() {
  local dir
  for dir; do
    [[ $dir = /?* ]] || continue
    mkdir -p "$dir" 2>/dev/null || continue
    find "$dir" -xdev ! -user postgres -exec chown --no-dereference postgres: {} + 2>/dev/null || :
  done
}

# Replaces each secret that only root can read by a copy in memory.
copy_secrets() {
  local name dir=/dev/shm/howdah-secrets
  for name in "${!POSTGRES_@}" "${!HOWDAH_@}"; do
    if [[ $name = *_FILE && -f ${!name} ]] && ! as_postgres test -r "${!name}"; then
      install -d -m 0711 $dir
      install -o postgres -m 0400 "${!name}" "$dir/$name"
      export "$name=$dir/$name"
    fi
  done
}

to_postgres=(setpriv --reuid postgres --regid postgres --init-groups)
as_postgres() { "${to_postgres[@]}" "$@"; }

[[ $1 != -* ]] || set -- postgres "$@"
if [ "$1" = postgres ] && [[ ! $2 =~ ^(-\?|--help|-V|--version|--describe-config|--single|--check|-C.*)$ ]]; then
  set_parameters "${@:2}"
  set -- howdah run
fi
file=/etc/howdah/howdah.yml
# If the configuration names another user, the volumes are that user's.
if [[ $EUID = 0 && "$1 $2" =~ ^howdah\ (run|proxy)$ && ${HOWDAH_USER:-postgres} = postgres ]] && ! grep -qrs ^user: $file; then
  take_directories /var/lib/postgresql /var/run/postgresql /backups /second-backups /howdah-secrets "$POSTGRES_INITDB_WALDIR"
  # Howdah also writes beside the data directory, which is then in a volume, or in a new directory.
  parent=$(dirname "$PGDATA")
  if [[ $parent = /?* ]] && { [ ! -e "$parent" ] || mountpoint -q "$parent"; }; then
    install -d -o postgres -g postgres -m "$(stat -c %a "$parent" 2>/dev/null || echo 700)" "$parent" 2>/dev/null || :
  fi
  [ ! -d "$PGDATA" ] || take_directories "$PGDATA"
  copy_secrets
  # `howdah run` gives up root itself. A proxy keeps it if it has files that only root may be able to read.
  if [[ "$*" = "howdah proxy" && ! -e $file && -z $HOWDAH_CONFIG$HOWDAH_TLS_KEY ]]; then exec "${to_postgres[@]}" "$@"; fi
fi
exec "$@"
