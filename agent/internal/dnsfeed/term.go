package dnsfeed

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"strings"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/codec"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/lb/globaldns"
	"causeway/lb/routing"
)

// busyInterval is the time between calls of Config.BusyPorts.
const busyInterval = time.Second

// term is the state of one elected publisher. Its string keys are the paths of IDs.
// A changed backend costs one look at its Service, and a write only if that
// changes a name's readiness or nodes.
type term struct {
	*Publisher
	fence                   kvstore.Condition
	follow                  *table.Follow
	declarations, documents *inbox

	declared map[string]*globaldns.Declaration
	// invalid holds the declarations that do not decode. Their documents stay.
	invalid map[string]bool
	stored  map[string][]byte
	// services holds the Services that declarations name.
	services map[lb.Name]*service
	nodes    nodes
	// busyDue is when to poll the nodes' busy ports again.
	busyDue time.Time

	stale         map[string]struct{}
	staleServices map[lb.Name]struct{}
	// staleNodes is true if the liveness of any node may have changed.
	staleNodes bool
}

// service is a Service's state, and the declarations that depend on it.
type service struct {
	state    serviceState
	users    map[string]struct{}
	capacity *capacity // nil without a threshold
}

func newTerm(p *Publisher, fence kvstore.Condition) *term {
	t := &term{
		Publisher: p, fence: fence, staleNodes: true,
		declarations: &inbox{prefix: globaldns.DeclarationsPrefix},
		documents:    &inbox{prefix: globaldns.DocumentsPrefix(p.cfg.Cluster)},
		declared:     map[string]*globaldns.Declaration{}, invalid: map[string]bool{}, stored: map[string][]byte{},
		services: map[lb.Name]*service{}, staleServices: map[lb.Name]struct{}{},
		stale: map[string]struct{}{globaldns.NameServerID.Path(): {}},
	}
	tables := p.cfg.Tables
	access := routing.AccessRows{}
	t.follow = table.NewFollow(tables,
		table.Each(tables.Services, func(_ statedb.ReadTxn, s lb.Service, _ bool) error { return t.touch(s.Name) }),
		table.Each(tables.Backends, func(_ statedb.ReadTxn, b lb.Backend, gone bool) error {
			if s := t.services[b.Service]; s != nil && s.capacity != nil && b.Cluster == p.cfg.Cluster {
				s.capacity.update(b, gone)
			}
			return t.touch(b.Service)
		}),
		table.Each(tables.GatewayRoutes, func(_ statedb.ReadTxn, r *routing.Route, gone bool) (err error) {
			for _, name := range access.Update(r, gone) {
				err = errors.Join(err, t.touch(name))
			}
			return err
		}),
		table.Each(tables.Liveness, func(statedb.ReadTxn, identity.Liveness, bool) error { return t.touchNodes(true) }),
		table.Each(tables.Peers, func(statedb.ReadTxn, table.Peer, bool) error { return t.touchNodes(true) }),
		table.Each(tables.Nodes, func(_ statedb.ReadTxn, n identity.Node, _ bool) error {
			return t.touchNodes(n.Cluster == p.cfg.Cluster)
		}),
	)
	return t
}

func (t *term) touch(name lb.Name) error {
	if t.services[name] != nil {
		t.staleServices[name] = struct{}{}
	}
	return nil
}

func (t *term) touchNodes(changed bool) error {
	t.staleNodes = t.staleNodes || changed
	return nil
}

func (t *term) run(ctx context.Context) error {
	return t.follow.Run(ctx, func(read statedb.ReadTxn) (time.Time, error) {
		declarations, allDeclared := t.declarations.take()
		for path, e := range declarations {
			t.declare(path, e)
		}
		documents, allStored := t.documents.take()
		for path, e := range documents {
			t.stored[path] = e.Value
			t.stale[path] = struct{}{}
			if e.Kind == kvstore.EventDelete {
				delete(t.stored, path)
			}
		}
		if !allDeclared || !allStored {
			return time.Time{}, nil
		}
		again := t.readTables(read)
		return again, commit(ctx, t.cfg.Store, t.fence, t.changes())
	})
}

// declare applies a change of a declaration.
func (t *term) declare(path string, e kvstore.Event) {
	var d *globaldns.Declaration
	var err error
	if e.Kind == kvstore.EventPut {
		d, err = globaldns.DecodeDeclaration(e.Key, e.Value)
	}
	t.setProblem(path, err)
	if err != nil {
		t.invalid[path] = true
		return
	}
	delete(t.invalid, path)
	for name := range servicesOf(t.declared[path]) {
		if s := t.services[name]; s != nil {
			delete(s.users, path)
			if len(s.users) == 0 {
				delete(t.services, name)
			}
		}
	}
	for name := range servicesOf(d) {
		if t.services[name] == nil {
			t.services[name] = &service{users: map[string]struct{}{}}
			t.staleServices[name] = struct{}{}
		}
		t.services[name].users[path] = struct{}{}
	}
	t.declared[path] = d
	t.stale[path] = struct{}{}
	if d == nil {
		delete(t.declared, path)
	}
}

