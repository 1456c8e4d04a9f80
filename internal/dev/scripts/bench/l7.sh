#!/usr/bin/env bash
# The L7 proxy compared with haproxy and nginx, and its cost to L4 Services (root, two CPUs)
#
# First measures the time to connect to an L4 Service with no L7 Services and with 1,000, in
# short interleaved rounds, and prints the medians and their ratio.
#
# Then sends requests through Causeway's proxy, haproxy, nginx and Go's reverse proxy, each with
# one worker, in interleaved rounds: HTTP/1.1 with 13-byte and 64 KiB responses, and unary gRPC
# (not through Go's proxy). Prints the rate, latency and CPU time per request, and each proxy's
# ratio to the better of haproxy and nginx. Last, it measures memory with 10,000 idle
# connections. That needs 10,500 open files (ulimit -Hn); with a lower limit it uses fewer.
#
# Causeway's proxy runs as "ours" without flow records, and as "ours+flows" with them, which is
# the default. The agent's work for the records is not included. "ours+lat" is "ours" with
# least_latency, and its target is 1.05 of that one's CPU time.
#
# The target CPU time of "ours" is 1.3 of the better proxy's for small HTTP/1.1 responses,
# or 1.5 for gRPC.
#
# More or longer rounds, or fewer idle connections (0 for none):
#   go tool task bench:l7 ROUNDS=21 TIME=5s IDLE=1000
# An additional HTTP/1.1 proxy, which must listen on 127.0.0.1:18085 (see testbed/bench/l7bench):
#   go tool task bench:l7 PROXY='COMMAND'
source internal/dev/scripts/lib.sh

need "haproxy or nginx is missing: apt-get install --no-install-recommends haproxy nginx-light" haproxy nginx
make_work bench
go build -o "$WORK/clustermesh" ./cmd/clustermesh
go build -o "$WORK/l7bench" ./testbed/bench/l7bench

go run ./testbed/bench/compare -rounds "${ROUNDS:-15}" -time 200ms connect
"$WORK/l7bench" -clustermesh "$WORK/clustermesh" -rounds "${ROUNDS:-15}" -time "${TIME:-600ms}" \
    -idle "${IDLE:-10000}" -proxy "${PROXY:-}"
