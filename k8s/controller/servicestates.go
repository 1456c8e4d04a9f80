package controller

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/clustermesh/servicestate"
	"causeway/internal/wait"
	"causeway/k8s/objects"
	"causeway/k8s/servicerow"
	"causeway/kvstore"
	"causeway/lb/routing"
)

// stateGrace is how long the conditions stay as they are while no agent vouches for them. It
// outlasts an election or an agent's restart, which would otherwise rewrite every Service twice.
const stateGrace = 30 * time.Second

// serviceStates is the task that writes the state of global Services to their conditions.
//
// It writes only changes, and leaves the rest of the status alone. If over 200 Services change, the
// rest follow at 50 per second. The conditions are removed when a Service stops being global, on
// uninstall, and by rollback.
type serviceStates struct {
	get func(routing.ID) objects.Object
	// wake requests an update.
	wake func()

	records map[routing.ID]servicestate.State
	// marked has the Services that have the conditions.
	marked map[routing.ID]bool
	dirty  map[routing.ID]bool
	// unvouchedSince is zero while an agent keeps the records current.
	unvouchedSince time.Time
	// expired is true once the conditions have been made Unknown for that reason.
	expired bool
}

func newServiceStates(get func(routing.ID) objects.Object, wake func()) *serviceStates {
	s := &serviceStates{
		get: get, wake: wake,
		records: map[routing.ID]servicestate.State{}, marked: map[routing.ID]bool{}, dirty: map[routing.ID]bool{},
	}
	s.distrust()
	return s
}

func (s *serviceStates) distrust() {
	s.unvouchedSince = time.Now()
	time.AfterFunc(stateGrace, s.wake)
}

// apply takes a batch of the watch on servicestate.ClusterPrefix.
func (s *serviceStates) apply(batch kvstore.Batch) {
	for _, e := range batch.Events {
		name, isRecord := servicestate.ServiceOf(e.Key)
		id := routing.ID{Kind: routing.KindService, Namespace: name.Namespace, Name: name.Name}

		switch {
		case isRecord && e.Kind == kvstore.EventPut:
			s.records[id] = servicestate.Decode(e.Value)
			s.dirty[id] = true
		case isRecord:
			delete(s.records, id)
			s.dirty[id] = true
		case e.Key == servicestate.PublisherKey && e.Kind == kvstore.EventPut:
			s.unvouchedSince = time.Time{}
			s.expired = false
			s.markAll()
		case e.Key == servicestate.PublisherKey:
			s.distrust()
		}
	}
}

func (s *serviceStates) markAll() {
	for id := range s.records {
		s.dirty[id] = true
	}
	for id := range s.marked {
		s.dirty[id] = true
	}
}

func (s *serviceStates) update(changed map[routing.ID]objects.Object) ([]routing.Change, func(*objects.Writer)) {
	writes := s.derive(changed)
	return nil, func(w *objects.Writer) {
		for service, conditions := range writes {
			w.ServiceState(service, conditions)
		}
	}
}

// derive returns the conditions of the Services for which they may have changed.
func (s *serviceStates) derive(changed map[routing.ID]objects.Object) map[*corev1.Service][]metav1.Condition {
	for id, o := range changed {
		if id.Kind != routing.KindService {
			continue
		}

		s.dirty[id] = true
		delete(s.marked, id)
		if service, ok := o.(*corev1.Service); ok && hasState(service) {
			s.marked[id] = true
		}
	}

	vouched := s.unvouchedSince.IsZero()
	if !vouched && !s.expired && time.Since(s.unvouchedSince) >= stateGrace {
		s.expired = true
		s.markAll()
	}

	writes := map[*corev1.Service][]metav1.Condition{}
	for id := range s.dirty {
		service, _ := s.get(id).(*corev1.Service)
		state, recorded := s.records[id]

		switch {
		case service == nil || (!recorded && !s.marked[id]):
		case !isGlobal(service) || (vouched && !recorded):
			writes[service] = nil
		case vouched:
			writes[service] = stateConditions(state)
		case s.expired && s.marked[id]:
			writes[service] = unknownConditions("No agent reports the state of global Services")
		}
	}
	s.dirty = map[routing.ID]bool{}
	return writes
}

func hasState(s *corev1.Service) bool {
	return slices.ContainsFunc(s.Status.Conditions, func(c metav1.Condition) bool {
		return slices.Contains(objects.StateConditions, c.Type)
	})
}

// isGlobal needs no agent, so that no node can put conditions on any other Service.
func isGlobal(s *corev1.Service) bool {
	row, _, _ := servicerow.Convert(s)
	return row.Global
}

// The reasons of the conditions, besides those that Events have too.
const (
	reasonServed  = "Served"
	reasonUnknown = "NoReport"
)

func stateConditions(s servicestate.State) []metav1.Condition {
	parts := []string{"Served by " + strings.Join(s.To, ", ")}
	if len(s.To) == 0 {
		parts[0] = "No cluster serves it"
	}
	for _, lost := range s.Lost {
		parts = append(parts, lost.String())
	}
	message := strings.Join(parts, "; ")

	switch s.Kind {
	case servicestate.Served:
		return conditionPair(metav1.ConditionTrue, metav1.ConditionFalse, reasonServed, message)
	case servicestate.FailedOver:
		return conditionPair(metav1.ConditionTrue, metav1.ConditionTrue, servicerow.ReasonFailedOver, message)
	case servicestate.Down:
		return conditionPair(metav1.ConditionFalse, metav1.ConditionTrue, servicerow.ReasonNoHealthyBackend, message)
	case servicestate.Flapping:
		return conditionPair(metav1.ConditionUnknown, metav1.ConditionTrue, servicerow.ReasonFlapping,
			"The clusters that serve it keep changing")
	}
	return unknownConditions("A node does not report whether its requests succeed")
}

func unknownConditions(message string) []metav1.Condition {
	return conditionPair(metav1.ConditionUnknown, metav1.ConditionUnknown, reasonUnknown, message)
}

func conditionPair(available, degraded metav1.ConditionStatus, reason, message string) []metav1.Condition {
	return []metav1.Condition{
		{Type: objects.ConditionAvailable, Status: available, Reason: reason, Message: message},
		{Type: objects.ConditionDegraded, Status: degraded, Reason: reason, Message: message},
	}
}

// withdrawStates makes the conditions Unknown when etcd is lost, and with it the election. Each
// replica does that once per outage. If only this one has lost etcd, the leader restores them.
func (c *controller) withdrawStates(ctx context.Context) {
	var writing sync.WaitGroup
	defer writing.Wait()

	for c.awaitEtcd(ctx, false, stateGrace) && c.awaitCache(ctx) == nil {
		if c.store.Status().Connected {
			continue
		}

		outage, end := context.WithCancel(ctx)
		writer := c.api.NewWriter()
		writing.Go(func() { writer.Run(outage, func(ctx context.Context) error { return ctx.Err() }) })
		for _, service := range c.api.Services() {
			if hasState(service) {
				writer.ServiceState(service, unknownConditions("Causeway's etcd is unavailable"))
			}
		}

		c.awaitEtcd(ctx, true, 0)
		end()
	}
}

// awaitEtcd waits until etcd has been connected, or not, for some time. It returns false when ctx ends.
func (c *controller) awaitEtcd(ctx context.Context, connected bool, lasting time.Duration) bool {
	since := time.Now()
	for wait.Sleep(ctx, time.Second) {
		if c.store.Status().Connected != connected {
			since = time.Now()
		} else if time.Since(since) >= lasting {
			return true
		}
	}
	return false
}
