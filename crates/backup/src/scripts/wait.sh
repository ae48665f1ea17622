#!/bin/sh
# archive_command of a member. The agent of the leader archives the WAL. This script only keeps PostgreSQL from
# removing a file before that, on the primary and on the standbys.
#   wait.sh PROGRESS FILE
# PROGRESS contains the timeline and the number of the next segment to archive, in hexadecimal digits.

case $2 in
  *.history | *.backup) exit 0 ;;
esac
name=${2%.partial}
timeline=$((0x${name%????????????????}))
segment=$((0x${name#????????}))

until [ -r "$1" ] && read -r next_timeline next_segment < "$1" &&
  [ "$timeline" -le $((0x$next_timeline)) ] && [ "$segment" -lt $((0x$next_segment)) ]; do
  [ -r postmaster.pid ] || exit 1
  while read -r line; do
    if [ "$line" = stopping ]; then
      echo "PostgreSQL stops; the next leader archives $2" >&2
      # After this exit code, the archiver does not try again.
      exit 127
    fi
  done < postmaster.pid
  sleep 0.1
done
