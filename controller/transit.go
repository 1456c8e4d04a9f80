package controller

import (
	"cmp"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/identity"
	"causeway/internal/routing"
	"causeway/k8s"
	"causeway/k8s/objects"
	"causeway/tunnel/transit"
)

// transitEndpoints is the task that points the transit Service at the transit
// nodes. It makes the agents' choice from the same names and labels.
type transitEndpoints struct {
	id      routing.ID
	service *corev1.Service
	nodes   map[string]*corev1.Node
	written *discoveryv1.EndpointSlice
	at      time.Time // of the last write
}

func newTransitEndpoints(namespace string) *transitEndpoints {
	return &transitEndpoints{
		id:    routing.ID{Kind: routing.KindService, Namespace: namespace, Name: k8s.TransitService},
		nodes: map[string]*corev1.Node{},
	}
}

func (t *transitEndpoints) update(changed map[routing.ID]objects.Object) ([]routing.Change, func(*objects.Writer)) {
	// Slices are not watched, so one that was edited or deleted is restored late.
	due := time.Since(t.at) > reminderInterval/2
	stale := due
	for id, o := range changed {
		switch node, _ := o.(*corev1.Node); {
		case id == t.id:
			t.service, _ = o.(*corev1.Service)
		case id.Kind != "Node":
			continue
		case node == nil:
			delete(t.nodes, identity.NodeLabel(id.Name))
		default:
			t.nodes[identity.NodeLabel(id.Name)] = node
		}
		stale = true
	}
	if !stale || t.service == nil {
		return nil, func(*objects.Writer) {}
	}
	service, slice := t.service, transitSlice(t.service, t.nodes)
	if !due && reflect.DeepEqual(slice, t.written) {
		return nil, func(*objects.Writer) {}
	}
	t.written, t.at = slice, time.Now()
	return nil, func(w *objects.Writer) { w.ApplySlice(service, slice) }
}

// transitSlice takes the nodes by their names in the mesh.
func transitSlice(s *corev1.Service, nodes map[string]*corev1.Node) *discoveryv1.EndpointSlice {
	slice := &discoveryv1.EndpointSlice{
		TypeMeta: metav1.TypeMeta{APIVersion: discoveryv1.SchemeGroupVersion.String(), Kind: "EndpointSlice"},
		ObjectMeta: metav1.ObjectMeta{
			Namespace: s.Namespace, Name: s.Name,
			Labels: map[string]string{
				discoveryv1.LabelServiceName: s.Name, discoveryv1.LabelManagedBy: "transit.causeway.io",
			},
			OwnerReferences: []metav1.OwnerReference{{
				APIVersion: "v1", Kind: routing.KindService, Name: s.Name, UID: s.UID,
			}},
		},
		AddressType: discoveryv1.AddressTypeIPv4, Endpoints: []discoveryv1.Endpoint{},
	}
	if slices.Index(s.Spec.IPFamilies, corev1.IPv6Protocol) == 0 {
		slice.AddressType = discoveryv1.AddressTypeIPv6
	}
	for _, p := range s.Spec.Ports {
		slice.Ports = append(slice.Ports, discoveryv1.EndpointPort{
			Name: &p.Name, Protocol: &p.Protocol, Port: new(cmp.Or(p.TargetPort.IntVal, p.Port)),
		})
	}
	var candidates []transit.Candidate
	for _, name := range slices.Sorted(maps.Keys(nodes)) {
		n := nodes[name]
		if k8s.UnsupportedNode(n) != "" {
			continue // It runs no agent.
		}
		ready := slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
			return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
		})
		candidates = append(candidates, transit.Candidate{
			Name: name, Preferred: n.Labels[k8s.LabelTransit] == "true", Down: !ready,
		})
	}
	for _, c := range transit.Choose(candidates) {
		n := nodes[c.Name]
		for _, a := range n.Status.Addresses {
			ip, err := netip.ParseAddr(a.Address)
			if err == nil && a.Type == corev1.NodeInternalIP &&
				ip.Is6() == (slice.AddressType == discoveryv1.AddressTypeIPv6) {
				slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{
					Addresses: []string{ip.String()}, NodeName: &n.Name,
					Conditions: discoveryv1.EndpointConditions{Ready: new(!c.Down)},
				})
				break
			}
		}
	}
	return slice
}
