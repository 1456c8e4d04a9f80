package testbed

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"

	"causeway/identity"
	"causeway/observe/api"
)

func (o *Options) validateRouting() error {
	switch err := o.Routing.Check(); {
	case err != nil:
		return fmt.Errorf("--routing: %w", err)
	case o.Routing != api.RoutingHybrid:
		return nil
	case o.Bare:
		return errors.New("a bare test-bed has no agents: give --routing to clustermesh install")
	}
	for _, cluster := range o.Clusters {
		if o.encryptionOf(cluster) == identity.EncryptAll && !o.NetworkFor(cluster).Chained() {
			return fmt.Errorf("--routing hybrid needs --encryption inter-cluster or off, but cluster %s has all", cluster)
		}
	}
	return nil
}

// The rules match the port by name, so they survive a reboot of the node.
const (
	emptyPodFilter = `table bridge pods-%[1]s
delete table bridge pods-%[1]s
`
	podFilterChain = `add table bridge pods-%[1]s
add chain bridge pods-%[1]s forward { type filter hook forward priority filter; }
`
	podFilterRules = `add rule bridge pods-%[1]s forward iifname %[1]q %[2]s saddr %[3]s counter drop
add rule bridge pods-%[1]s forward oifname %[1]q %[2]s daddr %[3]s counter drop
`
)

// DropPodIPs makes the underlay drop a node's untunneled pod traffic, or forward
// it again. It models the source/destination check of a cloud's virtual router:
// the node still appears to be on-link, and no ICMP error is sent.
func (p NodePool) DropPodIPs(ctx context.Context, cluster, node string, drop bool) error {
	return p.bed.store.within(ctx, func(s *State) error {
		if _, err := s.node(cluster, node); err != nil {
			return err
		}
		return p.bed.underlay().dropPodIPs(ctx, s, cluster+"/"+node, drop)
	})
}

// dropPodIPs takes a valid CLUSTER/NODE.
func (u underlayNetwork) dropPodIPs(ctx context.Context, s *State, place string, drop bool) error {
	if _, err := exec.LookPath("nft"); err != nil {
		return fmt.Errorf("dropping the pod IPs of %s needs nft: apt-get install nftables", place)
	}
	c, node := s.placeOf(place)
	port := portName(c.Name, node)
	script := fmt.Sprintf(emptyPodFilter, port)
	if drop {
		script += fmt.Sprintf(podFilterChain, port)
		for _, cidr := range c.PodCIDRs() {
			family := "ip"
			if cidr.Addr().Is6() {
				family = "ip6"
			}
			script += fmt.Sprintf(podFilterRules, port, family, cidr)
		}
	}
	return runNFT(ctx, u.ns, script)
}

func (o *Options) validateDropPodIPs() error {
	for _, place := range o.DropPodIPs {
		name, err := ParseNode(place)
		if err != nil {
			return fmt.Errorf("--drop-pod-ips: %w", err)
		}
		n := nodeNumber(name.Node)
		if !slices.Contains(o.Clusters, name.Cluster) || n < 1 || n > o.Nodes || name.Node != nodeName(n) {
			return fmt.Errorf("--drop-pod-ips: the test-bed has no node %s: check --clusters and --nodes", place)
		}
	}
	return nil
}
