#!/usr/bin/env bash
# Throughput between clusters with overlapping CIDRs, compared with distinct CIDRs (root)
#
# Like bench, with and without alias translation. The target is 0.97.
#
# More or longer rounds:  go tool task bench:ranges ROUNDS=21 TIME=5s
source internal/dev/scripts/lib.sh

go run ./testbed/bench/compare -rounds "${ROUNDS:-9}" -time "${TIME:-4s}" ranges
