package redact

import (
	"context"
	"encoding/json"
	"errors"
	"reflect"
	"slices"
	"time"

	"causeway/observe/flow"
)

// maxLast is the largest Last that is applied, as in [flow.Merge]. A larger one
// selects all records.
const maxLast = 10_000

// Observer returns the user's view of flows. A query's filters and limits apply to
// the redacted records, so they cannot probe what is hidden.
func (v View) Observer(all flow.Observer) flow.Observer { return observer{v, all} }

type observer struct {
	view View
	all  flow.Observer
}

func (o observer) Graph(ctx context.Context, scope flow.Scope, window time.Duration) (flow.Graph, error) {
	g, err := o.all.Graph(ctx, scope, window)
	return o.view.Graph(g), err
}

// ServiceGraph does not ask about another namespace's Service. The series of the
// user's own name only clusters.
func (o observer) ServiceGraph(ctx context.Context, scope flow.Scope, service string) (flow.Graph, error) {
	if !o.view.owns(service) {
		return flow.Graph{}, notReadable("this Service")
	}
	g, err := o.all.ServiceGraph(ctx, scope, service)
	return o.view.Graph(g), err
}

func (o observer) Nodes(ctx context.Context, scope flow.Scope) ([]flow.NodeState, error) {
	nodes, err := o.all.Nodes(ctx, scope)
	return listed(nodes), err
}

var errEnough = errors.New("enough records")

func (o observer) Observe(ctx context.Context, q flow.Query, yield func(flow.Item) error) error {
	matcher, err := q.Compile()
	if err != nil {
		return err
	}
	s := selection{o, matcher, o.view.superset(q)}
	if q.Last > 0 && q.Follow && q.Since.IsZero() {
		s.wire.Since = time.Unix(0, 0) // It replays the buffers.
	}
	if q.Last > 0 && q.Last <= maxLast {
		notices, records, err := s.last(ctx, q.Last)
		if err != nil {
			return err
		}
		if !q.Follow {
			return yieldAll(append(notices, records...), yield)
		}
		// One query for old and new records has no gap between them.
		if uint64(len(records)) == q.Last {
			s.wire.Since = records[0].Record.Time
		}
	}
	var sent uint64
	_, err = s.run(ctx, s.wire, func(item flow.Item) error {
		if err := yield(item); err != nil || item.Record == nil {
			return err
		}
		sent++
		if sent == q.First {
			return errEnough
		}
		return nil
	})
	if q.First > 0 && sent == q.First {
		return nil
	}
	return err
}

func yieldAll(items []flow.Item, yield func(flow.Item) error) error {
	for _, item := range items {
		if err := yield(item); err != nil {
			return err
		}
	}
	return nil
}

// selection is one user's query.
type selection struct {
	observer
	matcher *flow.Matcher
	// wire is what the nodes are asked.
	wire flow.Query
}

// run yields the matching items of q, and returns how many records it has read.
func (s selection) run(ctx context.Context, q flow.Query, yield func(flow.Item) error) (read uint64, err error) {
	err = s.all.Observe(ctx, q, func(item flow.Item) error {
		if item.Record == nil {
			return yield(listed(item))
		}
		read++
		if r := s.view.Record(item.Record); r != nil && s.matcher.Match(r) {
			return yield(flow.Item{Record: r})
		}
		return nil
	})
	return read, err
}

// last returns the latest n buffered matches. If the latest n records on the wire
// have too few, it reads all.
func (s selection) last(ctx context.Context, n uint64) (notices, records []flow.Item, err error) {
	q := s.wire
	q.Follow = false
	for q.Last = n; ; q.Last = 0 {
		notices = nil
		records = nil
		read, err := s.run(ctx, q, func(item flow.Item) error {
			if item.Record == nil {
				notices = append(notices, item)
			} else {
				records = append(records, item)
				if uint64(len(records)) > n {
					records = records[1:]
				}
			}
			return nil
		})
		if err != nil || q.Last == 0 || read < n || uint64(len(records)) == n {
			return notices, records, err
		}
	}
}

// superset returns a query without limits that selects at least the records whose
// redacted copies match q. It names nothing in another namespace.
func (v View) superset(q flow.Query) flow.Query {
	wide := flow.Query{Scope: q.Scope, Since: q.Since, Until: q.Until, Follow: q.Follow}
	for _, f := range q.Exclude {
		if reflect.DeepEqual(f, listed(f)) {
			wide.Exclude = append(wide.Exclude, f)
		}
	}
	var namespaces []string
	for _, namespace := range v.sorted() {
		namespaces = append(namespaces, namespace+"/")
	}
	narrow := wide
	if len(q.Include) == 0 {
		narrow.Include = involving(flow.Filter{}, namespaces)
	}
	for _, f := range q.Include {
		f, own := v.safe(f)
		wide.Include = append(wide.Include, f)
		if own {
			narrow.Include = append(narrow.Include, f)
		} else {
			narrow.Include = append(narrow.Include, involving(f, namespaces)...)
		}
	}
	// A user may have too many namespaces for a query's limits.
	encoded, _ := json.Marshal(narrow)
	if _, err := narrow.Compile(); err != nil || len(encoded) > flow.MaxQuerySize {
		return wide
	}
	return narrow
}

// safe returns the part of a filter that the nodes may apply, and whether that
// selects only records of the user's namespaces.
func (v View) safe(from flow.Filter) (f flow.Filter, own bool) {
	all := func(names []string, owned func(string) bool) bool {
		holds := len(names) > 0 && !slices.ContainsFunc(names, func(name string) bool { return !owned(name) })
		own = own || holds
		return holds
	}
	f = listed(from)
	if all(from.Source.Pods, v.owns) {
		f.Source = from.Source
		f.Source.Names = nil
	}
	if all(from.Destination.Pods, v.owns) {
		f.Destination = from.Destination
		f.Destination.Names = nil
	}
	if all(from.Services, v.owns) {
		f.Services = from.Services
	}
	if all(from.Routes, v.ownsID) {
		f.Routes = from.Routes
	}
	return f, own
}

// involving restricts a filter to records with an end or a Service in the namespaces.
func involving(f flow.Filter, namespaces []string) []flow.Filter {
	source := f
	destination := f
	service := f
	source.Source.Pods = namespaces
	destination.Destination.Pods = namespaces
	service.Services = namespaces
	return []flow.Filter{source, destination, service}
}
