// Package nodecidrs gives Nodes their pod CIDRs where Kubernetes does not.
//
// The result is the Node's spec.podCIDRs, which the API server never lets change.
// It outlives Causeway's etcd, and is read like one from kube-controller-manager.
//
// Every controller replica allocates, without an election. It first claims the
// CIDRs in the ConfigMap [Name] by compare-and-swap, and then patches the Node. A
// replica that stalls in between can only write what the others would.
//
// This package is not a stable API.
package nodecidrs

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/internal/helmvalues"
	"causeway/internal/iprange"
)

// The default mask sizes are kube-controller-manager's.
const defaultMask4, defaultMask6 = 24, 64

// Pools are a cluster's pod CIDRs. A node gets one subnet per IP family, from the
// first CIDR that has room.
// Allocation needs neither etcd nor a pod network. A Node without room gets the Event
// CIDRNotAvailable.
type Pools struct {
	CIDRs []netip.Prefix
	// MaskSizeIPv4 and MaskSizeIPv6 are the subnets' prefix lengths; 0 is the default.
	MaskSizeIPv4, MaskSizeIPv6 int
}

func (p Pools) maskSize(pool netip.Prefix) int {
	if pool.Addr().Is4() {
		return cmp.Or(p.MaskSizeIPv4, defaultMask4)
	}
	return cmp.Or(p.MaskSizeIPv6, defaultMask6)
}

// Check rejects pools that could give no node a usable CIDR.
func (p Pools) Check() error {
	if len(p.CIDRs) == 0 {
		return fmt.Errorf("%s requires %s, with an unused CIDR such as 10.244.0.0/16",
			helmvalues.Setting("allocate-node-cidrs", true), helmvalues.Name("pod-cidr"))
	}
	for _, pool := range p.CIDRs {
		flag := "node-cidr-mask-size-ipv6"
		longest := pool.Addr().BitLen() - 3 // Agents need 8 addresses.
		if pool.Addr().Is4() {
			flag = "node-cidr-mask-size-ipv4"
		}
		if pool != pool.Masked() {
			return fmt.Errorf("the pod CIDR %s has host bits: write %s", pool, pool.Masked())
		}
		if size := p.maskSize(pool); size < pool.Bits() || size > longest {
			return fmt.Errorf("%s: must be from %d to %d for the pod CIDR %s",
				helmvalues.Setting(flag, size), pool.Bits(), longest, pool)
		}
	}
	return nil
}

// families groups the CIDRs by IP family, in the order of their first appearance.
func (p Pools) families() (groups [][]netip.Prefix) {
	var first, second []netip.Prefix
	for _, pool := range p.CIDRs {
		if pool.Addr().Is4() == p.CIDRs[0].Addr().Is4() {
			first = append(first, pool)
		} else {
			second = append(second, pool)
		}
	}
	return slices.DeleteFunc([][]netip.Prefix{first, second}, func(g []netip.Prefix) bool { return g == nil })
}

// pick returns the lowest free subnet of each family. It fails if one family is
// full, because a Node cannot get a second CIDR later.
func (p Pools) pick(taken []netip.Prefix) (cidrs []netip.Prefix, err error) {
	for _, pools := range p.families() {
		size := p.maskSize(pools[0])
		cidr, found := firstFree(pools, size, taken)
		if !found {
			return nil, fmt.Errorf("the pod CIDRs %v have no free /%d", pools, size)
		}
		cidrs = append(cidrs, cidr)
	}
	return cidrs, nil
}

func firstFree(pools []netip.Prefix, size int, taken []netip.Prefix) (netip.Prefix, bool) {
	exact := make(map[netip.Prefix]bool, len(taken)) // It keeps the search linear.
	for _, cidr := range taken {
		exact[cidr] = true
	}
	for _, pool := range pools {
		for _, part := range identity.SplitRange(pool, taken) {
			if part.Bits() <= size && !exact[part] && !slices.ContainsFunc(taken, part.Overlaps) {
				return netip.PrefixFrom(part.Addr(), size), true
			}
		}
	}
	return netip.Prefix{}, false
}

// couldPick reports whether cidrs have the families, pools and sizes of a new node's.
func (p Pools) couldPick(cidrs []netip.Prefix) bool {
	return slices.EqualFunc(cidrs, p.families(), func(cidr netip.Prefix, pools []netip.Prefix) bool {
		return cidr.Bits() == p.maskSize(cidr) && iprange.AnyContains(pools, cidr)
	})
}

func overlap(a, b []netip.Prefix) bool {
	return slices.ContainsFunc(a, func(p netip.Prefix) bool { return slices.ContainsFunc(b, p.Overlaps) })
}
