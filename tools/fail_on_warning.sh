#!/usr/bin/env bash
# fail_on_warning.sh COMMAND...: runs a compiler, and fails if it warns.
#
# With -Werror instead, CI could not use the objects that other builds have left in ccache. ccache repeats the warnings
# of a cached object.
{ messages=$("$@" 2>&1 >&3); } 3>&1
code=$?
[[ -z $messages ]] || printf '%s\n' "$messages" >&2
# A translated or coloured warning still names its option.
warning=$'warning: |\\[(\e\\[[0-9;]*[mK])*-W'
if ((code == 0)) && [[ $messages =~ $warning ]]; then
  echo "error: warnings fail this build, because KVASIR_WERROR is on" >&2
  exit 1
fi
exit "$code"
