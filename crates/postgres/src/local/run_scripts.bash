#!/usr/bin/env bash
# Runs the initialization scripts in the directory $0. Scripts for PostgreSQL's official image rely on these names, on the
# order of the locale, and on one shell for all scripts that are not executable.
set -Eeo pipefail
exec >&2

docker_process_sql() { command psql --no-psqlrc --no-password --set ON_ERROR_STOP=1 "$@"; }
# shellcheck disable=SC2034
psql=(docker_process_sql)

docker_process_init_files() {
  local f
  for f; do
    # An earlier script can have changed these.
    set -Eeo pipefail +u
    case $f in
      *.sh | *.sql | *.sql.gz | *.sql.xz | *.sql.zst) printf '\nhowdah: running %s\n' "$f" ;;
      *) echo "ignoring $f, which is not a script" ;;
    esac
    # shellcheck disable=SC1090
    case $f in
      *.sh) if [ -x "$f" ]; then "$f"; else . "$f"; fi ;;
      *.sql) docker_process_sql --file "$f" ;;
      *.sql.gz) gzip -dc <"$f" | docker_process_sql ;;
      *.sql.xz) xz -dc <"$f" | docker_process_sql ;;
      *.sql.zst) zstd -dc <"$f" | docker_process_sql ;;
    esac
  done
}
# For executable scripts, which read docker-entrypoint.sh to get them.
export -f docker_process_sql docker_process_init_files

howdah_scripts=("$0"/*) howdah_next=0
howdah_run_remaining() {
  while ((howdah_next < ${#howdah_scripts[@]})); do
    howdah_next=$((howdah_next + 1))
    docker_process_init_files "${howdah_scripts[howdah_next - 1]}"
  done
}

# A script that ends early and successfully must not cause the others to be skipped.
exit() {
  local status=${1:-$?}
  if [ "$status" = 0 ] && [ "$BASHPID" = $$ ]; then howdah_run_remaining; fi
  builtin exit "$status"
}

howdah_run_remaining
