package e2e

import (
	"context"
	"net"
	"net/netip"
	"testing"

	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// matrixMachines hides whether a mode runs on the test-bed's nodes or on real ones.
type matrixMachines interface {
	clusters(t *testing.T) []string
	// nodeName translates "node1" and "node2". It leaves a node's own name unchanged.
	nodeName(cluster, node string) string
	// nodeIPs returns a cluster's addresses by node name.
	nodeIPs(t *testing.T, cluster string) map[string]netip.Addr
	sockets(t *testing.T, cluster, node string) *nodeSockets
	neighbor() neighborHost
	// spiffeApp returns the command by which pods run testbed/spiffeapp.
	spiffeApp(t *testing.T) string
	powerOff(ctx context.Context, cluster string) error
}

// neighborHost is a machine in the network of east's nodes, which outlives west.
type neighborHost struct {
	netns, device string
	// spareIP is unused, and allowed for external backends.
	spareIP netip.Addr
}

func (m *matrixBed) machines() matrixMachines {
	if own, has := m.platform.(matrixMachines); has {
		return own
	}
	return bedMachines{m.bed, m.mode.Underlay}
}

// bedMachines are the nodes of package testbed.
type bedMachines struct {
	bed      *testbed.Bed
	underlay testbed.Underlay
}

func (b bedMachines) clusters(t *testing.T) (names []string) {
	for _, c := range mustState(t, b.bed).Clusters {
		names = append(names, c.Name)
	}
	return names
}

func (bedMachines) nodeName(_, node string) string { return node }

func (b bedMachines) nodeIPs(t *testing.T, cluster string) map[string]netip.Addr {
	c, err := clusterOf(mustState(t, b.bed), cluster)
	if err != nil {
		t.Fatal(err)
	}

	ips := map[string]netip.Addr{}
	for _, n := range c.Nodes {
		ips[n.Name] = n.Address
	}
	return ips
}

func (b bedMachines) sockets(t *testing.T, cluster, node string) *nodeSockets {
	return (&mesh{T: t, bed: b.bed}).nodeSockets(cluster, node)
}

func (b bedMachines) neighbor() neighborHost {
	return neighborHost{netns: b.bed.Internals().KVStoreNS("east"), device: "eth0", spareIP: databaseIP(b.underlay)}
}

func (b bedMachines) spiffeApp(t *testing.T) string { return buildSPIFFEApp(t, b.bed.BinDir()) }

func (b bedMachines) powerOff(ctx context.Context, cluster string) error {
	return b.bed.Kill(ctx, testbed.Victim{Kind: "cluster", Cluster: cluster})
}

// dialInNamespace connects from outside any node's cgroup.
func dialInNamespace(ctx context.Context, netns, network string, to netip.AddrPort) (conn net.Conn, err error) {
	err = host.InNS(netns, func() (err error) {
		conn, err = new(net.Dialer).DialContext(ctx, network, to.String())
		return err
	})
	return conn, err
}
