#!/usr/bin/env bash
# packages.sh QUESTION GROUP...: answers a question about these groups of tools/debian_packages.txt. Needs dpkg and apt.
#
#   installed   prints the packages that are installed, in a version that is new enough
#   missing     prints the packages that apt must install or upgrade
#   outdated    prints one line that names what is too old even after that, or nothing
#
# A line of the list is a choice, such as "a|b(>=2)", and each of its parts is an alternative.
set -euo pipefail

tools=$(dirname "${BASH_SOURCE[0]}")
choices=()
declare -A installed=() candidates=()  # Versions by package. A candidate is the version that apt would install.

# name_of ALTERNATIVE: sets `name` to its package.
name_of() { name=${1%%(*}; }

# floor_of ALTERNATIVE: sets `floor` to the oldest version that will do.
floor_of() {
  floor=0
  [[ ! $1 =~ \(\>=(.*)\)$ ]] || floor=${BASH_REMATCH[1]}
}

# satisfies VERSION ALTERNATIVE: compares the leading numbers after Debian's epoch, so 12.2.0 of 4:12.2.0-3.
# Every ./dev asks this some fifty times, which is too often to start `dpkg --compare-versions`.
satisfies() {
  local floor version=${1#*:} have want i
  [[ -n $version ]] || return 1
  floor_of "$2"
  IFS=. read -ra have <<<"${version%%[^0-9.]*}"
  IFS=. read -ra want <<<"$floor"
  for i in "${!want[@]}"; do
    ((10#${have[i]:-0} >= want[i])) || return 1
    ((10#${have[i]:-0} == want[i])) || return 0
  done
}

read_choices() {
  local groups=" $* " group choice
  [[ $groups != *" build "* ]] || groups+="library "
  [[ $groups != *" library "* ]] || groups+="page "
  while read -r group choice; do
    [[ $choice == libboost* && -d $tools/../build/boost ]] && continue  # ./dev has unpacked it.
    if [[ -n $choice && $groups == *" $group "* && " ${choices[*]:-} " != *" $choice "* ]]; then choices+=("$choice"); fi
  done <"$tools/debian_packages.txt"
}

# names_in CHOICE...: prints the packages of all alternatives.
names_in() {
  local alternatives
  read -ra alternatives <<<"${*//|/ }"
  printf '%s\n' "${alternatives[@]%%(*}"
}

read_installed() {
  local packages status package version
  mapfile -t packages < <(names_in "$@")
  while read -r status package version; do
    [[ $status != installed ]] || installed[$package]=$version
  done < <(dpkg-query -W -f '${db:Status-Status} ${Package} ${Version}\n' "${packages[@]}" 2>/dev/null)
}

read_candidates() {
  local packages first second package=""
  mapfile -t packages < <(names_in "$@")
  while read -r first second; do
    if [[ $first == *: && -z $second ]]; then package=${first%:}; fi
    if [[ $first == Candidate: && $second == [0-9]* ]]; then candidates[$package]=$second; fi
  done < <(LC_ALL=C apt-cache policy "${packages[@]}" 2>/dev/null)
}

# find_installed CHOICE: sets `name` to the first alternative that is installed and new enough, or fails.
find_installed() {
  local alternative
  for alternative in ${1//|/ }; do
    name_of "$alternative"
    if satisfies "${installed[$name]:-}" "$alternative"; then return; fi
  done
  return 1
}

# find_offered CHOICE: sets `name` to the first alternative whose candidate is new enough. Otherwise it takes one that
# apt does not know, because fresh package lists may have it. It fails if apt has all of them, and all are too old.
find_offered() {
  local alternative unknown=""
  for alternative in ${1//|/ }; do
    name_of "$alternative"
    if satisfies "${candidates[$name]:-}" "$alternative"; then return; fi
    [[ -n ${candidates[$name]:-} ]] || unknown=$name
  done
  name=$unknown
  [[ -n $name ]]
}

# describe WHAT VERSION ALTERNATIVE
describe() {
  local floor version=${2#*:}
  floor_of "$3"
  echo "$1 ${version%%[-+]*} (needs $floor)"
}

version_of_program() {
  if [[ $1 == */g++ ]]; then "$1" -dumpfullversion; else "$1" --version | sed -n '1s/.* version //p'; fi
}

# The build runs the g++ and the cmake that come first in PATH, which need not be those of the packages.
outdated_programs() {
  local choice path version
  for choice in "${choices[@]}"; do
    name_of "$choice"
    [[ $name == g++ || $name == cmake ]] || continue
    path=$(type -P "$name") || continue
    if [[ $path =~ ^(/usr)?/bin/ ]] && ! find_installed "$choice"; then continue; fi  # apt will replace it.
    version=$(version_of_program "$path" 2>/dev/null) || continue
    satisfies "$version" "$choice" || describe "$path" "$version" "$choice"
  done
}

outdated_packages() {
  local choice
  for choice in "${unmet[@]}"; do
    find_offered "$choice" && continue
    name_of "${choice##*|}"
    describe "$name" "${candidates[$name]}" "${choice##*|}"
  done
}

print_outdated() {
  local found line
  mapfile -t found < <(outdated_packages && outdated_programs)
  ((${#found[@]} > 0)) || return 0
  printf -v line '%s, ' "${found[@]:0:3}"
  ((${#found[@]} <= 3)) || line+="and $((${#found[@]} - 3)) more"
  echo "${line%, }"
}

read_choices "${@:2}"
((${#choices[@]} > 0)) || exit 0
read_installed "${choices[@]}"
unmet=()
for choice in "${choices[@]}"; do
  if ! find_installed "$choice"; then
    unmet+=("$choice")
  elif [[ $1 == installed ]]; then
    echo "$name"
  fi
done
[[ $1 != installed ]] || exit 0
((${#unmet[@]} == 0)) || read_candidates "${unmet[@]}"  # This takes a second, so only if something is missing.
if [[ $1 == outdated ]]; then
  print_outdated
else
  for choice in "${unmet[@]}"; do
    if find_offered "$choice"; then echo "$name"; fi
  done
fi
