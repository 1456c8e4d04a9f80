#!/usr/bin/env bash
# Instructions per byte and per round trip with kernel WireGuard, in a virtual machine (Debian, amd64, wireguard-tools)
#
# Compares TCP between two pods with bare WireGuard, plain VXLAN inside it, Causeway with a policy,
# and Causeway through transit. The emulated machine's clock counts instructions, so the host's
# load does not matter. Takes about 8 minutes per kernel.
#
# Jumbo frames, or a profile of each path:
#   go tool task bench:kernel -- -kernel-mtu 9000
#   go tool task bench:kernel -- -kernel-profile 40
source internal/dev/scripts/lib.sh

PACKAGES=./testbed/e2e RUN=TestKernelPathCost KVM=false bash internal/dev/scripts/test-kernels.sh "$@"
