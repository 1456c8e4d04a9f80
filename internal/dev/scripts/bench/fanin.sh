#!/usr/bin/env bash
# The load of 500 agents in 5 clusters on their etcds and on the links between the clusters
#
# Runs five etcd processes and the control planes of 500 agents, without a datapath or gossip.
# Prints the watchers per etcd, the bytes between clusters per change, the idle requests per
# second and the propagation latency. The first run is the baseline, in which every agent
# watches and polls every etcd itself. Fails if the second exceeds 4 watchers per cluster, or
# its p99 regresses. Takes about four minutes, 6 GB of memory and 20,000 open files.
#
# Another size:  go tool task bench:fanin -- -clusters 3 -nodes 200
source internal/dev/scripts/lib.sh

go run ./testbed/bench/fanin -direct "$@"
go run ./testbed/bench/fanin "$@"
