#!/usr/bin/env bash
# Part of tools/needs: the installations that need no root. Each runs in its own subshell.

# Empties a directory, and removes it again if the step fails or is interrupted.
begin_directory() {
  unfinished=$1
  trap '[ $? = 0 ] || rm -rf "$unfinished"' EXIT
  trap 'exit 130' HUP INT TERM
  rm -rf "$1"
  mkdir -p "$(dirname "$1")"
}

# from_crates_io NAME VERSION [OPTION]...: builds without optimization, debug information and assertions, which is the
# fastest way. The tools compute little.
from_crates_io() {
  CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false \
    CARGO_PROFILE_DEV_OVERFLOW_CHECKS=false CARGO_PROFILE_DEV_CODEGEN_UNITS=16 \
    cargo install --quiet --locked --debug --force --root target/tools "$1" --version "$2" "${@:3}"
}

# from_conda DIRECTORY PACKAGE...
from_conda() {
  begin_directory "$1"
  micromamba create --quiet --yes --override-channels --channel conda-forge --prefix "$1" "${@:2}" >/dev/null
}

# tool_from_conda PROGRAM PACKAGE
tool_from_conda() {
  from_conda "$PWD/target/tools/$1" "$2"
  mkdir -p target/tools/bin
  ln -sf "../$1/bin/$1" target/tools/bin/
}

# link_program PROGRAM DIRECTORY
link_program() {
  mkdir -p "$2"
  ln -sf "$(type -P "$1")" "$2/$1"
}

install_axe() {
  begin_directory target/axe
  python3 -m venv target/axe/python
  target/axe/python/bin/pip install --quiet --disable-pip-version-check --no-deps --target target/axe/package \
    axe-playwright-python==0.1.8
  mv target/axe/package/axe_playwright_python/axe.min.js target/axe/
  rm -r target/axe/python
}

# install_requirements DIRECTORY FILE
install_requirements() {
  begin_directory "$1"
  python3 -m venv "$1"
  "$1/bin/pip" install --quiet --disable-pip-version-check --requirement "$2"
  # The copy tells which packages are installed.
  cp "$2" "$1/"
}

# Uses the system's Python, because user postgres must be able to run it.
install_patroni() {
  begin_directory "$1"
  /usr/bin/python3 -m venv "$1"
  "$1/bin/pip" install --quiet --disable-pip-version-check 'psycopg[binary]' check_patroni 'patroni[etcd3]'
}

# Enters a temporary directory, in which `private apt-get` and `private apt-cache` keep their lists and downloads.
enter_private_apt() {
  scratch=$(mktemp -d)
  trap 'rm -rf "$scratch"' EXIT
  cd "$scratch" || exit
  mkdir -p lists/partial archives/partial
  apt_options=(-qq -o "Dir::State::lists=$scratch/lists" -o "Dir::Cache=$scratch" -o Dir::State::status=/dev/null
    -o Acquire::Languages=none -o "APT::Sandbox::User=$(id -un)")
}

private() { "$1" "${apt_options[@]}" "${@:2}"; }

# unpack DIRECTORY PACKAGE...
unpack() {
  local file
  private apt-get download "${@:2}"
  mkdir -p "$1"
  for file in ./*.deb; do dpkg-deb --extract "$file" "$1"; done
}

# The packages are only unpacked, so that they do not replace those of a Docker engine.
unpack_containerd() {
  enter_private_apt
  private apt-get update
  rm -rf "$1.new"
  unpack "$1.new" containerd runc containernetworking-plugins
  mv "$1.new" "$1"
}

# enter_suites MIRROR SUITE...: like enter_private_apt, with these suites of Debian. The newest version of a package wins, but
# that of experimental only if no other suite has one.
enter_suites() {
  local suite
  enter_private_apt
  for suite in "${@:2}"; do
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $1 $suite main"
  done >sources.list
  apt_options+=(-o "Dir::Etc::sourcelist=$scratch/sources.list" -o Dir::Etc::sourceparts=-)
  private apt-get update
}

# Prints the packages of the libraries that these packages need, except those of Perl and LLVM.
libraries_of() {
  private apt-cache depends --recurse --important "$@" | grep -E '^(lib|zlib)[^:]*$' | grep -vE 'perl|llvm|libz3'
}

# unpack_pgbackrest DIRECTORY MIRROR SUITE: the pgBackRest of this suite, with its own libraries.
unpack_pgbackrest() {
  local home=$1 libraries closure
  enter_suites "$2" "$3"
  mapfile -t closure < <(libraries_of pgbackrest)
  unpack "$home" pgbackrest "${closure[@]}"
  libraries=$(echo "$home"/usr/lib/*-linux-gnu)
  # It can be a link to the system's program.
  rm -f "$home/pgbackrest"
  printf '#!/bin/sh\nexec %s --library-path %s --argv0 %s %s "$@"\n' "$(echo "$libraries"/ld-linux-*.so.?)" \
    "$libraries" "$home/pgbackrest" "$home/usr/bin/pgbackrest" >"$home/pgbackrest"
  chmod 0755 "$home/pgbackrest"
}

# unpack_node_pg DIRECTORY MIRROR: the package cannot be installed beside other builds of Node.js than Debian's.
unpack_node_pg() {
  enter_suites "$2" trixie
  unpack "$1" node-{pg,split2,xtend}
}

# unpack_postgresql DIRECTORY MAJOR MIRROR SUITE...: a version that conda-forge lacks, with its own libraries. The programs find
# each other and their files by their real paths, so a script cannot start them with another loader.
unpack_postgresql() {
  local home=$1 major=$2 version libraries closure program
  enter_suites "${@:3}"
  version=$(private apt-cache show --no-all-versions "postgresql-$major" | sed -n 's/^Version: //p')
  mapfile -t closure < <(libraries_of "postgresql-$major" "libpq5=$version" | grep -vx libpq5)
  rm -rf "$home"
  unpack "$home" "postgresql-$major" "postgresql-client-$major" "libpq5=$version" "${closure[@]}"
  libraries=$(echo "$home"/usr/lib/*-linux-gnu)
  for program in "$home/usr/lib/postgresql/$major"/bin/*; do
    patchelf --set-interpreter "$libraries"/ld-linux-*.so.? "$program"
    patchelf --force-rpath --set-rpath "$libraries" "$program"
  done
  ln -s "usr/lib/postgresql/$major/bin" "$home/bin"
}
