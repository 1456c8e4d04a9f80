#!/usr/bin/env bash
# Agent memory with 10,000 Services and 100,000 endpoints, and the cost of one change (root)
#
# Starts two Kubernetes clusters and fills one. Prints the memory of three agents and their BPF
# maps. Then prints the CPU time and etcd traffic for one endpoint change in a Service with
# 10,000 endpoints, for single changes and at 100 per second. The three agents are the exporter,
# another one in its cluster, and one in the peer. Takes five to ten minutes on an idle machine.
#
# A different size, as JSON:
#   go tool task bench:scale -- --services 1000 --endpoints 20000 -o json
# Without Kubernetes, written straight into the etcds of four peers. This adds nodes,
# identities and each endpoint's address, and measures one agent and the etcds:
#   go tool task bench:scale -- --peers 4
#   go tool task bench:scale -- --peers 4 --endpoints 1000000
#
# It only reports. With --peers 4, the targets are a first sync within 6 s for 100,000 endpoints
# and 60 s for a million, a new pod's wait of 1 s meanwhile, and 0.5 ms of CPU time per change.
# With a million, they are also 1,100 MB of RSS and 3 % of a core without changes.
source internal/dev/scripts/lib.sh

go run ./cmd/clustermesh testbed scale "$@"
