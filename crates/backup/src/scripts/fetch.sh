#!/bin/sh
# restore_command that returns only the WAL of one history.
#   fetch.sh HISTORY FILE DESTINATION COMMAND...
# Each line of HISTORY contains a timeline, and the number of the first segment that no longer belongs to it.

history=$1 name=$2 destination=$3
shift 3
case $destination in
  /*) ;;
  *) destination=$PWD/$destination ;;
esac
[ -r "$history" ] || exit 1

while read -r timeline end; do
  case $name in
    "$timeline".history) ;;
    "$timeline"????????????????) [ $((0x${name#????????})) -lt $((0x$end)) ] || exit 1 ;;
    *) continue ;;
  esac
  # An exit code above 125 would end the server.
  "$@" "$PWD" "$name" "$destination" || exit 1
  exit 0
done < "$history"
exit 1
