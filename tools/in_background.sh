#!/usr/bin/env bash
# in_background.sh COMMAND...: runs a build or linter of the test queue at the lowest priority.
# Where the memory holds only one of them, tools/run_tests.py names a file by whose lock they take turns.
[[ -z ${KVASIR_BUILD_LOCK:-} ]] || set -- flock --close "$KVASIR_BUILD_LOCK" "$@"
exec nice -n 19 "$@"
