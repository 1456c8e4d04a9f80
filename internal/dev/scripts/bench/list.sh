#!/usr/bin/env bash
# List the benchmarks, or describe one: go tool task bench:list -- NAME
source internal/dev/scripts/lib.sh

cd internal/dev/scripts/bench
if [ $# -gt 0 ]; then
    [ -f "$1.sh" ] || fail "there is no benchmark $1: go tool task bench:list names them"
    sed -n '1d; /^#/!q; s/^# \{0,1\}//p' "$1.sh"
    exit
fi

for script in *.sh; do
    printf '%-18s %s\n' "bench:${script%.sh}" "$(sed -n '2s/^# //p' "$script")"
done
