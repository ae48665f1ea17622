#!/bin/sh
# Fetches a WAL file from one of two stores.
#   stores.sh LIST PGBACKREST DATA_DIR FILE DESTINATION
# Each line of LIST contains the number of the first segment for which a store is not asked, and its configuration file.
# Only the first store is asked for a history file. A store that hangs thus delays no standby at the end of the archive.

while read -r end config; do
  case $4 in
    *.history) ;;
    *) [ $((0x${4#????????})) -lt $((0x$end)) ] || continue ;;
  esac
  read -r _ stanza < "$config" &&
    "$2" --config="$config" --stanza="$stanza" --pg1-path="$3" archive-get "$4" "$5" < /dev/null && exit 0
  case $4 in
    *.history) break ;;
  esac
done < "$1"
exit 1
