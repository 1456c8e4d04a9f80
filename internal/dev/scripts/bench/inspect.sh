#!/usr/bin/env bash
# CPU per inspected request, compared with haproxy terminating and re-encrypting (two CPUs)
#
# Runs the pods' proxy and haproxy with one worker each. Both terminate TLS, check the method and path, and forward over TLS to an
# origin whose certificate they verify. HTTP/1.1 and HTTP/2 clients send requests on kept-alive connections, in interleaved rounds.
# Prints the rate, latency and CPU time per request. The target is at most 1.1 of haproxy's CPU time.
#
# More or longer rounds:  go tool task bench:inspect ROUNDS=15 TIME=3s
source internal/dev/scripts/lib.sh

need "haproxy is missing: apt-get install --no-install-recommends haproxy" haproxy
go run ./testbed/bench/l7bench -inspect -rounds "${ROUNDS:-11}" -time "${TIME:-1s}"
