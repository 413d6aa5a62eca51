#!/usr/bin/env bash
# python_with.sh REQUIREMENTS ARGUMENT...: runs Python with the packages that the file REQUIREMENTS lists.
#
# They are installed once, into a virtual environment in ~/.cache/kvasir that is named after the list.
# KVASIR_PYTHON names another interpreter than the system's.
set -euo pipefail

python=/usr/bin/python3
[[ -x $python ]] || python=python3
python=${KVASIR_PYTHON:-$python}
digest=$({ "$python" -VV; printf %s "${KVASIR_PYTHON:-}"; cat "$1"; } | sha256sum | cut -c1-16)
venv=$HOME/.cache/kvasir/venv-$digest
if [[ ! -e $venv/complete ]]; then
  mkdir -p "${venv%/*}"
  (
    flock 9
    [[ -e $venv/complete ]] && exit
    "$python" -m venv --clear "$venv"
    "$venv/bin/python" -m pip install --quiet --disable-pip-version-check -r "$1"
    touch "$venv/complete"
  ) 9>"$venv.lock" >&2
fi
exec "$venv/bin/python" "${@:2}"
