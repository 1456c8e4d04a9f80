package testbed

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strings"

	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"
)

// For clusters whose pod addresses the test-bed assigns, the underlay behaves
// like a cloud's VPC. Its router answers ARP for pod addresses and forwards to
// the interface that currently owns each, so an address can move without a
// gratuitous ARP. Ports drop packets from addresses that they do not own.

const (
	// vmName is the place of the machine in a cluster's subnet.
	vmName = "vm"
	// VMPort is the port on which a cluster's VM runs [Serve].
	VMPort = 8080
)

// subnet returns the VPC subnet of a cluster's nodes.
func (c *ClusterState) subnet() netip.Prefix {
	if c.RangesOf != 0 {
		return plan.VPC
	}
	return plan.VPCSubnet(c.ID)
}

func (c *ClusterState) gateway() netip.Addr { return c.subnet().Addr().Next() }

// nic is a node's interface in the VPC.
type nic struct {
	port    string // the underlay's end
	address netip.Addr
	set     string // the nftables set of the addresses that it owns
}

// nics returns a node's interfaces, starting with the primary one.
func (c *ClusterState) nics(n *NodeState) []nic {
	set := fmt.Sprintf("cluster%d_%s", c.ID, n.Name)
	nics := []nic{{portName(c.Name, n.Name), n.Address, set}}
	if c.Network == NetworkAWS {
		nics = append(nics, nic{portName(c.Name, n.Name+"e"), plan.VPCSecondaryENI(c.ID, nodeNumber(n.Name)), set + "_eni"})
	}
	return nics
}

// nodePorts returns a node's ports on the underlay.
func (c *ClusterState) nodePorts(n *NodeState) (ports []string) {
	for _, nic := range c.nics(n) {
		ports = append(ports, nic.port)
	}
	return ports
}

const vpcRouterRules = `table arp vpc {
	chain input {
		type filter hook input priority 0
		arp operation request arp daddr ip != { %s } drop
	}
}
`

const vpcPortRules = `table netdev vpc {
	set %[1]s { type ipv4_addr; flags interval; elements = { %[2]s }; }
	chain %[1]s {
		type filter hook ingress device %[3]q priority 0
		arp saddr ip != @%[1]s drop
		ip saddr != @%[1]s counter drop
	}
}
`

// makeVPC starts the VPC's router, and adds each cluster's VM.
func (pn *podNetworking) makeVPC(ctx context.Context, s *State) error {
	// A bridge without its own MAC address changes it when ports are added.
	router := "link set " + plan.BridgeName + " address 02:00:00:00:00:01\n"
	var answered []string
	for i := range s.Clusters {
		c := &s.Clusters[i]
		if !c.VM.IsValid() {
			continue
		}
		router += fmt.Sprintf("address replace %s/%d dev %s\n", c.gateway(), plan.VPC.Bits(), plan.BridgeName)
		answered = append(answered, c.gateway().String(), plan.VPCPods(c.cidrsID()).String())
		if err := pn.startVM(ctx, s, c); err != nil {
			return fmt.Errorf("starting the VM of cluster %s: %w", c.Name, err)
		}
	}
	if answered == nil {
		return nil
	}
	if err := runIP(ctx, pn.underlayNS(), router); err != nil {
		return err
	}
	if err := runNFT(ctx, pn.underlayNS(), fmt.Sprintf(vpcRouterRules, strings.Join(answered, ", "))); err != nil {
		return err
	}
	return setSysctls(pn.underlayNS(), "ipv4/ip_forward=1", "ipv4/conf/all/send_redirects=0",
		"ipv4/conf/br0/send_redirects=0",
		"ipv4/conf/br0/proxy_arp_pvlan=1", "ipv4/neigh/br0/proxy_delay=0")
}

// joinVPC enables the source check on a node's ports, and makes it a router.
func (pn *podNetworking) joinVPC(ctx context.Context, s *State, c *ClusterState, n *NodeState) error {
	rules := ""
	for _, nic := range c.nics(n) {
		rules += fmt.Sprintf(vpcPortRules, nic.set, nic.address, nic.port)
	}
	if err := runNFT(ctx, pn.underlayNS(), rules); err != nil {
		return err
	}
	// The default route leads to the external host if there is one, which must
	// reach the node's address, as it would through an internet gateway.
	ns := pn.nodeNS(c.Name, n.Name)
	route := fmt.Sprintf("route add default via %s", c.gateway())
	if s.hasKubernetes() {
		ns, route = pn.worldNS(), fmt.Sprintf("route replace %s via %s", n.Address,
			plan.PublicAddresses(c.ID, nodeNumber(n.Name))[0].Addr())
	}
	if err := runIP(ctx, ns, route); err != nil {
		return err
	}
	return setSysctls(pn.nodeNS(c.Name, n.Name), "ipv4/ip_forward=1")
}

