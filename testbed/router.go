package testbed

import (
	"context"
	"fmt"
	"net/netip"
	"strings"

	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"

	"github.com/vishvananda/netlink"
)

const (
	routerName = "router"
	// internetBridge is the switch between the routers.
	internetBridge = "internet"
)

// routerSysctls are far stricter than RFC 4787 and RFC 5382 allow, so that a
// missing keepalive shows within a test. A connection whose mapping is gone
// gets no new one, and no reset.
var routerSysctls = []string{
	"ipv4/ip_forward=1", "ipv6/conf/all/forwarding=1",
	"netfilter/nf_conntrack_udp_timeout=5", "netfilter/nf_conntrack_udp_timeout_stream=10",
	"netfilter/nf_conntrack_tcp_timeout_established=60", "netfilter/nf_conntrack_tcp_loose=0",
}

// fabric builds and changes the network around the nodes: the underlay, NAT
// routers, load balancers and the outside world.
type fabric struct {
	layout
	store *stateStore
	exits *exitCodes
}

// makeSwitches adds the private networks and the public one to the underlay.
func (fb *fabric) makeSwitches(s *State) error {
	bridges := map[string]bool{}
	for i := range s.Clusters {
		if c := &s.Clusters[i]; c.Router != nil {
			bridges[internetBridge], bridges[c.bridge()] = true, true
		}
	}
	delete(bridges, plan.BridgeName)
	for name := range bridges {
		if err := fb.underlay().makeBridge(name); err != nil {
			return err
		}
	}
	return nil
}

// makeRouter connects a cluster's machines to the public network, if the
// cluster is behind NAT.
func (fb *fabric) makeRouter(ctx context.Context, s *State, c *ClusterState) error {
	if c.Router == nil {
		return nil
	}
	ns := fb.nodeNS(c.Name, routerName)
	internet := plan.Internet(c.Router.Outside.Is6())
	if err := fb.underlay().plug(ns, c.bridge(), portName(c.Name, routerName), c.Router.Inside); err != nil {
		return err
	}
	var outside []netip.Prefix
	for _, a := range c.outsideAddresses() {
		outside = append(outside, netip.PrefixFrom(a, internet.Bits()))
	}
	if err := fb.underlay().cable(ns, publicName, internetBridge, portName(c.Name, "outside"), outside...); err != nil {
		return err
	}
	if err := runNFT(ctx, ns, c.routerRules()); err != nil {
		return err
	}
	if err := setSysctls(ns, routerSysctls...); err != nil {
		return fmt.Errorf("configuring the router of cluster %s: %w", c.Name, err)
	}
	machines := []string{fb.kvstoreNS(c.Name)}
	for _, n := range c.Nodes {
		machines = append(machines, fb.nodeNS(c.Name, n.Name))
	}
	for _, ns := range machines {
		if err := runIP(ctx, ns, fmt.Sprintf("route add %s via %s", internet, c.Router.Inside)); err != nil {
			return err
		}
	}
	return fb.startBalancer(ctx, s, c)
}

// routeToInternet connects a new or rebooted node to its cluster's NAT router.
func (fb *fabric) routeToInternet(ctx context.Context, c *ClusterState, n *NodeState) error {
	if c.Router == nil {
		return nil
	}
	router := fb.nodeNS(c.Name, routerName)
	internet := plan.Internet(c.Router.Outside.Is6())
	if public := c.PublicAddress(n.Name); public.IsValid() {
		command := fmt.Sprintf("address replace %s/%d dev %s", public, internet.Bits(), publicName)
		if err := runIP(ctx, router, command); err != nil {
			return err
		}
	}
	return runIP(ctx, fb.nodeNS(c.Name, n.Name), fmt.Sprintf("route add %s via %s", internet, c.Router.Inside))
}

const routerTable = `table inet router
delete table inet router
table inet router {
	chain input {
		type filter hook input priority filter
		iifname != %[1]q accept
		icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept
		%[2]s
		drop
	}
	chain forward {
		type filter hook forward priority filter; policy drop
		%[3]s
		ct state established,related accept
		ct state new iifname != %[1]q accept
		ct state new ct status dnat accept
	}
	chain prerouting {
		type nat hook prerouting priority dstnat
		%[4]s
	}
	chain postrouting {
		type nat hook postrouting priority srcnat
		%[5]s
	}
}
`

