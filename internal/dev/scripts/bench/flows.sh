#!/usr/bin/env bash
# The cost of flows, on against off (root, an idle machine)
#
# Measures the agents' CPU and memory at 1,000 new connections per second on a test-bed, and that memory stays level at 10,000.
# Fails if flows add more than 2 % of a core to the agent, or 20 MB to a node.
#
# Then compares throughput, the rate of small packets and the kernel's time per connection in interleaved rounds. The targets
# for the first two are 0.98 and 0.97. It takes under four minutes.
#
# More or longer rounds:  go tool task bench:flows ROUNDS=21 TIME=5s
source internal/dev/scripts/lib.sh

failed=0
CAUSEWAY_PROMISES=1 go test -vet=off -count=1 -v -run '^TestFlowsCost$' ./testbed/e2e || failed=1
go run ./testbed/bench/compare -rounds "${ROUNDS:-7}" -time "${TIME:-2s}" flows flows-packets flows-connections || failed=1
exit $failed
