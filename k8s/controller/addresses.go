package controller

import (
	"net/netip"
	"reflect"
	"time"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/controller/pool"
	"causeway/k8s/objects"
	"causeway/lb/routing"
)

// addresses is the task that assigns and announces load balancer IPs.
type addresses struct {
	pool      pool.Pool
	allocator *pool.Allocator
	// services holds those that the allocator knows, by NAMESPACE/NAME.
	services  map[string]*corev1.Service
	announced map[routing.ID]*routing.Announcement
}

func newAddresses(p pool.Pool) *addresses {
	return &addresses{
		pool: p, allocator: pool.New(p), services: map[string]*corev1.Service{},
		announced: map[routing.ID]*routing.Announcement{},
	}
}

// addressChanges holds the API server writes that an update needs.
type addressChanges struct {
	statuses []*corev1.Service
	problems []pool.Result
}

func (a *addresses) update(changed map[routing.ID]objects.Object) ([]routing.Change, func(*objects.Writer)) {
	rows, changes := a.assign(changed, time.Now())
	return rows, func(w *objects.Writer) {
		for _, s := range changes.statuses {
			w.Status(s)
		}
		a.warn(w, changes.problems)
	}
}

func (a *addresses) warn(w *objects.Writer, results []pool.Result) {
	for _, result := range results {
		for _, problem := range result.Problems {
			w.Warn(a.services[result.Name], problem.Reason, problem.Message)
		}
	}
}

func (a *addresses) assign(
	changed map[routing.ID]objects.Object, now time.Time,
) (rows []routing.Change, changes addressChanges) {
	for id, o := range changed {
		switch id.Kind {
		case kindNode:
			a.allocator.SetNode(id.Name, nodeAddresses(o))
		case routing.KindService:
			name := id.Namespace + "/" + id.Name
			s, _ := o.(*corev1.Service)
			if old := a.services[name]; old != nil && (!relevant(s) || old.UID != s.UID) {
				a.allocator.Delete(name)
				delete(a.services, name)
				rows = a.announce(rows, id, nil)
			}
			if relevant(s) {
				request, problems := requestOf(s, a.pool)
				a.services[name] = s
				a.allocator.Put(request)
				if len(problems) > 0 {
					changes.problems = append(changes.problems, pool.Result{Name: name, Problems: problems})
				}
			}
		}
	}
	for _, result := range a.allocator.Flush() {
		s := a.services[result.Name]
		var row *routing.Announcement
		if len(result.Addresses) > 0 {
			// Every node serves a gateway, whatever its Service's policy.
			local := s.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal && !generated(s)
			row = &routing.Announcement{ID: objects.IDOf(s), Addresses: result.Addresses, Local: local}
		}
		rows = a.announce(rows, objects.IDOf(s), row)
		if updated := pool.WithAddresses(s, result.Addresses, now); updated != nil {
			changes.statuses = append(changes.statuses, updated)
		}
		if len(result.Problems) > 0 {
			changes.problems = append(changes.problems, result)
		}
	}
	return rows, changes
}

// announce appends the change, if any, that sets or removes a Service's row.
func (a *addresses) announce(rows []routing.Change, id routing.ID, row *routing.Announcement) []routing.Change {
	switch {
	case reflect.DeepEqual(a.announced[id], row):
		return rows
	case row == nil:
		delete(a.announced, id)
		return append(rows, routing.Change{Gone: &routing.Key{Table: routing.Announcements, ID: id}})
	}
	a.announced[id] = row
	return append(rows, routing.Change{Announcement: row})
}

func nodeAddresses(o objects.Object) (all []netip.Addr) {
	if node, ok := o.(*corev1.Node); ok {
		for _, address := range node.Status.Addresses {
			if ip, err := netip.ParseAddr(address.Address); err == nil {
				all = append(all, ip)
			}
		}
	}
	return all
}
