package testbed

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"strings"

	"causeway/testbed/internal/plan"
)

// Calico is modelled on its defaults with a VXLAN pool (github.com/projectcalico/calico,
// cni-plugin/pkg/dataplane/linux, felix/rules/static.go and felix/rules/endpoints.go).

const (
	calicoCNIVersion = "0.3.1"
	calicoMTU        = underlayMTU - 50
	calicoDevice     = "vxlan.calico"
)

var calicoVeth = routedVeth{prefix: "cali", mac: "ee:ee:ee:ee:ee:ee", mtu: calicoMTU}

// calicoRules are Felix's rules in a cluster without policies. The arguments
// are the nodes' addresses and the pool.
const calicoRules = `table ip calico
delete table ip calico
table ip calico {
	chain raw-PREROUTING {
		type filter hook prerouting priority raw
		meta mark set meta mark and 0xfff0ffff
		udp dport 4789 notrack
		iifname "cali*" fib saddr . mark . iif oif missing counter drop
	}
	chain raw-OUTPUT {
		type filter hook output priority raw
		meta mark set meta mark and 0xfff0ffff
		udp dport 4789 notrack
	}
	chain from-workload {
		ct state established,related return
		ct state invalid counter drop
		udp dport 4789 counter drop
	}
	chain filter-INPUT {
		type filter hook input priority filter
		udp dport 4789 ip saddr != { %[1]s } fib daddr type local counter drop
		iifname "cali*" jump from-workload
	}
	chain filter-FORWARD {
		type filter hook forward priority filter
		meta mark set meta mark and 0xfff1ffff
		iifname "cali*" jump from-workload
		oifname "cali*" ct state invalid counter drop
		meta mark set meta mark or 0x10000
	}
	chain nat-POSTROUTING {
		type nat hook postrouting priority srcnat
		ip saddr %[2]s ip daddr != %[2]s masquerade fully-random
		oifname "vxlan.calico" fib saddr . oif type != local fib saddr type local masquerade fully-random
	}
}`

func calicoNetwork() podNetwork {
	return podNetwork{
		needs: vpcCommands(), ipv4Only: true, vxlanPort: 4799,
		ipam: &ipam{
			pools: calicoPools,
			add: func(ctx context.Context, pn *podNetworking, a attachment) ([]byte, error) {
				if err := calicoVeth.add(ctx, pn, a); err != nil {
					return nil, err
				}
				return cniResult(calicoCNIVersion, calicoVeth.name(a), a), pn.routeBorrowed(ctx, a, "")
			},
			del: func(ctx context.Context, pn *podNetworking, a attachment) error {
				return errors.Join(calicoVeth.del(pn, a), pn.routeBorrowed(ctx, a, "route delete "+a.Address.String()))
			},
		},
		prepareNode: func(pn *podNetworking, c *ClusterState, n *NodeState) (conflist, error) {
			plugin := map[string]any{"type": "calico", "datastore_type": "kubernetes", "mtu": calicoMTU, "ipam": map[string]string{"type": "calico-ipam"}}
			return conflist{file: "10-calico.conflist", Version: calicoCNIVersion, Name: "k8s-pod-network", Plugins: []any{plugin}}, pn.installPlugin(c, n, "calico")
		},
		connectNode: connectCalico,
		route:       routeCalico,
		routedCIDRs: func(c *ClusterState, n *NodeState) []netip.Prefix { return []netip.Prefix{calicoBlock(c, n)} },
		manifests:   calicoManifests,
		nodeObjects: calicoIPAMBlock,
	}
}

// calicoBlock returns a node's IPAM block. The node's VXLAN device has the
// block's first address.
func calicoBlock(c *ClusterState, n *NodeState) netip.Prefix {
	return plan.CalicoBlock(c.cidrsID(), nodeNumber(n.Name))
}

// calicoPools makes every second pod of a node borrow an address from the next
// node's block. Calico borrows only once the pool has no free block.
func calicoPools(c *ClusterState, n *NodeState, leased int) []netip.Prefix {
	var blocks []netip.Prefix
	for _, other := range c.Nodes {
		blocks = append(blocks, calicoBlock(c, &other))
	}
	first := (slices.Index(blocks, calicoBlock(c, n)) + leased%2) % len(blocks)
	return slices.Concat(blocks[first:], blocks[:first])
}

func calicoRoute(c *ClusterState, to fmt.Stringer, via *NodeState) string {
	return fmt.Sprintf("route replace %s via %s dev %s onlink\n", to, calicoBlock(c, via).Addr(), calicoDevice)
}

