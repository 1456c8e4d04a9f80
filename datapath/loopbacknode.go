package datapath

import (
	"fmt"
	"net"
	"slices"
)

// A node that routes with BGP may have its address on lo or on a dummy interface. No packet
// between nodes passes there, and a change of routes can move them to any uplink.

// holdsOnlyAddresses reports whether an interface is of that kind.
func holdsOnlyAddresses(links []nodeLink, index int) bool {
	return slices.ContainsFunc(links, func(l nodeLink) bool {
		return l.Attrs().Index == index && (l.Type() == "dummy" || l.Attrs().Flags&net.FlagLoopback != 0)
	})
}

// WireMTU returns the MTU for packets between nodes, given the index and MTU of the interface
// with the node's address. If that carries no packets, the narrowest uplink limits it too.
func WireMTU(index, mtu int) (int, error) {
	links, err := listNodeLinks()
	if err != nil {
		return 0, fmt.Errorf("find the MTU between nodes: %w", err)
	}
	if !holdsOnlyAddresses(links, index) {
		return mtu, nil
	}

	wires := uplinks(links)
	var mtus []int
	for _, l := range links {
		if slices.Contains(wires, l.Attrs().Index) && l.Attrs().Flags&net.FlagUp != 0 {
			mtus = append(mtus, l.Attrs().MTU)
		}
	}

	// The uplinks may come up after the agent.
	if len(mtus) == 0 {
		const ethernetMTU = 1500
		return min(mtu, ethernetMTU), nil
	}
	return min(mtu, slices.Min(mtus)), nil
}
