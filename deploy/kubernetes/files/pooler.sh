#!/bin/bash
# pooler.sh rw|ro: runs PgBouncer with the certificate of the member in this pod.
set -eu
umask 077
certificate=/var/lib/postgresql/data.tls/tls.crt
password=/run/secrets/howdah/pooler

write_users() {
  printf '"howdah_pooler" "%s"\n' "$(tr -d '\r\n' <$password | sed 's/"/""/g')" >"/run/postgresql/pooler-$1.users"
}

trap exit TERM
until [ -s $certificate ] && [ -s "${certificate%.crt}.key" ]; do sleep 0.2; done
write_users "$1"
pgbouncer "/etc/howdah/pooler-$1.ini" &
pooler=$!

# The member renews its certificate, and the kubelet updates the password.
loaded=$(cksum $certificate $password)
while sleep 10; do
  present=$(cksum $certificate $password) || continue
  [ "$present" = "$loaded" ] || { write_users "$1" && kill -HUP $pooler; }
  loaded=$present
done &

# SIGTERM arrives after the member has stopped. PgBouncer would then wait for its clients, which it cannot serve.
wait $pooler
