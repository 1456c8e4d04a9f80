#!/usr/bin/env bash
# The publication of one pod that backs up to 10,000 Services (root, an idle machine)
#
# Prints etcd's CPU time, the slowest status meanwhile, and the time until the other cluster avoids
# a node that dies at the same moment. The targets are 5 times the CPU time for 4,000 Services as
# for 1,000, and 1 s for the status.
source internal/dev/scripts/lib.sh

exec bash internal/dev/scripts/bench/interfaces.sh -publish "$@"
