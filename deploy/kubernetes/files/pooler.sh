#!/bin/bash
# pooler.sh rw|ro        runs PgBouncer with the certificate of PostgreSQL in this pod, and starts it again if it ends
# pooler.sh check FILE INSTALLED
#                        fails if PgBouncer refuses the user's parameters in FILE, or logins that it accepts with INSTALLED
set -u
umask 077
password=/run/secrets/howdah/pooler
marker='/^; pooler.parameters/'

# Prints PgBouncer's complaint about the parameters on the standard input. It has no option that only checks them, so it
# is started without a port.
refusal() {
  local dir; dir=$(mktemp -d)
  { echo '[pgbouncer]'; cat; printf '%s =\n' listen_addr unix_socket_dir logfile pidfile; } >"$dir/ini"
  timeout 1 pgbouncer "$dir/ini" 2>&1 | grep -m 1 -oE '(unknown parameter|invalid value).*' | sed "s/ in configuration (.*//"
  rm -r "$dir"
}

if [ "$1" = check ]; then
  cause=$(sed "1,${marker}d" "$2" | refusal)
  [ -z "$cause" ] || { echo "PgBouncer refuses pooler.parameters ($cause); correct them" >&2 && exit 1; }
  ignored='^ignore_startup_parameters'
  if grep -s "$ignored" "$3" | tail -n 1 | grep -q options && ! sed "1,${marker}d" "$2" | grep -q "$ignored"; then
    echo "nothing was changed: PgBouncer would refuse the logins whose \`options\` it ignores now; if no client sends any, set" \
      "pooler.parameters.ignore_startup_parameters to extra_float_digits, and otherwise to extra_float_digits,options" >&2
    exit 1
  fi
  exit
fi

configured=/etc/howdah/pooler-$1.ini
# The volume keeps the parameters with which PgBouncer has last started.
worked=/mnt/pooler-$1.parameters
own=/run/postgresql/pooler-$1
socket=/run/postgresql/.s.PGSQL.$(sed -n 's/^listen_port = //p' "$configured" | tail -n 1)
# A wrong path in the user's parameters must not keep PgBouncer from starting.
certificate=$(sed -n 's/^client_tls_cert_file = //p' "$configured" | head -n 1)
key=$(sed -n 's/^client_tls_key_file = //p' "$configured" | head -n 1)

write_users() {
  printf '"howdah_pooler" "%s"\n' "$(tr -d '\r\n' <$password | sed 's/"/""/g')" >"$own.users"
}

# Starts PgBouncer with these parameters. Fails if it ends before it listens.
start() {
  { sed "${marker}q" "$configured"; echo "$1"; } >"$own.ini"
  rm -f "$socket" "$socket.lock"
  write_users
  pgbouncer "$own.ini" &
  pooler=$!
  until [ -S "$socket" ]; do kill -0 $pooler 2>/dev/null || return; sleep 0.1; done
}

# The member shows this text as its problem.
report() { echo "$1" | tee "$own.problem" >&2; }

# The member renews its certificate, and the kubelet updates the files of Secrets.
follow_files() {
  local loaded present
  loaded=$(cksum "$certificate" "$key" $password)
  while sleep 1 && kill -0 $pooler 2>/dev/null; do
    present=$(cksum "$certificate" "$key" $password) || continue
    [ "$present" = "$loaded" ] || { write_users && kill -HUP $pooler; }
    loaded=$present
    [ -n "$has_fallen_back" ] || ((SECONDS < 30)) || rm -f "$own.problem"
  done
}

# SIGTERM arrives after the member has stopped. PgBouncer would then wait for its clients, which it cannot serve.
trap exit TERM
until [ -s "$certificate" ] && [ -s "$key" ]; do sleep 0.2; done
parameters=$(sed "1,${marker}d" "$configured")
while :; do
  has_fallen_back='' SECONDS=0
  if start "$parameters"; then
    echo "$parameters" 2>/dev/null >"$worked"
  elif { [ -e "$worked" ] && start "$(<"$worked")"; } || start ''; then
    has_fallen_back=1 cause=$(refusal <<<"$parameters")
    report "PgBouncer does not start with pooler.parameters, so it uses the last ones that worked${cause:+ ($cause)}"
  fi
  follow_files
  wait $pooler
  report "PgBouncer has ended with status $?, and is started again"
done
