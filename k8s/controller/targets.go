package controller

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s"
	"causeway/k8s/objects"
	"causeway/lb/routing"
)

const (
	kindNode = "Node"
	kindPod  = "Pod"
	// agentGrace is how long a node stays a target after its agent's pod was
	// deleted. The proxies and the relay keep running until the next one starts.
	agentGrace = time.Minute
)

// targets tracks the nodes that other load balancers can send traffic to.
type targets struct {
	nodes map[string]*corev1.Node
	// agents holds the newest agent pod of each node.
	agents map[string]*agentPod
}

type agentPod struct {
	*corev1.Pod
	// started is true if it, or a pod that it replaced, has been running.
	started bool
	deleted time.Time
}

// target is a node that has an agent.
type target struct {
	*corev1.Node
	agent *agentPod // nil if agents do not run as pods
}

func newTargets() *targets {
	return &targets{nodes: map[string]*corev1.Node{}, agents: map[string]*agentPod{}}
}

// update takes changed objects of any kind, and reports whether a target may have
// changed.
func (t *targets) update(changed map[routing.ID]objects.Object, now time.Time) (stale bool) {
	for id, o := range changed {
		switch o := o.(type) {
		case *corev1.Node:
			t.nodes[id.Name] = o
		case *corev1.Pod:
			t.putAgent(o)
		case nil:
			t.delete(id, now)
		}
		stale = stale || id.Kind == kindNode || id.Kind == kindPod
	}
	for node, a := range t.agents {
		if !a.deleted.IsZero() && now.Sub(a.deleted) > agentGrace {
			delete(t.agents, node)
			stale = true
		}
	}
	return stale
}

func (t *targets) putAgent(p *corev1.Pod) {
	old := t.agents[p.Spec.NodeName]
	running := p.Status.Phase == corev1.PodRunning
	switch {
	case p.Spec.NodeName == "":
	case old == nil:
		t.agents[p.Spec.NodeName] = &agentPod{Pod: p, started: running}
	case !old.deleted.IsZero() || !p.CreationTimestamp.Before(&old.CreationTimestamp):
		*old = agentPod{Pod: p, started: old.started || running}
	}
}

func (t *targets) delete(id routing.ID, now time.Time) {
	switch id.Kind {
	case kindNode:
		delete(t.nodes, id.Name)
	case kindPod:
		for _, a := range t.agents {
			if a.Name == id.Name {
				a.deleted = now
			}
		}
	}
}

// all returns the targets, sorted by name. If no agent is a pod, every node that
// can run one counts.
func (t *targets) all() (all []target) {
	for _, name := range slices.Sorted(maps.Keys(t.nodes)) {
		if n, a := t.nodes[name], t.agents[name]; k8s.UnsupportedNode(n) == "" && (a != nil || len(t.agents) == 0) {
			all = append(all, target{n, a})
		}
	}
	return all
}

// withoutExcluded drops the nodes that are excluded from load balancers, unless no
// other is ready: in a small cluster, all may have the label.
func withoutExcluded(all []target) []target {
	if !slices.ContainsFunc(all, func(n target) bool { return n.ready() && !n.excluded() }) {
		return all
	}
	return slices.DeleteFunc(slices.Clone(all), target.excluded)
}

func (n target) excluded() bool { return k8s.ExcludedFromLoadBalancers(n.Node) }

func (n target) ready() bool {
	if n.agent != nil && !n.agent.started {
		return false
	}
	return slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	})
}

// address returns the node's internal IP of a family, or "".
func (n target) address(family discoveryv1.AddressType) string {
	for _, a := range n.Status.Addresses {
		ip, err := netip.ParseAddr(a.Address)
		if err == nil && a.Type == corev1.NodeInternalIP && ip.Is6() == (family == discoveryv1.AddressTypeIPv6) {
			return ip.String()
		}
	}
	return ""
}

// addTo makes the node an endpoint, if it has an address of the slice's family.
// The endpoint names the agent's pod, which has the same address, because AWS's
// IP targets and Google's network endpoint groups take only pods.
func (n target) addTo(slice *discoveryv1.EndpointSlice) {
	address := n.address(slice.AddressType)
	if address == "" {
		return
	}
	e := discoveryv1.Endpoint{
		Addresses: []string{address}, NodeName: &n.Name,
		Conditions: discoveryv1.EndpointConditions{Ready: new(n.ready())},
	}
	if zone := n.Labels[corev1.LabelTopologyZone]; zone != "" {
		e.Zone = &zone
	}
	if a := n.agent; a != nil {
		e.TargetRef = &corev1.ObjectReference{Kind: kindPod, Namespace: a.Namespace, Name: a.Name, UID: a.UID}
	}
	slice.Endpoints = append(slice.Endpoints, e)
}

// newSlice returns a Service's EndpointSlice, with its target ports and no
// endpoints.
func newSlice(s *corev1.Service, name, manager string, family discoveryv1.AddressType) *discoveryv1.EndpointSlice {
	slice := &discoveryv1.EndpointSlice{
		APIVersion: discoveryv1.SchemeGroupVersion.String(), Kind: "EndpointSlice",
		Namespace: s.Namespace, Name: name,
		Labels: map[string]string{discoveryv1.LabelServiceName: s.Name, discoveryv1.LabelManagedBy: manager},
		OwnerReferences: []metav1.OwnerReference{{
			APIVersion: "v1", Kind: routing.KindService, Name: s.Name, UID: s.UID,
		}},
		AddressType: family, Endpoints: []discoveryv1.Endpoint{},
	}
	for _, p := range s.Spec.Ports {
		slice.Ports = append(slice.Ports, discoveryv1.EndpointPort{
			Name: &p.Name, Protocol: &p.Protocol, Port: new(cmp.Or(p.TargetPort.IntVal, p.Port)),
		})
	}
	return slice
}

// families returns a Service's IP families, the primary one first.
func families(s *corev1.Service) (all []discoveryv1.AddressType) {
	for _, family := range s.Spec.IPFamilies {
		all = append(all, discoveryv1.AddressType(family))
	}
	if all == nil {
		return []discoveryv1.AddressType{discoveryv1.AddressTypeIPv4}
	}
	return all
}
