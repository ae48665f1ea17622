#!/usr/bin/env bash
# An operator's script for what version 0.2.0 has added: cluster-wide settings, slots and scheduled operations.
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

work=$(mktemp -d /var/tmp/howdah-program-XXXXXX); chmod 755 "$work"
"$HOWDAH" demo --dir "$work/demo" --profile fast --ttl 4 >"$work/demo.log" 2>&1 & demo=$!
finish() { kill -INT "$demo" 2>/dev/null || true; wait "$demo" || true; rm -rf "$work"; }
trap finish EXIT
eventually grep '^export HOWDAH_ENDPOINT=' "$work/demo.log"
eval "$(cat "$work/output")"
export PGPASSFILE=$work/demo/pgpass PGUSER=demo

shows() { local filter=$1; shift; "$HOWDAH" "$@" -o json | jq -e "$filter"; }
returns() { [ "$("$HOWDAH" psql --role "$1" -- -AtXc "$2")" = "$3" ]; }
healthy='.writable and ([.members[] | select(.role != "Leader" and .state != "streaming")] == [])'
eventually shows "$healthy" list

say "a parameter, and its rollback"
shows '.dry_run and (.changes | length) == 1' edit-config -p lock_timeout=1h --dry-run >/dev/null || fail "--dry-run"
shows '.version == 2' edit-config -p lock_timeout=1h --yes >/dev/null || fail edit-config
eventually returns replica 'show lock_timeout' 1h
shows '.[-1].changes[0] | .key == "postgresql.parameters.lock_timeout" and .new == "1h"' config history >/dev/null ||
    fail "config history"
"$HOWDAH" config rollback 1 --yes
eventually returns primary 'show lock_timeout' 0

say "a permanent slot, over REST"
(umask 077; "$HOWDAH" token create settings --role admin --days 1 >"$work/token")
url=$("$HOWDAH" list -o json | jq -re '.members[0].api_url' | sed 's,/patroni$,,')
curl -fs -X PATCH -H "Authorization: Bearer $(cat "$work/token")" -d '{"slots": {"barman": {"type": "physical"}}}' \
    "$url/config" | jq -e '.slots.barman.type == "physical"' >/dev/null || fail "PATCH /config"
eventually returns primary "select slot_type from pg_replication_slots where slot_name = 'barman'" physical

say "a parameter that needs a restart"
echo 'postgresql: { parameters: { max_connections: 120 } }' | "$HOWDAH" edit-config --apply - --yes
eventually shows 'all(.members[]; .pending_restart | has("max_connections"))' list
eventually "$HOWDAH" restart --pending --rolling --yes
eventually shows "($healthy) and all(.members[]; .pending_restart == {})" list
eventually returns primary 'show max_connections' 120

say "scheduled operations"
later=$(date -u -d tomorrow +%Y-%m-%dT%H:%MZ)
eventually "$HOWDAH" switchover --scheduled "$later" --yes
"$HOWDAH" restart n3 --scheduled "$later" --yes
eventually shows '[.scheduled[].operation] | sort == ["restart", "switchover"]' list
"$HOWDAH" flush switchover
"$HOWDAH" flush restart n3
eventually shows '.scheduled == []' list
say "all steps succeeded"
