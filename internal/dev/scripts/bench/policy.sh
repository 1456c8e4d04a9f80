#!/usr/bin/env bash
# Throughput between pods with 1,000 policy rules each, compared with no policy (root)
#
# Like bench. The target is 0.95.
#
# More or longer rounds:  go tool task bench:policy ROUNDS=21 TIME=5s
source internal/dev/scripts/lib.sh

go run ./testbed/bench/compare -rounds "${ROUNDS:-9}" -time "${TIME:-4s}" policy
