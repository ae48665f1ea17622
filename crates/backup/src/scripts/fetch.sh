#!/bin/sh
# restore_command that returns only the WAL of one history.
#   fetch.sh HISTORY ON_ERROR FILE DESTINATION COMMAND...
# Each line of HISTORY contains a timeline, and the number of the first segment that no longer belongs to it.
# ON_ERROR is the exit code if the store fails. PostgreSQL takes one below 126 for the end of the archive.

history=$1 on_error=$2 name=$3 destination=$4
shift 4
case $destination in
  /*) ;;
  *) destination=$PWD/$destination ;;
esac
[ -r "$history" ] || exit "$on_error"

while read -r timeline end; do
  case $name in
    "$timeline".history) ;;
    "$timeline"????????????????) [ $((0x${name#????????})) -lt $((0x$end)) ] || exit 1 ;;
    *) continue ;;
  esac
  "$@" "$PWD" "$name" "$destination"
  status=$?
  [ "$status" -le 1 ] || exit "$on_error"
  exit "$status"
done < "$history"
exit 1