// routerRules returns the nftables script that replaces the router's rules.
func (c *ClusterState) routerRules() string {
	r := c.Router
	ip := "ip"
	if r.Outside.Is6() {
		ip = "ip6"
	}
	var input, forward string
	var inbound, outbound []string
	if r.UDPBlocked {
		forward = "meta l4proto udp drop"
	}
	if r.NAT == NATOneToOne {
		translate := func(machine string, private netip.Addr) {
			inbound = append(inbound, fmt.Sprintf("%s daddr %s dnat to %s", ip, c.PublicAddress(machine), private))
			outbound = append(outbound, fmt.Sprintf("oifname %q %s saddr %s snat to %s", publicName, ip, private, c.PublicAddress(machine)))
		}
		translate(kvstoreName, c.KVStore.Address)
		for _, n := range c.Nodes {
			translate(n.Name, n.Address)
		}
	}
	if lb := r.Balancer; lb != nil && len(c.balancerTargets()) > 0 {
		// HAProxy forwards no UDP. These rules do, without health checks: new
		// flows keep going to a dead node.
		var turns []string
		targets := c.balancerTargets()
		for i, a := range targets {
			turns = append(turns, fmt.Sprintf("%d : %s . %d", i, a.Addr(), a.Port()))
		}
		input = fmt.Sprintf("%s daddr %s tcp dport %d accept", ip, lb.Address.Addr(), lb.Address.Port())
		inbound = append(inbound, fmt.Sprintf("%s daddr %s udp dport %d dnat %[1]s to numgen inc mod %[4]d map { %[5]s }",
			ip, lb.Address.Addr(), lb.Address.Port(), len(targets), strings.Join(turns, ", ")))
		outbound = append(outbound, fmt.Sprintf("oifname != %q ct status dnat masquerade fully-random", publicName))
	}
	outbound = append(outbound, fmt.Sprintf("oifname %q snat %s to %s fully-random", publicName, ip, r.Outside))
	return fmt.Sprintf(routerTable, publicName, input, forward, strings.Join(inbound, "\n"), strings.Join(outbound, "\n"))
}

// changeRouter changes a router's recorded state, applies it, and then calls
// after, if that is not nil.
func (fb *fabric) changeRouter(
	ctx context.Context, cluster string, change func(*ClusterState) error, after func(*State, *ClusterState) error,
) error {
	return fb.store.within(ctx, func(*State) error {
		var now *State
		var c *ClusterState
		err := fb.store.update(ctx, func(s *State) (err error) {
			if c, err = s.withRouter(cluster); err != nil {
				return err
			}
			if err := change(c); err != nil {
				return err
			}
			now = s
			return runNFT(ctx, fb.nodeNS(cluster, routerName), c.routerRules())
		})
		if err != nil || after == nil {
			return err
		}
		return after(now, c)
	})
}

func (s *State) withRouter(cluster string) (*ClusterState, error) {
	c, err := s.cluster(cluster)
	if err == nil && c.Router == nil {
		return nil, fmt.Errorf("cluster %s has no NAT router: start the test-bed with --nat %[1]s=%s", cluster, NATDialOut)
	}
	return c, err
}

// BlockUDP makes a cluster's router drop all UDP, or forward it again.
func (b *Bed) BlockUDP(ctx context.Context, cluster string, blocked bool) error {
	return b.fabric.changeRouter(ctx, cluster, func(c *ClusterState) error {
		c.Router.UDPBlocked = blocked
		return nil
	}, nil)
}

// ExpireNAT makes a cluster's router forget all its mappings. UDP flows get new
// ports, and the packets of open TCP connections are dropped.
func (b *Bed) ExpireNAT(ctx context.Context, cluster string) error {
	return b.store.within(ctx, func(s *State) error {
		if _, err := s.withRouter(cluster); err != nil {
			return err
		}
		return b.fabric.flushMappings(cluster)
	})
}

func (fb *fabric) flushMappings(cluster string) error {
	// The package's function opens its socket in the thread's namespace.
	err := host.InNS(fb.nodeNS(cluster, routerName), func() error {
		return netlink.ConntrackTableFlush(netlink.ConntrackTable)
	})
	if err != nil {
		return fmt.Errorf("flushing the NAT mappings of cluster %s: %w", cluster, err)
	}
	return nil
}

func (ex executor) findRouter(s *State, cluster string) (place, error) {
	_, err := s.withRouter(cluster)
	return place{netns: ex.nodeNS(cluster, routerName), cgroup: s.cgroup(cluster, routerName, "exec")}, err
}
