#!/usr/bin/env bash
# arm_sysroot.sh: unpacks the arm64 forms of the libraries in debian_packages.txt into ~/.cache/kvasir/arm64, where
# the presets for Arm find them. apt keeps a state of its own for this, so the system's packages are not changed.
set -euo pipefail

sysroot=$HOME/.cache/kvasir/arm64
mapfile -t packages < <(awk '($1 == "library" || $1 == "test") && $2 ~ /-dev($|[(])/ {print $2}' \
  "$(dirname "$0")/debian_packages.txt")
mkdir -p "$sysroot"
exec 9>"$sysroot.lock"
flock 9
[[ -f $sysroot/packages && $(<"$sysroot/packages") == "${packages[*]}" ]] && exit

rm -rf "$sysroot"
work=$sysroot/apt
mkdir -p "$work/lists/partial" "$work/archives/partial"
touch "$work/status"
apt=(apt-get -qq -o "Dir::State=$work" -o "Dir::State::status=$work/status" -o "Dir::Cache=$work"
  -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o "APT::Sandbox::User=$(id -un)")
"${apt[@]}" update
"${apt[@]}" satisfy --download-only --no-install-recommends "${packages[@]}"
for archive in "$work"/archives/*.deb; do dpkg-deb --extract "$archive" "$sysroot"; done
rm -r "$work"
find "$sysroot" -lname '/*' -printf '%l\0%p\0' | while IFS= read -rd '' target && IFS= read -rd '' link; do
  ln -sfnr "$sysroot$target" "$link"
done
echo "${packages[*]}" >"$sysroot/packages"
