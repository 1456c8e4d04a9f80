#!/usr/bin/env bash
# Pod throughput with BIG TCP, compared with off (root, Linux 7.3)
#
# Switches running pods between auto and off, and sends TCP after each switch. The target is 1.5 on
# one node, 1.1 across nodes without encryption, and 0.98 where auto must stay off:
# with encryption, and over an underlay that takes only 64 KiB. The last comparison shows what
# mode on costs with encryption. Takes about five minutes.
#
# More or longer rounds:  go tool task bench:bigtcp ROUNDS=21 TIME=5s
source internal/dev/scripts/lib.sh

go run ./testbed/bench/compare -rounds "${ROUNDS:-7}" -time "${TIME:-3s}" \
    bigtcp-node bigtcp-nodes bigtcp-nodes-ipv6 bigtcp-encrypted bigtcp-narrow bigtcp-forced
