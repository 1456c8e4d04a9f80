#!/usr/bin/env bash
# The proxy on real nodes: sparse requests, new connections, policies and DNS (root, two CPUs)
#
# Each client, proxy and server share a node, and flows are on. Compares the proxy's CPU time per
# request with HAProxy's and dnsmasq's, and with and without policies, in interleaved rounds.
#
# One of the loads busy, sparse, new-connections and queries, or another build:
#   go tool task bench:l7-nodes -- -only sparse
#   go tool task bench:l7-nodes -- -clustermesh FILE
source internal/dev/scripts/lib.sh

need "haproxy or dnsmasq is missing: apt-get install --no-install-recommends haproxy dnsmasq-base" haproxy dnsmasq
make_work bench
go build -o "$WORK/" ./cmd/clustermesh ./testbed/bench/l7bench
"$WORK/l7bench" -nodes -clustermesh "$WORK/clustermesh" -rounds "${ROUNDS:-9}" -time "${TIME:-1s}" "$@"
