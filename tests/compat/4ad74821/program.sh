#!/usr/bin/env bash
# An operator's script for what version 0.3.0 has added: readiness, the summary, a cluster from a file, drills, outages,
# reports, and the members.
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

say "readiness and the summary"
"$HOWDAH" ready --wait 120
eventually shows '.summary.state == "healthy" and .summary.level == "ok"' list
url=$("$HOWDAH" list -f json | jq -re '.members[0].api_url' | sed 's,/patroni$,,')
eventually responds '.ready and .not_ready_because == null' /ready
eventually responds '.howdah.summary.state == "healthy"' /cluster
eventually has_metric '^howdah_state\{.*state="healthy".*\} 1$'

say "logs and a report"
eventually "$HOWDAH" logs n2 -n 10
"$HOWDAH" report "$work/report.tar.gz"
tar -tzf "$work/report.tar.gz" | grep README.txt >/dev/null || fail report

say "settings, a role and a database from a file"
(umask 077; echo shop-today >"$work/shop.password")
"$HOWDAH" show-config -o json | jq '{
    members: ["n1", "n2", "n3"],
    settings: (. + {synchronous_mode: "quorum", failover_after: "off"}),
    roles: {shop: {password_file: "shop.password"}},
    databases: {shop: {owner: "shop"}}
}' >"$work/cluster.yml"
eventually shows '.dry_run and .changed' apply "$work/cluster.yml" --dry-run
eventually "$HOWDAH" apply "$work/cluster.yml" --yes
eventually shows '.changed == false' apply "$work/cluster.yml" --yes
eventually env PGPASSWORD=shop-today "$HOWDAH" psql -U shop -d shop -- -Xwc 'create table if not exists orders ()'
eventually shows '[.members[] | select(.role == "Quorum Standby")] | length == 2' list

say "a drill, and its outage"
eventually shows '.passed and .lost == 0 and .from != .to' drill switchover --yes
eventually shows 'any(.[]; .kind == "drill" and .drill.passed) and any(.[]; .outage.duration_ms > 0)' history -e
eventually has_metric '^howdah_leader_drill_last_success_timestamp_seconds\{.*drill="switchover".*\} [1-9]'

say "the members, and the preconditions of a removal"
eventually shows 'length == 3 and all(.[]; .vote == "voter" and .reachable)' member list
standby=$("$HOWDAH" list -o json | jq -re 'first(.members[] | select(.role != "Leader")).name')
eventually "$HOWDAH" member remove "$standby" --dry-run
eventually shows 'length == 3 and all(.[]; .leaving == false)' member list
say "all steps succeeded"
