package agent

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"causeway/identity"
	"causeway/lb"
	"causeway/testbed/sim/history"
)

// simTraffic follows connections through the maps of all nodes, as the BPF programs do.
// It leaves out policies and scopes, which only drop more. It implements history.Traffic.
type simTraffic struct {
	// mu guards all kernels, so that a check sees one moment of the whole mesh.
	mu sync.Mutex
	// kernels and cut are by node address.
	kernels map[netip.Addr]*simKernel
	cut     map[netip.Addr]bool

	misdelivery *history.Violation
}

func newSimTraffic() *simTraffic {
	return &simTraffic{kernels: map[netip.Addr]*simKernel{}, cut: map[netip.Addr]bool{}}
}

// change applies a change of a map, a pod or the network, and then tries every backend
// from every node, whether or not its agent runs.
func (t *simTraffic) change(do func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	do()

	for _, client := range t.kernels {
		for _, target := range client.targets {
			t.check(client, target)
		}
	}
}

// check includes quarantined targets, because those are a last resort.
func (t *simTraffic) check(client *simKernel, target lb.Target) {
	namespace := target.Port.Service.Namespace
	pod, _, accepted := t.deliver(client, target.Address)
	if t.misdelivery != nil || !accepted || pod.Namespace == namespace || !client.chooses(target) {
		return
	}

	entry, _ := client.lookUp(target.Address)
	t.misdelivery = &history.Violation{
		Invariant: history.Misdelivered, Node: client.node, Fact: history.Fact{Kind: history.Backends, Of: namespace},
		Detail: fmt.Sprintf("include %s of %s, which is %s; the address entry is %s, for %q with identity %d",
			target.Address, target.Cluster, pod.ID(), entry.Prefix, entry.Endpoint, entry.Identity),
	}
}

// deliver returns the pod that accepts a connection from a node's pod to an IP, and
// that pod's kernel. It follows pod.c and overlay.c.
func (t *simTraffic) deliver(client *simKernel, ip netip.Addr) (pod identity.Endpoint, server *simKernel, accepted bool) {
	entry, known := client.lookUp(ip)
	server = client
	if _, local := client.endpoints[ip]; !local {
		server = t.kernels[entry.NodeAddress]
		if !known || server == nil || !t.tunneled(client, server) || !t.tunneled(server, client) {
			return pod, nil, false
		}
	}

	// This is expected_identity.h. Without an entry, or with that of a node's CIDR, any pod
	// matches. A pod here keeps its identity, so none has a former one.
	endpoint, exists := server.endpoints[ip]
	if !exists || (entry.Identity != endpoint.Identity && !entry.Identity.Reserved()) {
		return pod, nil, false
	}
	pod, accepted = server.pods[endpoint.IfIndex]
	return pod, server, accepted
}

func (t *simTraffic) tunneled(from, to *simKernel) bool {
	tunnel, known := from.tunnels[to.address]
	return known && tunnel.Mode != identity.TunnelClosed && !t.cut[from.address]
}

func (t *simTraffic) Misdelivery() *history.Violation {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.misdelivery
}

func (t *simTraffic) Reached(n history.Node, namespace string) (nodes []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, client := range t.kernels {
		for _, target := range client.targets {
			// A drain is the only reason for a quarantine that outlasts the faults.
			inService := !target.Quarantined || target.Drained
			if client.node != n || target.Port.Service.Namespace != namespace || !inService || !client.chooses(target) {
				continue
			}
			if _, server, accepted := t.deliver(client, target.Address); accepted {
				nodes = append(nodes, server.node.String())
			}
		}
	}
	slices.Sort(nodes)
	return nodes
}
