package watch

import (
	"context"
	"fmt"

	"github.com/cilium/statedb"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/util/resourceversion"

	"causeway/internal/wait"
	"causeway/k8s"
	"causeway/k8s/internal/watch"
	"causeway/lb"
)

// mirrored is an existing EndpointSlice.
type mirrored struct {
	name, service    lb.Name
	cluster, version string
	hash             uint64 // see hashOf
	// encoded is the slice as protobuf, which is far smaller. It is nil in the event
	// of a deletion.
	encoded []byte
}

func mirroredOf(s *discoveryv1.EndpointSlice) mirrored {
	s.ManagedFields = nil
	encoded, _ := s.Marshal() // It cannot fail.
	return mirrored{
		name:    lb.Name{Namespace: s.Namespace, Name: s.Name},
		service: lb.Name{Namespace: s.Namespace, Name: s.Labels[discoveryv1.LabelServiceName]},
		cluster: s.Labels[LabelSourceCluster], version: s.ResourceVersion, hash: hashOf(s), encoded: encoded,
	}
}

// mirrorEvents holds what the API server has reported since the last step.
type mirrorEvents struct {
	// listed means that slices begins with a complete list.
	listed   bool
	slices   []mirrored
	services []lb.Name
}

// watchSlices queues the changes to Causeway's EndpointSlices until ctx ends.
func (m *mirror) watchSlices(ctx context.Context) {
	queue := func(events ...mirrored) error {
		m.events.slices = append(m.events.slices, events...)
		wait.Notify(m.wake)
		return nil
	}
	k := kind[*discoveryv1.EndpointSlice]{
		name: "endpointslices", slim: func(s *discoveryv1.EndpointSlice) { s.ManagedFields = nil },
		put: func(_ statedb.WriteTxn, s *discoveryv1.EndpointSlice) error { return queue(mirroredOf(s)) },
		drop: func(_ statedb.WriteTxn, s *discoveryv1.EndpointSlice) error {
			gone := mirroredOf(s)
			gone.encoded = nil
			return queue(gone)
		},
		all: func(_ statedb.WriteTxn, all []*discoveryv1.EndpointSlice) error {
			m.events.listed = true
			m.events.slices = nil
			for _, s := range all {
				m.events.slices = append(m.events.slices, mirroredOf(s))
			}
			return queue()
		},
	}
	ours := fmt.Sprintf("%s in (%s,%s)", discoveryv1.LabelManagedBy, k8s.ManagedBy, k8s.ExportedBy)
	watch.Run(m.source.withDebugLogging(ctx), watch.Kind{
		Name: k.name, Example: &discoveryv1.EndpointSlice{}, From: watch.From(m.source.slices, k.name, ours, ""),
		ListFirst: true,
	}, &store[*discoveryv1.EndpointSlice]{s: m.source, kind: k, ctx: ctx})
}

// serviceChanged queues a Service whose labels or UID may have changed, which its
// row does not show. Source.mu must be held. m may be nil.
func (m *mirror) serviceChanged(name lb.Name) {
	if m != nil {
		m.events.services = append(m.events.services, name)
		wait.Notify(m.wake)
	}
}

// takeEvents applies the queued events, except the echoes of this agent's writes.
func (m *mirror) takeEvents(read statedb.ReadTxn) error {
	m.source.mu.Lock()
	events := m.events
	m.events = mirrorEvents{}
	m.source.mu.Unlock()
	for _, name := range events.services {
		m.dirty[name] = struct{}{}
	}
	if events.listed {
		m.existing = map[lb.Name]map[string]mirrored{}
		m.serviceOf = map[lb.Name]lb.Name{}
	}
	for _, s := range events.slices {
		has, known := m.existing[m.serviceOf[s.name]][s.name.Name]
		if order, err := resourceversion.CompareResourceVersion(s.version, has.version); err == nil &&
			(order < 0 || (order == 0 && s.encoded != nil)) {
			continue
		}
		if known {
			m.damaged[has.service] = struct{}{}
		}
		m.forget(s.name)
		if s.encoded != nil {
			m.remember(s)
			m.damaged[s.service] = struct{}{}
		}
	}
	if events.listed {
		return m.markAll(read)
	}
	return nil
}

func (m *mirror) remember(s mirrored) {
	m.forget(s.name)
	if m.existing[s.service] == nil {
		m.existing[s.service] = map[string]mirrored{}
	}
	m.existing[s.service][s.name.Name] = s
	m.serviceOf[s.name] = s.service
}

func (m *mirror) forget(slice lb.Name) {
	service := m.serviceOf[slice]
	delete(m.serviceOf, slice)
	delete(m.existing[service], slice.Name)
	if len(m.existing[service]) == 0 {
		delete(m.existing, service)
	}
}
