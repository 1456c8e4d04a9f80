package objects

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/kvstore/batch"
	"causeway/lb"
	"causeway/lb/gateway"
	"causeway/lb/globaldns/declare"
	"causeway/lb/routing"
	"causeway/lb/routing/publish"
)

// leader is the state of one leadership term.
type leader struct {
	*Objects
	term       *publish.Term
	translator *gateway.Translator
	applied    map[routing.ID]*applied
	// routes holds the IDs that have a route row, and namespaces those that the
	// translator knows.
	routes     map[routing.ID]bool
	namespaces map[string]bool
	// written holds the statuses in etcd.
	written map[string][]byte
	// names is nil without global DNS. declared is set once it has been updated.
	names    *declare.Registry
	declared bool
	// access has the rows with access controls, and unpublished the Services whose
	// entries may not match them.
	access      routing.AccessRows
	unpublished map[lb.Name]struct{}
}

// applied is an object that the translator has.
type applied struct {
	value    []byte
	digest   string
	problems []string
}

// lead translates the objects until the term ends.
func (o *Objects) lead(ctx context.Context, term *publish.Term) (err error) {
	l := &leader{
		Objects: o, term: term, access: routing.AccessRows{}, unpublished: map[lb.Name]struct{}{},
		translator: gateway.New(gateway.Config{Standalone: true, HasNodes: true, Chained: o.cfg.Chained, DNSZones: o.cfg.DNSZones}),
		applied:    map[routing.ID]*applied{}, routes: map[routing.ID]bool{}, namespaces: map[string]bool{},
	}

	// This node may have been elected before its watch has caught up with etcd.
	if _, err := o.read(ctx); err != nil {
		return err
	}
	if l.written, err = o.statuses(ctx); err != nil {
		return err
	}
	if l.names, err = o.loadNames(ctx); err != nil {
		return err
	}
	for _, id := range builtinClasses {
		l.translator.Put(builtin(id))
	}
	tables := o.cfg.Tables
	follow := table.NewFollow(tables,
		table.Each(tables.Services, func(read statedb.ReadTxn, s lb.Service, _ bool) error {
			l.needNamespace(s.Name.Namespace)
			l.unpublished[s.Name] = struct{}{}
			if merged := service(s.Name, o.cfg.Cluster, tables.ServicesNamed(read, s.Name)); merged != nil {
				l.translator.Put(merged)
			} else {
				l.translator.Delete(routing.ID{
					Kind: routing.KindService, Namespace: s.Name.Namespace, Name: s.Name.Name,
				})
			}
			return nil
		}),
		table.Each(tables.Nodes, func(_ statedb.ReadTxn, n identity.Node, gone bool) error {
			if n.Cluster == o.cfg.Cluster {
				l.translator.SetMember(n.Name, !gone)
			}
			if n.Cluster == o.cfg.Cluster && gone {
				l.translator.Delete(routing.ID{Kind: "Node", Name: n.Name})
				l.translator.SetBypasses(n.Name, nil)
			} else if n.Cluster == o.cfg.Cluster {
				l.translator.Put(node(n))
				l.translator.SetBypasses(n.Name, n.AllBypasses())
			}
			return nil
		}),
		table.When(func() <-chan struct{} {
			return o.current().replaced
		}, func(statedb.ReadTxn) error { return nil }),
	)

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var reports guardReports
	reports.watch(ctx, o.cfg.Store, follow.Again)

	return follow.Run(ctx, func(statedb.ReadTxn) (time.Time, error) {
		reports.moveTo(l.translator)
		return time.Time{}, l.step(ctx)
	})
}

// step writes the rows, and then the statuses that report them.
func (l *leader) step(ctx context.Context) error {
	v := l.current()
	if v.keepsRows() {
		return nil
	}

	l.takeObjects(v.objects)
	changes := l.translator.Flush(time.Now())
	l.term.Write(changes.Rows)
	if l.names != nil && (changes.NamesChanged || !l.declared) {
		l.declared = true
		l.term.Apply(l.names.Update(l.translator.NameRequests()))
	}
	for _, c := range changes.Rows {
		if key := c.Key(); c.Route != nil {
			l.routes[key.ID] = true
			l.noteAccess(c.Route, false)
		} else if key.Table == routing.Routes {
			delete(l.routes, key.ID)
			l.noteAccess(&routing.Route{ID: key.ID}, true)
		}
	}
	for _, updated := range changes.Statuses {
		// The translator reports a status only if it differs from the object's.
		l.translator.Put(updated)
		if a := l.applied[idOf(updated)]; a != nil {
			a.problems = gateway.Failures(updated)
		}
	}
	if err := l.term.Wait(ctx); err != nil {
		return err
	}
	if err := l.publishControls(ctx); err != nil {
		return err
	}
	return l.writeStatuses(ctx)
}

// takeObjects gives the translator the objects that have changed.
func (l *leader) takeObjects(known map[routing.ID][]byte) {
	for id := range l.applied {
		if known[id] == nil {
			delete(l.applied, id)
			l.remove(id)
		}
	}
	for id, value := range known {
		if a := l.applied[id]; a != nil && bytes.Equal(a.value, value) {
			continue
		}
		a := &applied{value: value, digest: digestOf(value)}
		l.applied[id] = a
		object, err := decode(id, value)
		if err != nil {
			a.problems = []string{err.Error()}
			l.remove(id)
			continue
		}
		a.problems = gateway.Failures(object)
		if id.Kind == kindNamespace {
			object = namespace(id.Name, object.GetLabels())
		}
		l.needNamespace(id.Namespace)
		l.translator.Put(object)
	}
}

// remove deletes an object, or reverts it to the built-in one of its name.
func (l *leader) remove(id routing.ID) {
	if object := builtin(id); object != nil {
		l.translator.Put(object)
	} else {
		l.translator.Delete(id)
	}
}

// needNamespace creates a Namespace, so that selectors can match it by name.
func (l *leader) needNamespace(name string) {
	if id := (routing.ID{Kind: kindNamespace, Name: name}); name != "" && !l.namespaces[name] && l.applied[id] == nil {
		l.namespaces[name] = true
		l.translator.Put(builtin(id))
	}
}

func (l *leader) writeStatuses(ctx context.Context) error {
	warnings := l.translator.Warnings()
	wanted := make(map[string][]byte, len(l.applied))
	var ops []kvstore.Op
	for id, a := range l.applied {
		problems := slices.Concat(a.problems, warnings[id])
		isEnvoy := id.Kind == routing.KindEnvoyConfig || id.Kind == routing.KindClusterwideEnvoyConfig
		if isEnvoy && len(warnings[id]) > 0 {
			problems = warnings[id] // Its conditions only join these.
		}
		if id.Kind == routing.KindIngress && len(problems) == 0 && !l.routes[id] {
			problems = []string{fmt.Sprintf("it has no paths, or its class is not Causeway's: "+
				"set ingressClassName to %s", gateway.ClassName)}
		}
		if l.names != nil {
			problems = slices.Concat(problems, l.names.Warnings()[id])
		}
		key := keyOf(statusPrefix, id)
		value := encodeStatus(a.digest, problems)
		wanted[key] = value
		if !bytes.Equal(value, l.written[key]) {
			ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: key, Value: value})
		}
	}
	for key := range l.written {
		if wanted[key] == nil {
			ops = append(ops, kvstore.Op{Kind: kvstore.OpDelete, Key: key})
		}
	}
	l.written = wanted // a failure ends the term
	return batch.Commit(ctx, l.cfg.Store, ops)
}
