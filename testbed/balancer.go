package testbed

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"

	"golang.org/x/sys/unix"
)

// BalancerState is a cluster's load balancer. Both TCP and UDP arrive at the
// nodes from the router's address.
type BalancerState struct {
	// Address is the public address and port.
	Address netip.AddrPort `json:"address"`
	// Nodes are the targets, each at NodePort.
	Nodes    []string `json:"nodes"`
	NodePort uint16   `json:"nodePort"`
	Process  *Process `json:"process,omitempty"`
}

// BalancerHost returns HOST:PORT of the cluster's load balancer, or "" if it has
// none. Only the agents and etcd that the test-bed starts can resolve the name.
func (c *ClusterState) BalancerHost() string {
	if c.Router == nil || c.Router.Balancer == nil {
		return ""
	}
	return fmt.Sprintf("%s:%d", plan.BalancerName(c.Name), c.Router.Balancer.Address.Port())
}

func (c *ClusterState) balancerTargets() (targets []netip.AddrPort) {
	for _, n := range c.Nodes {
		if slices.Contains(c.Router.Balancer.Nodes, n.Name) {
			targets = append(targets, netip.AddrPortFrom(n.Address, c.Router.Balancer.NodePort))
		}
	}
	return targets
}

const balancerConfig = `global
	nbthread 1
	maxconn 2000
defaults
	mode tcp
	option redispatch 1
	option splice-auto
	timeout connect 500ms
	timeout client 60s
	timeout server 60s
listen transit
	bind %s
	balance roundrobin
	default-server check inter 1s fastinter 200ms downinter 200ms fall 2 rise 1
`

// startBalancer starts the cluster's HAProxy, if it has one, in place of any
// that is running.
func (fb *fabric) startBalancer(ctx context.Context, s *State, c *ClusterState) error {
	lb := c.Router.Balancer
	if lb == nil {
		return nil
	}
	config := fmt.Sprintf(balancerConfig, lb.Address)
	for i, target := range c.balancerTargets() {
		config += fmt.Sprintf("\tserver target%d %s\n", i, target)
	}
	file := fb.path(c.Name, "haproxy.cfg")
	log := fb.path(c.Name, "haproxy.log")
	cgroup := s.cgroup(c.Name, routerName, "balancer")
	if err := errors.Join(writeFile(file, []byte(config), 0o600), host.MakeCgroup(cgroup)); err != nil {
		return err
	}
	if lb.Process != nil {
		if err := host.KillCgroup(ctx, cgroup); err != nil {
			return err
		}
		fb.exits.of(*lb.Process)
	}
	ns := fb.nodeNS(c.Name, routerName)
	p, err := spawn(spec{
		argv: []string{"haproxy", "-db", "-f", file}, env: fb.environ(""), netns: ns, cgroup: cgroup, log: log,
	})
	if err != nil {
		return err
	}
	err = fb.store.update(ctx, func(s *State) error {
		c, err := s.cluster(c.Name)
		if err != nil {
			return err
		}
		c.Router.Balancer.Process = p
		return fb.writeHosts(s)
	})
	if err != nil {
		return err
	}
	return waitHealthy(ctx, "load balancer of cluster "+c.Name, log, p, func(ctx context.Context) error {
		conn, err := dialIn(ctx, ns, "tcp", lb.Address.String())
		if err == nil {
			conn.Close()
		}
		return err
	})
}

// writeHosts publishes the load balancers' names. It writes in place, because
// running processes have this file mounted.
func (fb *fabric) writeHosts(s *State) error {
	var hosts strings.Builder
	hosts.WriteString("127.0.0.1 localhost\n::1 localhost\n")
	for _, c := range s.Clusters {
		if c.BalancerHost() != "" {
			fmt.Fprintf(&hosts, "%s %s\n", c.Router.Balancer.Address.Addr(), plan.BalancerName(c.Name))
		}
	}
	return os.WriteFile(fb.hostsFile(), []byte(hosts.String()), 0o644)
}

func (l layout) hostsFile() string { return l.path("etc.hosts") }

// hostsMount returns the mounts of a process that resolves the load balancers'
// names, or nil if there are none.
func (l layout) hostsMount() func() error {
	if !fileExists(l.hostsFile()) {
		return nil
	}
	return func() error { return unix.Mount(l.hostsFile(), "/etc/hosts", "", unix.MS_BIND, "") }
}

// changeBalancer restarts a load balancer with changed settings, which breaks
// all its connections.
func (fb *fabric) changeBalancer(
	ctx context.Context, cluster string, change func(*ClusterState, *BalancerState) error,
) error {
	return fb.changeRouter(ctx, cluster, func(c *ClusterState) error {
		if c.Router.Balancer == nil {
			return fmt.Errorf("cluster %s has no load balancer: start the test-bed with --nat %[1]s=%s", cluster, NATLoadBalancer)
		}
		return change(c, c.Router.Balancer)
	}, func(s *State, c *ClusterState) error {
		return errors.Join(fb.flushMappings(cluster), fb.startBalancer(ctx, s, c))
	})
}

// MoveBalancer gives a cluster's load balancer another public address, to which
// its host name then resolves. The old address drops all packets.
func (b *Bed) MoveBalancer(ctx context.Context, cluster string) error {
	return b.fabric.changeBalancer(ctx, cluster, func(c *ClusterState, lb *BalancerState) error {
		to := c.onInternet(plan.HostBalancer)
		if lb.Address.Addr() == to {
			to = to.Next()
		}
		lb.Address = netip.AddrPortFrom(to, lb.Address.Port())
		return nil
	})
}

// PointBalancer sets the targets of a cluster's load balancer, as a cloud
// controller would for a Service's node port. No nodes means all of them.
func (b *Bed) PointBalancer(ctx context.Context, cluster string, port uint16, nodes ...string) error {
	return b.fabric.changeBalancer(ctx, cluster, func(c *ClusterState, lb *BalancerState) error {
		lb.NodePort = port
		lb.Nodes = nil
		for _, n := range c.Nodes {
			if len(nodes) == 0 || slices.Contains(nodes, n.Name) {
				lb.Nodes = append(lb.Nodes, n.Name)
			}
		}
		if port == 0 || len(lb.Nodes) < len(nodes) {
			return fmt.Errorf("invalid targets %q at port %d: specify a port and nodes of cluster %s", nodes, port, cluster)
		}
		return nil
	})
}
