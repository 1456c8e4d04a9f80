package controller

import (
	"reflect"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"causeway/identity"
	"causeway/k8s/controller/pool"
	"causeway/k8s/objects"
	"causeway/k8s/watch"
	"causeway/lb/routing"
	"causeway/tunnel/transit"
)

// transitEndpoints is the task that points the transit Service at the transit
// nodes. It makes the agents' choice from the same names and labels.
type transitEndpoints struct {
	id      routing.ID
	service *corev1.Service
	targets *targets
	written *discoveryv1.EndpointSlice
	at      time.Time // of the last write
}

func newTransitEndpoints(namespace string) *transitEndpoints {
	return &transitEndpoints{
		id:      routing.ID{Kind: routing.KindService, Namespace: namespace, Name: watch.TransitService},
		targets: newTargets(),
	}
}

func (t *transitEndpoints) update(changed map[routing.ID]objects.Object) ([]routing.Change, func(*objects.Writer)) {
	// Slices are not watched, so one that was edited or deleted is restored late.
	due := time.Since(t.at) > reminderInterval/2
	stale := t.targets.update(changed, time.Now()) || due
	if o, ok := changed[t.id]; ok {
		t.service, _ = o.(*corev1.Service)
		stale = true
	}
	if !stale || t.service == nil {
		return nil, func(*objects.Writer) {}
	}
	service := t.service
	nodes := transitNodes(t.targets.all())
	slice := newSlice(service, service.Name, "transit.causeway.io", families(service)[0])
	for _, n := range nodes {
		n.addTo(slice)
	}
	apply := due || !reflect.DeepEqual(slice, t.written)
	if apply {
		t.written = slice
		t.at = time.Now()
	}
	return nil, func(w *objects.Writer) {
		if apply {
			w.ApplySlice(service, slice)
		}
		included := slices.ContainsFunc(nodes, func(n target) bool { return !n.excluded() })
		if len(nodes) > 0 && !included && pool.AssignedByOther(service) {
			w.Warn(service, "TransitNodesExcluded", "All transit nodes have the label "+
				corev1.LabelNodeExcludeBalancers+", so most load balancers send them no traffic. "+
				"Remove it, or label other nodes with "+watch.LabelTransit+"=true")
		}
	}
}

// transitNodes chooses as the agents do. The transit label wins over the exclusion.
func transitNodes(all []target) (chosen []target) {
	labeled := func(n target) bool { return n.Labels[watch.LabelTransit] == "true" }
	if !slices.ContainsFunc(all, labeled) {
		all = withoutExcluded(all)
	}
	var candidates []transit.Candidate
	byName := map[string]target{}
	for _, n := range all {
		name := identity.NodeLabel(n.Name)
		byName[name] = n
		candidates = append(candidates, transit.Candidate{Name: name, Preferred: labeled(n), Down: !n.ready()})
	}
	for _, c := range transit.Choose(candidates) {
		chosen = append(chosen, byName[c.Name])
	}
	return chosen
}
