#!/usr/bin/env bash
# An operator's script that follows the manual of version 0.6.0.
#
#   HOWDAH=/usr/bin/howdah program.sh
#
# The script starts a cluster with `howdah demo` and stops it at the end. It requires jq, curl and psql. Exit code 0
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
export PGPASSFILE=$work/demo/pgpass PGUSER=demo

shows() { local filter=$1; shift; "$HOWDAH" "$@" -o json | jq -e "$filter"; }
returns() { [ "$("$HOWDAH" psql --role "$1" -- -AtXc "$2")" = "$3" ]; }
responds() { curl -fs "$url$2" | jq -e "$1"; }
has_metric() { curl -fs "$url/metrics" | grep -E "$1"; }
healthy='.writable and ([.members[] | select(.role != "Leader" and .state != "streaming")] == [])'
list() { "$HOWDAH" list -o json; }
leader() { list | jq -re .leader; }
rest_of() { list | jq -re --arg name "$1" '.members[] | select(.name == $name) | .api_url' | sed 's,/patroni$,,'; }
code() { curl -s -o /dev/null -w '%{http_code}' "$@"; }
# Wait until the cluster accepts writes and every replica is streaming.

say "REST health checks, as a load balancer sends them"
eventually shows "$healthy" list
old=$(leader); url=$(rest_of "$old")
[ "$(code "$url/health")" = 200 ] || fail "/health of $old"
[ "$(code "$url/primary")" = 200 ] || fail "/primary of $old"
[ "$(code "$url/replica")" = 503 ] || fail "/replica of $old"
curl -fs "$url/patroni" | jq -e '.role == "primary" and .state == "running" and .patroni.scope != ""' >/dev/null ||
    fail /patroni

say "switchover from $old to the replica with the least lag"
new=$(list |
    jq -re '[.members[] | select(.role == "Replica" and .state == "streaming")] | sort_by(.replay_lag) | .[0].name')
"$HOWDAH" switchover --dry-run --candidate "$new" -o json | jq -e '[.checks[] | select(.met | not)] == []' >/dev/null ||
    fail "switchover --dry-run"
"$HOWDAH" switchover --leader "$old" --candidate "$new" --yes
eventually shows "$healthy" list
[ "$(leader)" = "$new" ] || fail "the leader is $(leader), not $new"
[ "$(code "$(rest_of "$new")/primary")" = 200 ] || fail "/primary of $new"
[ "$(code "$(rest_of "$old")/replica?lag=16MB")" = 200 ] || fail "/replica of $old"
"$HOWDAH" history -o json | jq -e --arg to "$new" '.[-1] | .kind == "switchover" and .to == $to' >/dev/null ||
    fail history
"$HOWDAH" explain >/dev/null

say "metrics"
curl -fs "$(rest_of "$new")/metrics" >"$work/metrics"
awk '$1 ~ /^patroni_primary[{]/ { primary = $2 } $1 ~ /^howdah_writable[{]/ { writable = $2 }
    END { exit !(primary == 1 && writable == 1) }' "$work/metrics" || fail metrics

say "SQL on the primary and on a standby"
[ "$("$HOWDAH" psql -- -AtXc 'select pg_is_in_recovery()')" = f ] || fail "psql"
[ "$("$HOWDAH" psql --role replica -- -AtXc 'select pg_is_in_recovery()')" = t ] || fail "psql --role replica"
psql -AtXc 'select 1' "$("$HOWDAH" dsn)" >/dev/null
"$HOWDAH" dsn --format uri -o json | jq -re .dsn | grep -q '^postgresql://' || fail "dsn --format uri"

say "maintenance mode"
"$HOWDAH" pause; [ "$(list | jq .pause)" = true ] || fail pause
"$HOWDAH" resume; [ "$(list | jq .pause)" = false ] || fail resume

say "fencing of $old for work on its machine"
"$HOWDAH" fence "$old" --yes
list | jq -e --arg name "$old" '.members[] | select(.name == $name) | .fenced' >/dev/null || fail fence
"$HOWDAH" doctor >/dev/null && fail "doctor reports no problem while a member is fenced"
"$HOWDAH" unfence "$old" --yes
eventually shows "$healthy" list

say "REST requests with a token"
(umask 077; "$HOWDAH" token create nightly --role operator --days 1 >"$work/token")
auth="Authorization: Bearer $(cat "$work/token")"
[ "$(code -X POST "$url/reload")" = 401 ] || fail "a request without a token is not rejected"
[ "$(code -X POST -H "$auth" "$url/reload")" = 202 ] || fail "reload"
[ "$(curl -s -X POST -H "$auth" -d "{\"leader\": \"$new\", \"candidate\": \"$old\"}" "$url/switchover")" = \
    "Successfully switched over to \"$old\"" ] || fail "switchover over REST"
"$HOWDAH" token revoke nightly
[ "$(code -X POST -H "$auth" "$url/reload")" = 401 ] || fail "a revoked token is accepted"
"$HOWDAH" audit -o json | jq -e '[.[] | select(.who | contains("nightly"))] | length >= 2' >/dev/null || fail audit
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

say "status is another name for list"
eventually shows '.summary.state == "healthy"' status
eventually "$HOWDAH" reload --force

say "connection strings"
for format in ruby asyncpg node; do
    eventually shows '.dsn | contains("5999")' dsn --format "$format" --proxy 127.0.0.1:5999
done

say "advice does not change the exit code of doctor"
eventually shows '.healthy and all(.findings[]; .advice)' doctor

say "the revocation of a certificate"
eventually "$HOWDAH" token revoke --certificate reports
eventually shows 'any(.[]; .what | contains("reports"))' audit

say "an export applies without a change"
(umask 077; "$HOWDAH" apply --export >"$work/cluster.yml")
eventually shows '.changed == false' apply "$work/cluster.yml" --yes

say "access to a database"
(umask 077; echo reports-today >"$work/reports.password")
cat >"$work/access.yml" <<'END'
roles: { reports: { password_file: reports.password } }
databases: { shop: { access: { reports: read } } }
END
eventually "$HOWDAH" apply "$work/access.yml" --yes
as_reader() { PGPASSWORD=reports-today "$HOWDAH" psql -U reports -d shop -- -Xwc "$1"; }
eventually as_reader 'table orders'
! as_reader 'delete from orders' 2>/dev/null || fail "a reader can delete rows"
say "all steps succeeded"
