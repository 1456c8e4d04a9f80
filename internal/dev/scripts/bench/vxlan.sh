#!/usr/bin/env bash
# Cross-cluster pod throughput, compared with a plain kernel VXLAN device (root)
#
# Sends TCP between pods of two clusters, through Causeway's BPF programs and through a plain
# VXLAN device with kernel routing on the same underlay. The runs are interleaved, so background
# load affects both. Prints each run, both medians and the median ratio. The target is 0.95.
#
# Like the other comparisons, it reports a missed target, and fails on a regression from the
# ratio in docs/use/performance.md.
#
# More or longer rounds:  go tool task bench ROUNDS=21 TIME=5s
source internal/dev/scripts/lib.sh

go run ./testbed/bench/compare -rounds "${ROUNDS:-9}" -time "${TIME:-4s}" vxlan
