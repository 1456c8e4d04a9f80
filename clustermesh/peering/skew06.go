package peering

import (
	"causeway/identity"
	"causeway/internal/version"
)

// This file has what is sent or read only for clusters of 0.6.0.

// 0.6.0 uses a feature only with a cluster that announces its capability.
const (
	CapabilityPaths      = "indirect-paths" // public addresses and transit nodes
	CapabilityPathChange = "path-change"
	CapabilityMerge      = "merge"
	CapabilityHubs       = "hubs"
)

// tokenCannotChange begins the conflicts of [unmetLimits]. After a repair, 0.6.0
// recognizes them by this text, and sends them without a code itself.
const tokenCannotChange = "a token cannot change "

func runs06(n identity.Node) bool { return version.IsPrevious(n.Release) }
