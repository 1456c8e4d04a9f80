package controller

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"reflect"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"causeway/k8s/controller/pool"
	"causeway/k8s/objects"
	"causeway/k8s/watch"
	"causeway/lb/gateway"
	"causeway/lb/routing"
)

// maxGatewayTargets keeps the cost of a node's change independent of the cluster's
// size. It is Kubernetes' default size of a slice.
const maxGatewayTargets = 100

// gatewayEndpoints is the task that gives generated Services the nodes as their
// endpoints, for load balancers that need some: MetalLB, AWS's IP targets and
// Google's network endpoint groups. Service proxies ignore them.
type gatewayEndpoints struct {
	hasPool  bool
	targets  *targets
	chosen   []target
	services map[routing.ID]*corev1.Service
	written  map[routing.ID][]*discoveryv1.EndpointSlice
	at       time.Time // when all were last written
}

func newGatewayEndpoints(hasPool bool) *gatewayEndpoints {
	return &gatewayEndpoints{
		hasPool: hasPool, targets: newTargets(),
		services: map[routing.ID]*corev1.Service{}, written: map[routing.ID][]*discoveryv1.EndpointSlice{},
	}
}

func (g *gatewayEndpoints) update(changed map[routing.ID]objects.Object) ([]routing.Change, func(*objects.Writer)) {
	writes := g.derive(changed, time.Now())
	return nil, func(w *objects.Writer) {
		for service, all := range writes {
			for _, slice := range all {
				w.ApplySlice(service, slice)
			}
		}
	}
}

// derive returns the slices that must be written.
func (g *gatewayEndpoints) derive(
	changed map[routing.ID]objects.Object, now time.Time,
) map[*corev1.Service][]*discoveryv1.EndpointSlice {
	stale := map[routing.ID]*corev1.Service{}
	for id, o := range changed {
		if s, ok := o.(*corev1.Service); ok && g.needsEndpoints(s) {
			g.services[id] = s
			stale[id] = s
		} else {
			delete(g.services, id)
			delete(g.written, id)
		}
	}
	if g.targets.update(changed, now) {
		g.chosen = nil
		stale = g.services
	}
	// Slices are not watched, so one that was edited or deleted is restored late.
	if now.Sub(g.at) > reminderInterval/2 {
		clear(g.written)
		g.at = now
		stale = g.services
	}
	writes := map[*corev1.Service][]*discoveryv1.EndpointSlice{}
	for id, s := range stale {
		if g.chosen == nil {
			g.chosen = spread(withoutExcluded(g.targets.all()), maxGatewayTargets)
		}
		if all := gatewaySlices(s, g.chosen); !reflect.DeepEqual(all, g.written[id]) {
			g.written[id] = all
			writes[s] = all
		}
	}
	return writes
}

// needsEndpoints does not wait for an address, which some load balancers assign
// only to a Service with endpoints.
func (g *gatewayEndpoints) needsEndpoints(s *corev1.Service) bool {
	switch class := s.Spec.LoadBalancerClass; {
	case !generated(s):
		return false
	case s.Spec.Type != corev1.ServiceTypeLoadBalancer:
		return s.Spec.Type == corev1.ServiceTypeNodePort
	case class != nil:
		return *class != gateway.PoolClass
	}
	return !g.hasPool || pool.AssignedByOther(s)
}

// gatewaySlices returns a slice for each of a Service's IP families.
//
// Each endpoint has the node's internal IP, and names the node's agent pod in targetRef, as IP
// targets and network endpoint groups require.
func gatewaySlices(s *corev1.Service, nodes []target) (all []*discoveryv1.EndpointSlice) {
	for i, family := range families(s) {
		// The first has a placeholder while there are no nodes.
		name := s.Name + "-placeholder"
		if i > 0 {
			name = s.Name + "-" + strings.ToLower(string(family))
		}
		slice := newSlice(s, name, watch.ManagedByGateway, family)
		slice.Labels[gateway.LabelServiceProxy] = gateway.ServiceProxyName
		for j, p := range s.Spec.Ports {
			if p.NodePort != 0 { // The target port follows it with a delay.
				slice.Ports[j].Port = &p.NodePort
			}
		}
		for _, n := range nodes {
			n.addTo(slice)
		}
		if i == 0 && len(slice.Endpoints) == 0 {
			slice.Endpoints = append(slice.Endpoints, placeholder(family))
		}
		all = append(all, slice)
	}
	return all
}

// placeholder is for a family in which Nodes report no address, because MetalLB
// does not announce a Service without a ready endpoint. Its address is from a
// documentation range.
func placeholder(family discoveryv1.AddressType) discoveryv1.Endpoint {
	address := "192.0.2.1"
	if family == discoveryv1.AddressTypeIPv6 {
		address = "2001:db8::1"
	}
	return discoveryv1.Endpoint{
		Addresses: []string{address}, Conditions: discoveryv1.EndpointConditions{Ready: new(true)},
	}
}

// spread returns at most limit nodes: ready ones first, evenly from all zones, and
// in an order that a node's arrival barely changes.
func spread(nodes []target, limit int) []target {
	if len(nodes) <= limit {
		return nodes
	}
	type ranked struct {
		target
		hash [sha256.Size]byte
		turn int
	}
	all := make([]ranked, len(nodes))
	for i, n := range nodes {
		all[i] = ranked{target: n, hash: sha256.Sum256([]byte(n.Name))}
	}
	slices.SortFunc(all, func(a, b ranked) int { return bytes.Compare(a.hash[:], b.hash[:]) })
	taken := map[string]int{}
	for i, n := range all {
		if zone := n.Labels[corev1.LabelTopologyZone]; n.ready() {
			all[i].turn = taken[zone]
			taken[zone]++
		} else {
			all[i].turn = len(all)
		}
	}
	slices.SortStableFunc(all, func(a, b ranked) int { return cmp.Compare(a.turn, b.turn) })
	chosen := make([]target, limit)
	for i := range chosen {
		chosen[i] = all[i].target
	}
	slices.SortFunc(chosen, func(a, b target) int { return cmp.Compare(a.Name, b.Name) })
	return chosen
}
