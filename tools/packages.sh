#!/usr/bin/env bash
# packages.sh missing|installed GROUP...: prints the packages of these groups of tools/debian_packages.txt that are
# missing, or those that are installed. Needs dpkg.
set -euo pipefail

# offered "a|b": prints the first package that apt offers, or else the last one.
offered() {
  local package
  for package in ${1//|/ }; do
    [[ $1 == *"$package" ]] && break
    [[ $(LC_ALL=C apt-cache policy "^${package//./[.]}\$" 2>/dev/null) == *"Candidate: "[0-9]* ]] && break
  done
  echo "${package%%(*}"
}

# is_installed "a" or "a(>=VERSION)"
is_installed() {
  [[ $states == *$'\n'"installed ${1%%(*}"$'\n'* ]] || return
  [[ ! $1 =~ ^(.*)\(\>=(.*)\)$ ]] ||
    dpkg --compare-versions "$(dpkg-query -W -f '${Version}\n' "${BASH_REMATCH[1]}" | sed -n 1p)" ge "${BASH_REMATCH[2]}"
}

tools=$(dirname "${BASH_SOURCE[0]}")
groups=" ${*:2} "
[[ $groups == *" build "* ]] && groups+="library "
choices=()
while read -r group choice; do
  [[ $choice == libboost* && -d $tools/../build/boost ]] && continue  # ./dev has unpacked it.
  [[ -n $choice && $groups == *" $group "* && " ${choices[*]:-} " != *" $choice "* ]] && choices+=("$choice")
done <"$tools/debian_packages.txt"

read -ra packages <<<"${choices[*]//|/ }"
states=$'\n'$(dpkg-query -W -f '${db:Status-Status} ${Package}\n' "${packages[@]%%(*}" 2>/dev/null || true)$'\n'
for choice in "${choices[@]}"; do
  found=""
  for package in ${choice//|/ }; do
    is_installed "$package" && found=${found:-${package%%(*}}
  done
  if [[ $1 == missing && -z $found ]]; then offered "$choice"; fi
  if [[ $1 == installed && -n $found ]]; then echo "$found"; fi
done
