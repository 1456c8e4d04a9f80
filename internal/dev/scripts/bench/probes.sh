#!/usr/bin/env bash
# Probes and CPU time of a node's path checks, with 1,000 remote nodes in use (root)
#
# Runs a node's datapath and path checks in a network namespace, against a process that responds
# for all remote nodes. Prints the probes per second and the CPU time: without traffic, with TCP,
# with one-way UDP, with 100 nodes cut off, and in meshes of 2 and 9,000 nodes. Fails above 1 %
# of a core, or if a node gets a wrong verdict. Takes under three minutes.
#
# One scenario, for longer:  go tool task bench:probes -- -run UDP -time 5m
source internal/dev/scripts/lib.sh

go run ./agent/internal/pathcheck/probebench "$@"
