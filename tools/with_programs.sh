#!/usr/bin/env bash
# with_programs.sh PACKAGE... -- COMMAND...: runs the command with programs that are newer than Debian 12's first in PATH.
#
# `etcd` comes from Debian's unstable suite, and every other package from conda-forge, which needs micromamba.
# Each is unpacked once into ~/.cache/kvasir/programs; the system is not changed.
set -euo pipefail

unpack_etcd() {
  local work=$1/apt mirror
  mkdir -p "$work/lists/partial"
  # shellcheck disable=SC2016  # apt replaces these words.
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Label: Debian' | sed -n 1p)
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" >"$work/sources.list"
  local apt=(apt-get -qq -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=-
    -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work" -o "APT::Sandbox::User=$(id -un)")
  "${apt[@]}" update
  (cd "$work" && "${apt[@]}" download etcd-server etcd-client && for deb in *.deb; do dpkg -x "$deb" .; done)
  mv "$work/usr/bin" "$1/bin"
  rm -r "$work"
}

unpack() {
  rm -rf "$2"
  if [[ $1 == etcd ]]; then
    unpack_etcd "$2"
  elif command -v micromamba >/dev/null; then
    micromamba create --yes --quiet --prefix "$2" --channel conda-forge "$1"
  else
    echo "with_programs.sh: $1 comes from conda-forge; install micromamba first"
    exit 1
  fi
  touch "$2/complete"
}

programs=$HOME/.cache/kvasir/programs
mkdir -p "$programs"
while [[ $1 != -- ]]; do
  (
    flock 9
    [[ -e $programs/$1/complete ]] || unpack "$1" "$programs/$1"
  ) 9>"$programs/$1.lock" >&2
  PATH=$programs/$1/bin:$PATH
  shift
done
exec "${@:2}"