// routeBorrowed gives the other nodes a route to a borrowed address, and then
// runs the ip commands in after on each.
func (pn *podNetworking) routeBorrowed(ctx context.Context, a attachment, after string) error {
	if calicoBlock(a.cluster, a.node).Contains(a.Address) {
		return nil
	}
	for _, n := range a.cluster.Nodes {
		if n.Name == a.Node {
			continue
		}
		if err := runIP(ctx, pn.nodeNS(a.Cluster, n.Name),
			calicoRoute(a.cluster, a.Address, a.node)+after); err != nil {
			return err
		}
	}
	return nil
}

func calicoMAC(c *ClusterState, n *NodeState) string {
	return fmt.Sprintf("66:00:00:00:%02x:%02x", c.ID, nodeNumber(n.Name))
}

func connectCalico(ctx context.Context, pn *podNetworking, s *State, c *ClusterState, n *NodeState) error {
	if err := pn.joinVPC(ctx, s, c, n); err != nil {
		return err
	}
	block := calicoBlock(c, n)
	return runIP(ctx, pn.nodeNS(c.Name, n.Name), fmt.Sprintf(
		"link add %s address %s mtu %d up type vxlan id 4096 dstport 4789 local %s dev %s nolearning\n"+
			"address add %s dev %[1]s\nroute add blackhole %[7]s",
		calicoDevice, calicoMAC(c, n), calicoMTU, n.Address, plan.UplinkName, block.Addr(), block))
}

func routeCalico(ctx context.Context, pn *podNetworking, s *State, c *ClusterState) error {
	var nodes []netip.Addr
	for _, n := range c.Nodes {
		nodes = append(nodes, n.Address)
	}
	for _, n := range c.Nodes {
		ns := pn.nodeNS(c.Name, n.Name)
		links := ""
		fdb := ""
		for _, other := range c.Nodes {
			if other.Name == n.Name {
				continue
			}
			block := calicoBlock(c, &other)
			mac := calicoMAC(c, &other)
			links += fmt.Sprintf("neighbor replace %s lladdr %s dev %s\n", block.Addr(), mac, calicoDevice)
			links += calicoRoute(c, block, &other)
			fdb += fmt.Sprintf("fdb replace %s dev %s dst %s self permanent\n", mac, calicoDevice, other.Address)
			for _, l := range s.Leases {
				if l.Cluster == c.Name && l.Node == other.Name && !block.Contains(l.Address) {
					links += calicoRoute(c, l.Address, &other)
				}
			}
		}
		if err := runIP(ctx, ns, links); err != nil {
			return err
		}
		if err := runScript(ctx, ns, fdb, iproute2Bridge(), "-batch", "-"); err != nil {
			return err
		}
		if err := runNFT(ctx, ns, fmt.Sprintf(calicoRules, joined(nodes), c.PodCIDRs()[0])); err != nil {
			return err
		}
	}
	return nil
}

const calicoGroup = "crd.projectcalico.org"

func calicoObject(kind, name string, spec map[string]any) string {
	return manifestOf(map[string]any{
		"apiVersion": calicoGroup + "/v1", "kind": kind, "metadata": map[string]any{"name": name}, "spec": spec,
	})
}

func calicoManifests(_ *podNetworking, _ *State, c *ClusterState) ([]string, error) {
	crds := standInCRD(calicoGroup, "v1", "NetworkPolicy", "networkpolicies", "Namespaced") +
		standInCRD(calicoGroup, "v1", "GlobalNetworkPolicy", "globalnetworkpolicies", "Cluster")
	for _, kind := range []string{"IPPool", "IPAMBlock", "FelixConfiguration"} {
		crds += standInCRD(calicoGroup, "v1", kind, strings.ToLower(kind)+"s", "Cluster")
	}
	container := standInContainer("calico-node", "DATASTORE_TYPE=kubernetes", "CALICO_NETWORKING_BACKEND=vxlan")
	objects := standInDaemonSet("kube-system", "calico-node", container) +
		calicoObject("FelixConfiguration", "default", map[string]any{"logSeverityScreen": "Info"}) +
		calicoObject("IPPool", "default-ipv4-ippool", map[string]any{
			"cidr": c.PodCIDRs()[0], "blockSize": 26, "vxlanMode": "Always", "ipipMode": "Never", "natOutgoing": true,
			"allowedUses": []string{"Workload", "Tunnel"},
		})
	return []string{crds, objects}, nil
}

func calicoIPAMBlock(c *ClusterState, n *NodeState) string {
	block := calicoBlock(c, n)
	name := strings.NewReplacer(".", "-", "/", "-").Replace(block.String())
	return calicoObject("IPAMBlock", name, map[string]any{"cidr": block, "affinity": "host:" + n.Name})
}

// iproute2Bridge avoids $PATH, which may have a test-bed's CNI plugin of that name.
func iproute2Bridge() string {
	for _, dir := range []string{"/usr/sbin", "/sbin", "/usr/bin"} {
		if path, err := exec.LookPath(dir + "/bridge"); err == nil {
			return path
		}
	}
	return "bridge"
}
