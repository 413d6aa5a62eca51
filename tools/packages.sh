#!/usr/bin/env bash
# packages.sh missing|installed GROUP...: prints the packages of these groups of tools/debian_packages.txt that are
# missing, as "a|b" if there is a choice, or those that are installed. Needs dpkg.
set -euo pipefail

groups=" ${*:2} "
[[ $groups == *" build "* ]] && groups+="library "
choices=()
while read -r group choice; do
  [[ -n $choice && $groups == *" $group "* && " ${choices[*]:-} " != *" $choice "* ]] && choices+=("$choice")
done <"$(dirname "${BASH_SOURCE[0]}")/debian_packages.txt"

read -ra packages <<<"${choices[*]//|/ }"
states=$'\n'$(dpkg-query -W -f '${db:Status-Status} ${Package}\n' "${packages[@]}" 2>/dev/null || true)$'\n'
for choice in "${choices[@]}"; do
  found=""
  for package in ${choice//|/ }; do
    [[ $states == *$'\n'"installed $package"$'\n'* ]] && found=${found:-$package}
  done
  if [[ $1 == missing && -z $found ]]; then echo "$choice"; fi
  if [[ $1 == installed && -n $found ]]; then echo "$found"; fi
done
