// Package tunnel groups the packages that set up connectivity between nodes.
//
// Pod traffic leaves through the device of package vxlan, to which the BPF programs of
// package datapath redirect it. Package wireguard encrypts it, and package transit relays
// it between networks. Package underlay inspects the network below, package host
// configures the node's own stack, and package upkeep repairs what other programs change.
//
// All operations act on the calling thread's network namespace.
package tunnel
