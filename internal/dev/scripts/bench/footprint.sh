#!/usr/bin/env bash
# Memory and CPU of an idle one-node installation (root, an idle machine)
#
# Prints each process's anonymous memory and CPU use, without and with the L7 proxy. It takes four minutes.
#
# Another build:  CAUSEWAY_FOOTPRINT_BINARY=FILE go tool task bench:footprint
source internal/dev/scripts/lib.sh

CAUSEWAY_PROMISES=report go test -vet=off -count=1 -v -run '^TestKubernetesFootprint$' ./testbed/e2e