// leaveVPC removes the source checks that a node's ports have.
func (pn *podNetworking) leaveVPC(ctx context.Context, c *ClusterState, n *NodeState) error {
	if c.network().ipam == nil {
		return nil
	}
	for _, nic := range c.nics(n) {
		if runNFT(ctx, pn.underlayNS(), "list chain netdev vpc "+nic.set) != nil {
			continue // The node never joined.
		}
		script := fmt.Sprintf("delete chain netdev vpc %s\ndelete set netdev vpc %[1]s", nic.set)
		if err := runNFT(ctx, pn.underlayNS(), script); err != nil {
			return err
		}
	}
	return nil
}

// assignInVPC makes an interface the owner of an address.
func (pn *podNetworking) assignInVPC(ctx context.Context, to nic, a netip.Addr) error {
	if err := runNFT(ctx, pn.underlayNS(), fmt.Sprintf("add element netdev vpc %s { %s }", to.set, a)); err != nil {
		return err
	}
	return runIP(ctx, pn.underlayNS(), fmt.Sprintf("route replace %s via %s", a, to.address))
}

// unassignInVPC undoes assignInVPC, even if that failed or never ran.
func (pn *podNetworking) unassignInVPC(ctx context.Context, from nic, a netip.Addr) error {
	if err := runNFT(ctx, pn.underlayNS(), fmt.Sprintf(
		"add element netdev vpc %s { %s }\ndelete element netdev vpc %[1]s { %[2]s }", from.set, a)); err != nil {
		return err
	}
	return runIP(ctx, pn.underlayNS(), fmt.Sprintf("route replace %s via %s\nroute delete %[1]s", a, from.address))
}

func (pn *podNetworking) startVM(ctx context.Context, s *State, c *ClusterState) error {
	ns := pn.nodeNS(c.Name, vmName)
	cgroup := s.cgroup(vmCgroup(c.Name, "server")...)
	if err := pn.underlay().plug(ns, plan.BridgeName, portName(c.Name, vmName), c.VM); err != nil {
		return err
	}
	if err := host.MakeCgroup(cgroup); err != nil {
		return err
	}
	p, err := spawn(spec{
		argv: []string{
			pn.binary(), "testbed", "serve", "--name", c.Name + "/" + vmName, "--listen", fmt.Sprintf(":%d", VMPort),
		},
		env: pn.environ(""), netns: ns, cgroup: cgroup, log: pn.path(c.Name, vmName+".log"),
	})
	if err != nil {
		return err
	}
	return pn.store.update(ctx, func(s *State) error { s.World = append(s.World, p); return nil })
}

func vmCgroup(cluster, part string) []string { return []string{cluster, vmName, part} }

func (ex executor) findVM(s *State, cluster string) (place, error) {
	c, err := s.cluster(cluster)
	if err != nil {
		return place{}, err
	}
	if !c.VM.IsValid() {
		return place{}, fmt.Errorf("cluster %s has no VM: start it with a network such as --network %[1]s=%s", cluster, NetworkAWS)
	}
	return place{netns: ex.nodeNS(cluster, vmName), cgroup: s.cgroup(vmCgroup(cluster, "exec")...)}, nil
}

// vpcCommands are the commands that every network in the VPC needs.
func vpcCommands() map[string]string { return map[string]string{"ip": "iproute2", "nft": "nftables"} }

// runIP runs ip commands, one per line, in a network namespace.
func runIP(ctx context.Context, ns, commands string) error {
	return runScript(ctx, ns, commands, "ip", "-batch", "-")
}

// runNFT applies an nftables script in a network namespace.
func runNFT(ctx context.Context, ns, script string) error {
	return runScript(ctx, ns, script, "nft", "-f", "-")
}

func runScript(ctx context.Context, ns, script string, argv ...string) error {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	var out strings.Builder
	cmd.Stdin = strings.NewReader(script + "\n")
	cmd.Stdout = &out
	cmd.Stderr = &out
	if err := host.InNS(ns, cmd.Run); err != nil {
		return fmt.Errorf("running %s in %s: %w: %s", argv[0], ns, err, strings.TrimSpace(out.String()))
	}
	return nil
}

// setSysctls applies settings of the form PATH=VALUE, relative to /proc/sys/net.
func setSysctls(ns string, settings ...string) error {
	return host.InNS(ns, func() error {
		for _, setting := range settings {
			path, value, _ := strings.Cut(setting, "=")
			if err := os.WriteFile("/proc/sys/net/"+path, []byte(value), 0); err != nil {
				return err
			}
		}
		return nil
	})
}
