#!/usr/bin/env bash
# Rates, propagation, failover and idle cost across clusters, compared with Cilium's ClusterMesh (root, clang-19, iptables, nft)
#
# Starts three meshes of two Kubernetes clusters, all with flows on: Causeway without
# encryption, ClusterMesh, and Causeway with its defaults. Measures idle CPU and memory,
# endpoint propagation, a global Service's rates, and failed connections in a rolling update and
# when a node and a cluster die. Takes about eight minutes, plus the time to build and start the test-beds.
#
# Some of idle, propagation, rates, rollout and deaths:
#   go tool task bench:clustermesh -- -cells 'propagation|rates'
# -keep, -binary and -down work as in bench:cilium. Test-beds are not reused after deaths.
source internal/dev/scripts/lib.sh

go run ./testbed/bench/ciliumbench -mesh -rounds 36 -time 200ms "$@"
