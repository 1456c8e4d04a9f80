#!/usr/bin/env bash
# Encrypted pod throughput and latency, compared with a bare WireGuard tunnel (root)
#
# Measures RTT and TCP throughput between pods of two clusters, through userspace WireGuard as
# the agent configures it. The baseline is a user-space WireGuard tunnel between the same nodes,
# with its stock TUN device, one process per node and no Causeway. The target throughput ratio
# is 1.6.
#
# More or longer rounds:  go tool task bench:wireguard ROUNDS=21 TIME=5s
source internal/dev/scripts/lib.sh

go test -vet=off -run '^$' -bench '^BenchmarkWireGuard$' -count 3 ./datapath
go run ./testbed/bench/compare -rounds "${ROUNDS:-9}" -time "${TIME:-4s}" wireguard
