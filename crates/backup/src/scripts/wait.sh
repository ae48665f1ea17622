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

# PostgreSQL's archiver answers no other process while this script runs, and DROP DATABASE, for example, needs an answer.
attempts=100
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
  attempts=$((attempts - 1))
  if [ "$attempts" = 0 ]; then
    echo "$2 is not archived yet, and is kept; see howdah doctor" >&2
    # The archiver ends, and PostgreSQL starts another one.
    exit 127
  fi
  sleep 0.1
done
