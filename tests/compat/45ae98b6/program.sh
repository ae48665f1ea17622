#!/usr/bin/env bash
# An operator's script for what version 0.4.0 has added: codes of problems, an export of the cluster, extensions, connection
# strings, sessions, and a restart that the members carry out.
#
#   HOWDAH=/usr/bin/howdah program.sh
#
# The script starts a cluster with `howdah demo` and stops it at the end. It requires curl, jq and psql. Exit code 0
# means that all steps succeeded.
set -euo pipefail
HOWDAH=${HOWDAH:-howdah}
say() { printf '%s  %s\n' "$(date +%T)" "$*"; }
fail() { printf 'FAILED: %s\n' "$*" >&2; exit 1; }
# Repeats a command until it succeeds, for at most two minutes.
eventually() {
    local deadline=$((SECONDS + 120))
    until "$@" >"$work/output" 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "$*: $(tail -n 20 "$work/output")"
        sleep 0.2
    done
}

work=$(mktemp -d "${HOWDAH_TEST_ROOT:-/var/tmp}/howdah-program-XXXXXX"); chmod 755 "$work"
"$HOWDAH" demo --dir "$work/demo" --profile default --ttl 10 >"$work/demo.log" 2>&1 & demo=$!
finish() { kill -INT "$demo" 2>/dev/null || true; wait "$demo" || true; rm -rf "$work"; }
trap finish EXIT
eventually grep '^export HOWDAH_ENDPOINT=' "$work/demo.log"
eval "$(cat "$work/output")"

shows() { local filter=$1; shift; "$HOWDAH" "$@" -o json | jq -e "$filter"; }
responds() { curl -fs "$url$2" | jq -e "$1"; }
has_metric() { curl -fs "$url/metrics" | grep -E "$1"; }

say "the code of a problem"
eventually shows '.summary.state == "healthy"' list
url=$("$HOWDAH" list -o json | jq -re '.members[0].api_url' | sed 's,/patroni$,,')
has_problem() { { "$HOWDAH" doctor -o json || true; } | jq -e "any(.findings[]; .code == \"$1\")"; }
eventually "$HOWDAH" pause
eventually has_problem maintenance
eventually has_metric '^howdah_problem\{.*code="maintenance".*\} 1$'
eventually "$HOWDAH" resume

say "a database with an extension, and an export"
echo 'databases: { shop: { encoding: UTF8, extensions: [pg_trgm] } }' >"$work/shop.yml"
eventually "$HOWDAH" apply "$work/shop.yml" --yes
(umask 077; "$HOWDAH" apply --export >"$work/cluster.yml")
grep -q pg_trgm "$work/cluster.yml" || fail "the export lacks the extension"
eventually shows '.changed == false' apply "$work/cluster.yml" --dry-run

say "connection strings and sessions"
eventually shows '.dsn | startswith("postgresql+psycopg://")' dsn --format sqlalchemy
eventually shows '.dsn | contains("tcp_user_timeout")' dsn
eventually shows '.dsn | contains("tcp_user_timeout") | not' dsn --bulk-load
eventually shows '.dsn | contains("port=5999")' dsn --proxy 127.0.0.1:5999
eventually responds 'type == "array"' /sessions

say "a restart that continues without its client"
eventually shows '.summary.state == "healthy"' list
before=$("$HOWDAH" list -o json | jq -c '[.members[].postmaster_start]')
"$HOWDAH" restart --rolling --yes >/dev/null & client=$!
restarted="([.members[].postmaster_start | values] - $before | length)"
eventually shows "$restarted > 0" list
kill "$client" 2>/dev/null || true
eventually shows "$restarted == 3 and .summary.state == \"healthy\"" list
say "all steps succeeded"
