package watch

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"causeway/identity"
	"causeway/k8s"
)

// taintToBeDeleted marks nodes that the cluster autoscaler is about to delete
// (https://github.com/kubernetes/autoscaler/blob/master/cluster-autoscaler/utils/taints/taints.go).
// Load balancers should stop using them first.
const taintToBeDeleted = "ToBeDeletedByClusterAutoscaler"

// TransitService names the Service that exposes the transit port.
const TransitService = "causeway-transit"

// GlobalDNSService names the Service that exposes the global DNS servers.
const GlobalDNSService = "causeway-global-dns"

// ManagedByGateway is the manager of the EndpointSlices of Gateways and Ingresses.
// They are only for other load balancers, so agents do not watch them.
const ManagedByGateway = "gateway.causeway.io"

// LabelTransit, with the value "true", makes a Node a transit node.
const LabelTransit = "causeway.io/transit"

// OwnNode is the state of this agent's Node object.
type OwnNode struct {
	There bool // the Node object exists
	Zone  string
	// Locality has Zone, its ID and the region.
	Locality identity.Locality
	// Leaving is true if the Node is being deleted or is about to be.
	Leaving bool
	// Transit is true if the Node has LabelTransit.
	Transit bool
	// Excluded is true if external load balancers must not use the Node.
	Excluded bool
	// Cordoned is true if the Node is unschedulable, as before maintenance.
	Cordoned bool
	// ExternalIPv4 and ExternalIPv6 are its first ExternalIPs, if any.
	ExternalIPv4, ExternalIPv6 netip.Addr
}

// OwnNode returns the state of this agent's Node, or false if it is not known
// yet.
func (s *Source) OwnNode() (OwnNode, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ownNode, s.nodesListed
}

// OnNode registers f to receive this node's initial state, before the first rows
// are written, and every later change. Call it before Run. f must not block.
func (s *Source) OnNode(f func(OwnNode)) { s.onNode = f }

// updateOwnNode records this agent's Node, which is nil if it does not exist. s.mu
// must be held.
func (s *Source) updateOwnNode(node *corev1.Node) {
	now := OwnNode{}
	if node != nil {
		tainted := slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return t.Key == taintToBeDeleted })
		now = OwnNode{
			There: true, Zone: node.Labels[corev1.LabelTopologyZone], Leaving: tainted || node.DeletionTimestamp != nil,
		}
		now.Transit, now.Excluded = node.Labels[LabelTransit] == "true", k8s.ExcludedFromLoadBalancers(node)
		now.Cordoned, now.Locality = node.Spec.Unschedulable, k8s.LocalityOf(node)
		for _, ip := range slices.Backward(k8s.NodeExternalIPs(node)) {
			if ip.Is4() {
				now.ExternalIPv4 = ip
			} else {
				now.ExternalIPv6 = ip
			}
		}
	}
	s.node = now.There
	s.ownNode = now
	if s.onNode != nil {
		s.onNode(now)
	}
}
