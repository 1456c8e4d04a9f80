package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/tunnel/vxlan"
)

const (
	remoteCluster = 2
	backendPort   = 8080
	underlayLink  = "eth0"
)

var (
	self = identity.Node{
		Cluster: "east", ClusterID: 1, Name: "node0", Address: netip.MustParseAddr("172.29.0.1"),
		PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/24")},
	}
	// The responder routes remoteNodes to itself. The last two bytes of a node's
	// address are its index.
	responderAddress = netip.MustParseAddr("172.29.0.2")
	remoteNodes      = netip.MustParsePrefix("172.30.0.0/16")
	remotePods       = netip.MustParsePrefix("10.64.0.0/10")
	backendIdentity  = identity.Compose(remoteCluster, 300)
)

func nodeAddress(i int) netip.Addr { return netip.AddrFrom4([4]byte{172, 30, byte(i >> 8), byte(i)}) }

// podAddress returns an address in the pod CIDR of a remote node.
func podAddress(i int, last byte) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 64 + byte(i>>8), byte(i), last})
}

func backendAddress(i int) netip.Addr { return podAddress(i, 10) }

func remoteNode(i int) identity.Node {
	return identity.Node{
		Cluster: "west", ClusterID: remoteCluster, Name: fmt.Sprint("node", i), GossipKey: make([]byte, 32),
		Address: nodeAddress(i), PodCIDRs: []netip.Prefix{netip.PrefixFrom(podAddress(i, 0), 24)},
	}
}

// configureUnderlay sets up this namespace's end of the veth pair.
func configureUnderlay(address netip.Addr) error {
	link, err := netlink.LinkByName(underlayLink)
	if err != nil {
		return err
	}
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return err
	}
	route := &netlink.Route{Dst: ipNet(remoteNodes), Gw: responderAddress.AsSlice()}
	if address == responderAddress {
		route = &netlink.Route{
			Dst: ipNet(remoteNodes), LinkIndex: lo.Attrs().Index,
			Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL, Scope: netlink.SCOPE_HOST,
		}
	}
	return errors.Join(
		netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(address, 24))}),
		netlink.LinkSetUp(lo), netlink.LinkSetUp(link), netlink.RouteAdd(route),
	)
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// loadDatapath creates the tunnel device, and loads a datapath that knows the
// remote nodes.
func loadDatapath(ctx context.Context, j job) (*datapath.Datapath, error) {
	device, err := vxlan.Ensure(vxlan.Config{Address: self.Address})
	if err != nil {
		return nil, err
	}
	err = netlink.RouteAdd(&netlink.Route{LinkIndex: device.Index, Dst: ipNet(remotePods), Src: self.Address.AsSlice()})
	if err != nil {
		return nil, fmt.Errorf("routing the remote pods: %w", err)
	}
	// The mount is private to this process, so no pin outlives it.
	pins := filepath.Join(j.Dir, "bpf")
	if err := errors.Join(os.Mkdir(pins, 0o700), unix.Mount("bpf", pins, "bpf", 0, "")); err != nil {
		return nil, fmt.Errorf("mounting a BPF file system: %w", err)
	}
	dp, err := datapath.Load(datapath.Config{
		PinDir: pins, CgroupPath: j.Cgroup, ClusterID: self.ClusterID,
		NodeAddress: self.Address, PodSide: self.PodSide(), VXLANIndex: device.Index, PodMTU: device.MTU,
	})
	if err != nil {
		return nil, err
	}
	for i := range j.Nodes {
		if err := program(ctx, dp, remoteNode(i), backendAddress(i)); err != nil {
			return nil, errors.Join(err, dp.Close())
		}
	}
	return dp, nil
}

// program writes a node's tunnel, pod CIDR and backend to the BPF maps.
func program(ctx context.Context, dp *datapath.Datapath, n identity.Node, backend netip.Addr) error {
	cidr := identity.Address{
		Cluster: n.Cluster, ClusterID: n.ClusterID, Node: n.Name, NodeAddress: n.Address, Prefix: n.PodCIDRs[0],
	}
	pod := cidr
	pod.Prefix = netip.PrefixFrom(backend, backend.BitLen())
	pod.Identity = backendIdentity
	return errors.Join(
		dp.Tunnels().Update(ctx, identity.Tunnel{
			Cluster: n.Cluster, ClusterID: n.ClusterID, Node: n.Name, Mode: identity.TunnelPlain,
			Address: n.Address, PodCIDRs: n.PodCIDRs,
		}),
		dp.Addresses().Update(ctx, cidr), dp.Addresses().Update(ctx, pod),
	)
}

// newTables returns tables with the remote nodes and their backends.
func newTables(s scenario) (*table.Tables, error) {
	t, err := table.NewTables()
	if err != nil {
		return nil, err
	}
	txn := t.DB.WriteTxn(t.Nodes, t.Targets)
	defer txn.Abort()
	for i := range s.Nodes {
		if _, _, err := t.Nodes.Insert(txn, table.NewRow(remoteNode(i))); err != nil {
			return nil, err
		}
	}
	for i := range s.WithBackends {
		if _, _, err := t.Targets.Insert(txn, table.NewRow(target(i))); err != nil {
			return nil, err
		}
	}
	txn.Commit()
	return t, nil
}

func target(i int) lb.Target {
	n := remoteNode(i)
	port := lb.PortKey{Service: lb.Name{Namespace: "shop", Name: "cart"}, Protocol: l4.TCP}
	return lb.Target{
		Port: port, Address: backendAddress(i), Number: backendPort,
		Cluster: n.Cluster, Node: n.Name,
	}
}
