#!/usr/bin/env bash
# least_latency and failover by results, beside HAProxy and nginx (root, an idle machine)
#
# Three nodes send an open-loop load to 3 local and 9 remote pods with bounded concurrency, at RTTs
# of 80 and 10 ms: light load, three times the local capacity, recovery, a slow pod and a failing
# one. HAProxy (leastconn, also with backup servers) and nginx (least_conn) get the same requests
# at the same time, each with its own backends.
#
# Fails below 95 % local requests at light load, above 0.1 % failed under overload, or if requests
# take over 10 s to return. A p99 above the best peer's is only reported.
#
# Then a cluster's ready pods fail, hang or queue the requests of HTTP, SSE and gRPC clients, and
# recover. HAProxy observes layer 7, and nginx uses proxy_next_upstream. Fails if traffic moves
# after 3 s, if over 1 % fails afterward, or if it is back after 30 s.
#
# Last, bodies stall or break late, subscriptions and long polls stay quiet, and a standby queues.
# Fails if over 1 % fails after the move, if a healthy Service moves, or if the standby delivers
# under 80 % of what it can. Takes ten minutes in all.
source internal/dev/scripts/lib.sh

CAUSEWAY_PROMISES=1 go test -vet=off -count=1 -timeout=20m -v \
    -run '^(TestLeastLatency|TestFailoverByResults|TestFailoverByWholeResponses)$' ./testbed/e2e