// servicesOf returns the Services that d names. d may be nil.
func servicesOf(d *globaldns.Declaration) map[lb.Name]struct{} {
	if d == nil {
		return nil
	}
	names := map[lb.Name]struct{}{}
	for _, h := range d.Hosts {
		for _, name := range h.Services {
			names[name] = struct{}{}
		}
	}
	return names
}

// readTables marks the declarations whose Services or nodes have changed as stale.
// It returns when a ramp or the busy ports need another call, or the zero time.
func (t *term) readTables(read statedb.ReadTxn) (again time.Time) {
	busy := t.nodes.busy
	if now := time.Now(); t.cfg.BusyPorts != nil && !now.Before(t.busyDue) {
		busy, t.busyDue = t.cfg.BusyPorts(), now.Add(busyInterval)
		t.staleNodes = t.staleNodes || !reflect.DeepEqual(busy, t.nodes.busy)
	}
	again = t.busyDue
	if t.staleNodes {
		for name := range t.services {
			t.staleServices[name] = struct{}{}
		}
		if now := readNodes(t.cfg.Tables, read, t.cfg.Cluster, busy); !reflect.DeepEqual(now, t.nodes) {
			t.nodes, t.stale[globaldns.NameServerID.Path()] = now, struct{}{}
			for path := range t.declared {
				t.stale[path] = struct{}{}
			}
		}
	}
	ramping := map[lb.Name]struct{}{}
	for name := range t.staleServices {
		s := t.services[name]
		if s == nil {
			continue
		}
		now := readService(t.cfg.Tables, read, t.cfg.self(), name)
		now.shortfall = t.shortfall(read, name, s)
		if !reflect.DeepEqual(now, s.state) {
			s.state = now
			maps.Copy(t.stale, s.users)
		}
		if c := s.capacity; c != nil && c.ramp.Withheld > 0 {
			ramping[name] = struct{}{}
			if again.IsZero() || c.ramp.Next.Before(again) {
				again = c.ramp.Next
			}
		}
	}
	t.staleNodes = false
	t.staleServices = ramping
	return again
}

// changes returns the writes for the stale documents. A failed write ends the
// term, so they count as stored.
func (t *term) changes() (ops []kvstore.Op) {
	for path := range t.stale {
		if t.invalid[path] {
			continue
		}
		key := t.documents.prefix + path
		stored, exists := t.stored[path]
		d := t.document(path)
		if d == nil {
			if exists {
				ops = append(ops, kvstore.Op{Kind: kvstore.OpDelete, Key: key})
				delete(t.stored, path)
			}
			continue
		}
		value := encodeDocument(d)
		if len(value) > codec.MaxValue {
			t.setProblem(path, fmt.Errorf("the host names of %s need %d bytes, and at most %d can be published; "+
				"divide them among several objects", d.ID, len(value), codec.MaxValue))
			continue
		}
		t.setProblem(path, nil)
		if !bytes.Equal(stored, value) {
			ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: key, Value: value})
			t.stored[path] = value
		}
	}
	t.stale = map[string]struct{}{}
	return ops
}

// document returns what must be stored at a path, or nil.
func (t *term) document(path string) *globaldns.Document {
	d := t.declared[path]
	switch {
	case path == globaldns.NameServerID.Path():
		return serverDocument(&t.cfg, d, t.nodes)
	case d == nil:
		return nil
	}
	return documentOf(t.cfg.Cluster, d, func(name lb.Name) serviceState { return t.services[name].state }, t.nodes)
}

// inbox collects the last event of each key under a prefix.
type inbox struct {
	prefix string

	mu     sync.Mutex
	events map[string]kvstore.Event
	listed bool
}

// watch fills the inbox until ctx is done.
func (in *inbox) watch(ctx context.Context, store kvstore.Store, changed func()) error {
	for batch := range store.Watch(ctx, in.prefix) {
		in.mu.Lock()
		if in.events == nil {
			in.events = map[string]kvstore.Event{}
		}
		for _, e := range batch.Events {
			in.events[strings.TrimPrefix(e.Key, in.prefix)] = e
		}
		in.listed = in.listed || batch.Listed
		in.mu.Unlock()
		changed()
	}
	return kvstore.ErrClosed
}

// take empties the inbox. The events are by the rest of their keys, and listed is
// true if every key has been taken at least once.
func (in *inbox) take() (events map[string]kvstore.Event, listed bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	events = in.events
	in.events = nil
	return events, in.listed
}
