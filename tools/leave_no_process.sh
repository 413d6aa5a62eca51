#!/usr/bin/env bash
# leave_no_process.sh COMMAND...: runs the command, prints its processor time, and kills the processes that it left behind.
#
# CTest waits until the output of a test is closed. The server of a test that crashed would keep it open.
set -m # The command gets a process group of its own.
"$@" </dev/null &
group=$!
trap 'kill -KILL -- "-$group" 2>/dev/null' EXIT
TIMEFORMAT="processor time: %U s user, %S s system" # tools/run_tests.py reads this.
time wait "$group"
