#!/usr/bin/env bash
# Throughput between nodes without pod CIDRs, compared with ordinary chained mode (root)
#
# Like bench, between two clusters whose pods share the nodes' subnet. The target is 0.95.
#
# More or longer rounds:  go tool task bench:by-address ROUNDS=21 TIME=5s
source internal/dev/scripts/lib.sh

go run ./testbed/bench/compare -rounds "${ROUNDS:-9}" -time "${TIME:-4s}" by-address
