#!/usr/bin/env bash
# Throughput through transit nodes, compared with the direct encrypted path (root, an idle machine)
#
# Sends one TCP stream between pods of two clusters in interleaved rounds: directly, through
# transit nodes over UDP, and through them over TCP. The transit path crosses two transit nodes,
# two NAT routers and a load balancer, all on this machine. Prints the throughput and the CPU
# time per byte. The target ratio is 0.7 over UDP and 0.4 over TCP.
#
# More or longer rounds:  go tool task bench:transit ROUNDS=21 TIME=5s
source internal/dev/scripts/lib.sh

CAUSEWAY_PROMISES=1 go test -vet=off -count=1 -v -timeout 1h -run '^TestTransitSpeed$' ./testbed/e2e -transit-rounds "${ROUNDS:-9}" -transit-time "${TIME:-3s}"
