#!/usr/bin/env bash
# arm_compiler.sh: installs conda-forge's newest g++ for aarch64, with the sysroot that conda_environment.yml names for
# releases, into ~/.cache/kvasir/arm_compiler. The preset `arm_conda` finds it there. Delete that folder to upgrade.
set -euo pipefail

prefix=$HOME/.cache/kvasir/arm_compiler
glibc=$(sed -n 's/^ *- sysroot_linux-64=\([0-9.]*\).*/\1/p' "$(dirname "$0")/conda_environment.yml")
packages=("gxx_impl_linux-aarch64>=14" "sysroot_linux-aarch64=$glibc")
mkdir -p "${prefix%/*}"
exec 9>"$prefix.lock"
flock 9
[[ -f $prefix/packages && $(<"$prefix/packages") == "${packages[*]}" ]] && exit

if ! command -v micromamba >/dev/null; then
  echo "arm_compiler.sh: the compiler comes from conda-forge; install micromamba first" >&2
  exit 1
fi
rm -rf "$prefix"
micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "${packages[@]}"
echo "${packages[*]}" >"$prefix/packages"
