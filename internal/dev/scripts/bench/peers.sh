#!/usr/bin/env bash
# The cost of 10,000 WireGuard peers (root)
#
# Adds 10,000 peers one by one. None responds, so all handshakes are retried continuously.
# Prints the time to add and to change a peer, the agent's restart time, the memory per peer of
# the agent and of user-space WireGuard, and their steady-state CPU use.
source internal/dev/scripts/lib.sh

go test -run '^$' -bench 'Peers' -benchtime 1x ./tunnel/wireguard "$@"
