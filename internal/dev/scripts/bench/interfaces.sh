#!/usr/bin/env bash
# The time of each command and UI page, at a usual size and at ten times that (root, an idle machine)
#
# The usual size is 1,000 imported Services, one with 1,000 backends, 200 each of the cluster's own
# Services, policies and routes, and 1,000 connections. Prints the median of three runs.
#
# Some of them, or another build:
#   go tool task bench:interfaces -- -only 'service|restore'
#   go tool task bench:interfaces -- -clustermesh FILE
source internal/dev/scripts/lib.sh

make_work bench
go build -o "$WORK/" ./cmd/clustermesh ./testbed/bench/interfaces
"$WORK/interfaces" -clustermesh "$WORK/clustermesh" "$@"
