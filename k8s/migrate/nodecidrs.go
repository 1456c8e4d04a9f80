package migrate

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/migrate/internal/placeholder"
)

// Cilium's default pool contains most clusters' nodes and Services, which Causeway's
// pod CIDRs must not.
const defaultPool, smallerPool = "10.0.0.0/8", "10.244.0.0/16"

// A nodePool is where Cilium takes the nodes' CIDRs of one IP family from.
type nodePool struct {
	CIDRs    []string
	MaskSize int
}

func (c *check) nodePool(family string) (nodePool, subject) {
	if pools := c.all(kindPodPool); c.cilium.Get("ipam") == "multi-pool" && len(pools) == 1 {
		var pool struct{ Spec struct{ IPv4, IPv6 nodePool } }
		c.decode(pools[0], &pool)
		// Its mask is that of a block, of which a node may have many.
		v4 := pool.Spec.IPv4
		v6 := pool.Spec.IPv6
		v4.MaskSize, v6.MaskSize = min(v4.MaskSize, 24), min(v6.MaskSize, 120)
		return map[string]nodePool{"ipv4": v4, "ipv6": v6}[family], pools[0].subject()
	}
	id := "cluster-pool-" + family
	return nodePool{strings.Fields(c.cilium.Get(id + "-cidr")), c.cilium.Number(id + "-mask-size")}, c.setting(id + "-cidr")
}

// putNodeCIDRs has the controller allocate from Cilium's pools. If Kubernetes
// allocates, podCIDRs must be its own, and are left to detection.
func (v values) putNodeCIDRs() {
	const allocates = "Causeway's controller allocates the Nodes' pod CIDRs"
	switch ipam := v.setting("ipam"); {
	case v.cilium.Get("ipam") == "kubernetes":
		return
	case slices.ContainsFunc(v.nodes, func(n corev1.Node) bool { return n.Spec.PodCIDR != "" || len(n.Spec.PodCIDRs) > 0 }):
		v.Replace.add(works, ipam, "Pods get their IPs from the Nodes' spec.podCIDRs instead")
		return
	case len(v.nodes) == 0 && !v.cilium.On("aksbyocni.enabled"):
		v.Replace.add(works, ipam, allocates+". If Kubernetes does, remove nodeCIDRs and podCIDRs from the values")
	default:
		v.Replace.add(works, ipam, allocates)
	}
	var all []string
	inUse := v.nodeAndServiceIPs()
	for _, family := range []string{"IPv4", "IPv6"} {
		pool, of := v.nodePool(strings.ToLower(family))
		if !v.cilium.On("enable-"+strings.ToLower(family)) || len(pool.CIDRs) == 0 {
			continue
		}
		if i := slices.Index(pool.CIDRs, defaultPool); i >= 0 {
			pool.CIDRs[i] = smallerPool
			v.Replace.add(differs, of, "podCIDRs must not contain nodes or Services, so it has "+smallerPool+
				" instead of "+defaultPool+". Check that it is unused and large enough")
		}
		if slices.ContainsFunc(pool.CIDRs, placeholder.In) {
			v.Replace.add(differs, of, "podCIDRs must not contain nodes or Services: check that this does not")
		}

		var maskSize any = pool.MaskSize
		if text := v.cilium.Get("cluster-pool-" + strings.ToLower(family) + "-mask-size"); placeholder.In(text) {
			maskSize = text
		}

		for _, cidr := range prefixes(pool.CIDRs...) {
			if i := slices.IndexFunc(inUse, cidr.Overlaps); i >= 0 {
				v.Replace.add(differs, of, fmt.Sprintf("%s contains the node or Service IP %s: change podCIDRs",
					cidr, inUse[i].Addr()))
			}
			if longest := cidr.Addr().BitLen() - 3; pool.MaskSize < cidr.Bits() || pool.MaskSize > longest {
				v.Replace.add(differs, of, fmt.Sprintf("For %s, set nodeCIDRs.maskSize%s to between %d and %d",
					cidr, family, cidr.Bits(), longest))
			}
		}
		all = append(all, cidrList(pool.CIDRs...)...)
		put(v.tree, "nodeCIDRs.maskSize"+family, maskSize)
	}
	put(v.tree, "nodeCIDRs.allocate", true)
	put(v.tree, "podCIDRs", all)
}

func (c *check) nodeAndServiceIPs() []netip.Prefix {
	ips := c.findAddresses().nodeIPs
	for _, o := range c.all("Service") {
		if s := (corev1.Service{}); c.decode(o, &s) {
			ips = append(ips, prefixes(append(s.Spec.ClusterIPs, s.Spec.ClusterIP)...)...)
		}
	}
	return ips
}
