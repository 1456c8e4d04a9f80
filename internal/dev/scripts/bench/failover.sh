#!/usr/bin/env bash
# Failover latency over 50 node kills (root)
#
# Starts 3 clusters of 3 nodes with a server on each node, opens 300 connections per second from
# every cluster, and kills random nodes. On every surviving node, it measures the time until the
# dead node's backends are no longer selected, and prints a histogram. Fails if p99 exceeds 2 s.
# Takes about ten minutes.
#
# With cluster kills (limits: 5 s, and 2 s to recover) and a different load:
#   go tool task bench:failover KILLS=100 CLUSTERS=20 RATE=500
# All samples as CSV, or all rounds as JSON:
#   go tool task bench:failover -- -o csv
source internal/dev/scripts/lib.sh

go run ./cmd/clustermesh testbed failover --kills "${KILLS:-50}" --cluster-kills "${CLUSTERS:-0}" --rate "${RATE:-300}" "$@"
