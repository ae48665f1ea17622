#!/bin/sh
# A script of the user. It records each call, then waits while NAME.wait exists, and fails if NAME.fail exists.
cd "${0%/*}" || exit
name=$1
echo "$*" >>calls
echo "output of $name" >&2
env >"$name.env"
echo $$ >"$name.pid"
while [ -e "$name.wait" ]; do sleep 0.1; done
data=$PWD/data
case $name in
  broken) mkdir -p "$data" && touch "$data/rubbish" && exit 1 ;;
  first) [ -e first.fail ] || "$BIN/initdb" --no-sync --allow-group-access --data-checksums -U postgres "$data" || exit ;;
  post_bootstrap) [ -e post_bootstrap.fail ] || "$BIN/psql" -X -d "$2" -c 'CREATE TABLE ready ()' || exit ;;
esac
[ ! -e "$name.fail" ]
