#!/usr/bin/env bash
# with_converters.sh COMMAND...: runs the command with current releases of a library's converters first in PATH.
# Without micromamba, it has only the system's, and the tests of current releases are skipped.
set -euo pipefail

command -v micromamba >/dev/null || exec "$@"
exec "$(dirname "$0")/with_programs.sh" mupdf=1.27 pandoc=3.12 -- "$@"
