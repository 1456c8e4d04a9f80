#!/usr/bin/env bash
# bench.sh NAME [ARGUMENT]… runs a benchmark, and rejects an unknown name with a list of them.
source internal/dev/scripts/lib.sh

script=internal/dev/scripts/bench/$1.sh
if [ ! -f "$script" ]; then
    bash internal/dev/scripts/bench/list.sh >&2
    fail "there is no benchmark $1: use one of those above"
fi

shift
exec bash "$script" "$@"
