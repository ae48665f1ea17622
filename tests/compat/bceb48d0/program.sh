#!/usr/bin/env bash
# An operator's script for what version 0.5.0 has added: the command `status`, further connection strings, advice, and the
# revocation of a certificate.
#
#   HOWDAH=/usr/bin/howdah program.sh
#
# The script starts a cluster with `howdah demo` and stops it at the end. It requires jq. Exit code 0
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
say "all steps succeeded"
