#!/usr/bin/env bash
# Throughput, round trips and new connections, compared with Cilium and with bare nodes (root, clang-19, iptables, nft)
#
# Starts three Kubernetes test-beds of two nodes: with Causeway, with Cilium, and without a pod
# network. Both CNIs have their defaults, but neither encrypts. Measures one TCP stream, one-byte
# round trips and new connections on several paths, without and with a NetworkPolicy, in
# interleaved rounds. Prints rates, CPU times and ratios with confidence intervals. The target is
# 1.05 of Cilium's, or 1.2 for round trips between pods. Takes under three minutes, plus the time to
# build and start the test-beds.
#
# Some cells, with more or longer rounds:
#   go tool task bench:cilium -- -cells 'rr/.*/none' -rounds 240 -time 100ms
# The start of 100 pods at once under a policy, and the CPU time per CNI ADD:
#   go tool task bench:cilium -- -cells burst
# With both CNIs tuned for speed: BPF masquerading, no flows, and no kube-proxy:
#   go tool task bench:cilium -- -tuned
# The same with native routing, where the target between nodes is 1.1:
#   go tool task bench:cilium -- -tuned -native
# Keep the test-beds for the next run, which restarts only Causeway's, and remove them:
#   go tool task bench:cilium -- -keep -binary ./clustermesh
#   go tool task bench:cilium -- -down
source internal/dev/scripts/lib.sh

go run ./testbed/bench/ciliumbench "$@"
