#!/usr/bin/env bash
# HTTPS requests through the gateway beside haproxy and nginx, and the propagation of routes (root, two CPUs)
#
# Runs the gateway proxy, haproxy and nginx with one worker each and the same configuration: a TLS listener, and 1 and then 5,000 host
# routes, each with its own Service. HTTP/1.1 and HTTP/2 clients send requests on kept-alive connections, in interleaved rounds.
# Prints the rate, latency and CPU time per request, and each proxy's memory. The targets are the CPU time of the better of
# haproxy and nginx, and 60 MB.
#
# Then measures how long a new route takes to be served on a Kubernetes test-bed. PROPAGATION=0 skips that.
#
# More or longer rounds, or another number of routes:  go tool task bench:gateway ROUNDS=15 TIME=3s ROUTES=100
source internal/dev/scripts/lib.sh

need "haproxy or nginx is missing: apt-get install --no-install-recommends haproxy nginx-light" haproxy nginx
make_work bench
go build -o "$WORK/clustermesh" ./cmd/clustermesh
go build -o "$WORK/l7bench" ./testbed/bench/l7bench

"$WORK/l7bench" -clustermesh "$WORK/clustermesh" -rounds "${ROUNDS:-7}" -time "${TIME:-1s}" -routes "${ROUTES:-5000}"
if [ "${PROPAGATION:-1}" != 0 ]; then
    CAUSEWAY_PROMISES=1 go test -count=1 -timeout 20m -v -run '^TestGatewayPropagation$' ./testbed/e2e
fi
