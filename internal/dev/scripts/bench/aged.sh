#!/usr/bin/env bash
# The connection rate of an aged node, compared with a fresh one (root, an idle machine)
#
# Fills a node's tables with "testbed age". Then measures new connections to node ports, to a
# cluster IP in packets and under a policy, interleaved with a fresh node. Each round has a new
# fresh node. Prints the median ratios with confidence intervals. The target is 0.97.
#
# More rounds:  go tool task bench:aged ROUNDS=10
source internal/dev/scripts/lib.sh

CAUSEWAY_PROMISES=1 go test -vet=off -count=1 -v -timeout 1h -run '^TestAgedSpeed$' ./testbed/e2e -aged-rounds "${ROUNDS:-4}"
