package gateway

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"causeway/lb/routing"
)

// Translator holds the objects and what has been derived from them. The cost of
// a route's change does not grow with the number of routes. It is not safe for
// concurrent use.
type Translator struct {
	cfg Config
	graph
	// written holds the rows that Flush has returned.
	written map[routing.Key]routing.Change
	// unflushed holds the tasks that have run since the last Flush.
	unflushed []*task
	guards    guardReports
}

// New returns a translator without objects.
func New(cfg Config) *Translator {
	cfg.Addresses = cmp.Or(cfg.Addresses, LoadBalancer)
	jobs := slices.Concat(commonJobs(), gatewayJobs(), routePolicyJobs(), ingressJobs(), envoyJobs(), globalDNSJobs())
	return &Translator{cfg: cfg, graph: newGraph(jobs), written: map[routing.Key]routing.Change{}, guards: newGuardReports()}
}

func commonJobs() []job {
	return []job{
		{stage: stageInputs, kind: "Node", do: publishNode},
		{stage: stageInputs, kind: kindBypass, do: publishBypass},
		{stage: stageInputs, kind: kindUnguarded, do: publishUnguarded},
		{stage: stageBalancers, topic: balancerRequests, do: provideBalancer},
		{stage: stageStatuses, kind: routing.KindService, only: isGenerated, do: collectService},
		{stage: stageStatuses, topic: guardedServices, do: publishGuard},
		{stage: stageStatuses, topic: certificateUses, do: publishCertificate},
		{stage: stageStatuses, topic: passwordUses, do: publishPasswords},
	}
}

// Put adds or replaces an object.
func (t *Translator) Put(o Object) { t.store(idOf(o), o) }

// Delete removes an object. The ID's kind is the name of the object's Go type.
func (t *Translator) Delete(id routing.ID) { t.store(id, nil) }

// Flush returns what has to change. The first call returns every row.
func (t *Translator) Flush(now time.Time) Changes {
	var changes Changes
	t.confirmGuards()
	ran := append(t.unflushed, t.settle(&t.cfg, now)...)
	slices.SortFunc(ran, func(a, b *task) int { return a.compare(b.taskKey) })
	t.unflushed = nil

	for _, task := range slices.Compact(ran) {
		out := task.effects
		changes.Statuses = append(changes.Statuses, out.statuses...)
		changes.Services = append(changes.Services, out.services...)
		changes.ServicesGone = append(changes.ServicesGone, out.servicesGone...)
		changes.Events = append(changes.Events, task.newEvents()...)
		task.effects = effects{}
	}
	changes.Rows = t.changedRows()
	changes.NamesChanged = t.touchedNames
	t.touchedNames = false
	return changes
}

// effects is what a run asks the caller to do, other than to write rows.
type effects struct {
	statuses     []Object
	services     []*corev1.Service
	servicesGone []routing.ID
	events       []Event
}

// warning identifies an Event.
type warning struct {
	object          routing.ID
	reason, message string
}

// newEvents returns the events that the task did not have at the last Flush.
func (t *task) newEvents() (events []Event) {
	before := t.warned
	t.warned = nil
	for _, e := range t.effects.events {
		w := warning{idOf(e.Object), e.Reason, e.Message}
		if !slices.Contains(before, w) && !slices.Contains(t.warned, w) {
			events = append(events, e)
		}
		t.warned = append(t.warned, w)
	}
	return events
}

// tableOrder lists each table after those that it refers to.
var tableOrder = []routing.Table{
	routing.Passwords, routing.Certificates, routing.Gateways, routing.ListenerLists, routing.Routes,
	routing.Announcements,
}

func (t *Translator) changedRows() []routing.Change {
	keys := slices.SortedFunc(maps.Keys(t.touchedRows), func(a, b routing.Key) int {
		return cmp.Or(cmp.Compare(slices.Index(tableOrder, a.Table), slices.Index(tableOrder, b.Table)), compareIDs(a.ID, b.ID))
	})
	t.touchedRows = nil
	var puts, deletes []routing.Change
	for _, k := range keys {
		before, existed := t.written[k]
		row, exists := t.cells[key{rows, k.ID, string(k.Table)}].first().(routing.Change)
		switch {
		case exists && !reflect.DeepEqual(before, row):
			t.written[k] = row
			puts = append(puts, row)
		case !exists && existed:
			delete(t.written, k)
			deletes = append(deletes, routing.Change{Gone: &k})
		}
	}
	slices.Reverse(deletes)
	return append(puts, deletes...)
}

func idOf(o Object) routing.ID {
	return routing.ID{Kind: reflect.TypeOf(o).Elem().Name(), Namespace: o.GetNamespace(), Name: o.GetName()}
}

func compareIDs(a, b routing.ID) int {
	return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Kind, b.Kind))
}

// age orders objects for conflicts: the oldest wins, then the first by name.
type age struct {
	created int64 // Unix seconds, or 0 if unknown
	id      routing.ID
}

func ageOf(o Object) age {
	a := age{id: idOf(o)}
	if created := o.GetCreationTimestamp(); !created.IsZero() {
		a.created = created.Unix()
	}
	return a
}

func (a age) compare(b age) int {
	return cmp.Or(cmp.Compare(a.created, b.created), compareIDs(a.id, b.id))
}

// valueOr returns what p points to, or the default if p is nil.
func valueOr[T any](p *T, otherwise T) T {
	if p == nil {
		return otherwise
	}
	return *p
}
