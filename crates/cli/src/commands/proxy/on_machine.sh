#!/bin/sh
# What `howdah proxy --install` runs as root on an application's machine. install.rs appends the variable name, the function
# write_files, and a call of install_proxy. Only the connection string goes to the standard output.
# shellcheck disable=SC2154
set -eu
umask 022
cd /
export PATH="$PATH:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" LC_ALL=C
for variable in $(env | sed -En 's/^((HOWDAH_|PATRONI_|PG)[A-Z0-9_]*)=.*/\1/p'); do unset "$variable"; done
home=/etc/howdah

refuse() {
  echo "$name: $*" >&2
  exit 1
}

check_machine() {
  for program in howdah systemctl; do
    command -v $program >/dev/null || refuse "$program is not installed; install the package postgresql-howdah on a machine with systemd"
  done
  id postgres >/dev/null 2>&1 || refuse "the user postgres does not exist; install the package postgresql-howdah"
  if systemctl is-enabled --quiet howdah || systemctl is-active --quiet howdah || grep -qsE '^ *(data_dir|self_addr):' $home/howdah.yml; then
    refuse "this machine is a member, which has a proxy already; see \`howdah dsn --proxy 5000\`"
  fi
}

# A running proxy loads a new certificate that has its present name.
install_files() {
  stage=$(mktemp -d /run/howdah-install.XXXXXX)
  trap 'rm -rf "$stage"' EXIT
  trap 'exit 1' HUP INT TERM
  (cd "$stage"; umask 077; write_files)
  if [ -s $home/tls/ca.crt ]; then
    ! grep -qvxFf $home/tls/ca.crt "$stage/tls/ca.crt" ||
      refuse "$home has the files of another cluster; a second proxy needs a file and a service of its own"
  elif [ -e $home/howdah.yml ] && ! grep -qF $home/tls/ $home/howdah.yml; then
    refuse "$home/howdah.yml uses no certificate from $home/tls; move that file away"
  fi
  install -d -m 0755 $home
  install -d -o postgres -g postgres -m 0755 $home/tls
  if [ -e $home/howdah.yml ] && ! howdah config check >/dev/null 2>&1; then
    systemctl stop howdah-proxy
  fi
  [ -s $home/tls/ca.crt ] || install -o postgres -g postgres -m 0644 "$stage/tls/ca.crt" $home/tls
  install -o postgres -g postgres -m 0600 "$stage/tls/tls.key" "$stage/tls/tls.crt" $home/tls
  [ -e $home/howdah.yml ] || install -m 0644 "$stage/howdah.yml" $home
}

install_proxy() {
  check_machine
  install_files
  howdah config check >&2
  systemctl enable --quiet --now howdah-proxy
  howdah ready --wait 30 >&2 || { journalctl -u howdah-proxy -n 5 --no-pager -o cat >&2; exit 1; }
  address=$(sed -n 's/^[^#]*read_write: *["'\'']\{0,1\}[^ ,}]*:\([0-9]*\).*/127.0.0.1:\1/p' $home/howdah.yml)
  howdah dsn --proxy "${address:-127.0.0.1:5000}"
}
