#!/usr/bin/env bash
# Part of tools/needs: collects what is missing, asks, and runs the installations.

# The steps, their descriptions and their names are indexed by the destination.
declare -A seen commands descriptions names
forget_plan() {
  seen=() commands=() descriptions=() names=() destinations=() packages=() obstacles=()
}
forget_plan

has() { type -P "$1" >/dev/null; }

is_first() { [ -z "${seen[$1]:-}" ] && seen[$1]=1; }

is_at_least() { printf '%s\n' "$2" "$1" | sort --version-sort --check=quiet; }

# has_version MINIMUM COMMAND...: whether the command prints this version or a later one.
has_version() {
  [[ $("${@:2}" 2>/dev/null) =~ [0-9]+(\.[0-9]+)+ ]] && is_at_least "${BASH_REMATCH[0]}" "$1"
}

# offers PACKAGE MINIMUM: whether apt-get can install this version. A new machine has no lists of packages yet, so this
# must be asked only about versions that Debian 13 has.
offers() {
  local candidate debian
  candidate=$(LC_ALL=C apt-cache policy "$1" 2>/dev/null | sed -n 's/^ *Candidate: \([0-9]\)/\1/p')
  if [ -n "$candidate" ]; then
    is_at_least "$candidate" "$2"
  else
    # shellcheck source=/dev/null
    debian=$(. /etc/os-release && [ "$ID" = debian ] && echo "${VERSION_ID:-13}") && [ "$debian" -ge 13 ]
  fi
}

package() {
  if is_first "package $1"; then packages+=("$1"); fi
}

# programs PROGRAM[:PACKAGE]...: plans the packages of the missing programs.
programs() {
  local entry
  for entry in "$@"; do
    has "${entry%:*}" || package "${entry#*:}"
  done
}

# impossible WHAT WHY
impossible() { obstacles+=("$1: $2"); }

is_planned() { [ -n "${commands[$1]:-}" ]; }

# step WHAT FROM DIRECTORY COMMAND...: plans an installation that needs no root. Cargo's tools share their directory.
# In any other, a later step replaces the earlier one.
step() {
  local key=$3 existing=$3
  [ "$3" != target/tools/bin ] || key+=" $1"
  until [ -e "$existing" ]; do existing=$(dirname "$existing"); done
  [ -w "$existing" ] || { impossible "$1" "$existing belongs to another user; remove it, or run this as that user" && return; }
  is_planned "$key" || destinations+=("$key")
  names[$key]=$1
  descriptions[$key]="$1: from $2, into $3, without root"
  commands[$key]=$(printf '%q ' "${@:4}")
}

is_empty_plan() { [ $((${#packages[@]} + ${#destinations[@]} + ${#obstacles[@]})) = 0 ]; }

package_list() {
  local name list=
  for name in "${packages[@]}"; do
    [ "$name" != postgresql ] || name+=" (the newest supported server)"
    list+=${list:+, }$name
  done
  echo "$list"
}

print_items() {
  local key
  [ ${#packages[@]} = 0 ] || echo "  - $(package_list): with their dependencies from apt-get, into the system, as root"
  for key in "${destinations[@]}"; do echo "  - ${descriptions[$key]}"; done
  [ ${#obstacles[@]} = 0 ] || printf '  - %s\n' "${obstacles[@]}"
}

print_plan() {
  echo "needs: these programs are missing, and will be installed:"
  print_items
  [ ${#packages[@]} = 0 ] || echo "No service will be started or enabled."
}

how_to_install_packages() {
  echo "as root, run: $PWD/tools/needs.d/apt-install ${packages[*]}"
}

refuse_impossible_plan() {
  if [ ${#packages[@]} = 0 ]; then
    :
  elif ! has apt-get; then
    impossible "$(package_list)" "apt-get is not available; install your system's equivalents of these Debian packages"
  elif [ $EUID != 0 ] && ! has sudo; then
    impossible "$(package_list)" "sudo is not available; $(how_to_install_packages)"
  fi
  [ ${#obstacles[@]} = 0 ] || {
    echo "needs: nothing was installed, because these programs are missing and cannot be installed:"
    printf '  - %s\n' "${obstacles[@]}"
    exit 2
  } >&2
}

confirm_plan() {
  local answer
  if [ -n "${CI:-}" ]; then
    print_plan >&2
  elif [ -t 0 ] && (: >/dev/tty) 2>/dev/null; then
    # The question must be visible even if the output is redirected.
    { print_plan && printf 'Install them? [Y/n] '; } >/dev/tty
    read -r answer || answer=no
    [[ ${answer,,} =~ ^(y|yes|)$ ]] || {
      echo "needs: nothing was installed; install the listed programs yourself, or repeat the command and answer y" >&2
      exit 1
    }
  else
    { print_plan && echo "needs: continuing without a question, because there is no terminal"; } >&2
  fi
}

fail() {
  echo "needs: $1" >&2
  exit 2
}

install_packages() {
  local as_root=()
  echo "needs: installing the system's packages" >&2
  if [ $EUID != 0 ]; then
    as_root=(sudo)
    sudo true || fail "cannot install $(package_list), because sudo has failed; $(how_to_install_packages)"
  fi
  "${as_root[@]}" tools/needs.d/apt-install "${packages[@]}" || fail "apt-get could not install $(package_list)"
  hash -r
}

run_plan() {
  local key code
  [ ${#packages[@]} = 0 ] || install_packages
  for key in "${destinations[@]}"; do
    echo "needs: installing ${names[$key]}" >&2
    # As the operand of ||, the step would continue after an error.
    set +e
    (set -e; umask 022; eval "${commands[$key]}") >&2
    code=$?
    set -e
    [ $code = 0 ] || fail "could not install ${descriptions[$key]%, without root}"
  done
}
