// Package objects takes the place of Kubernetes and the controller for
// gateways in a cluster without them. It stores applied Gateway API and Ingress
// objects in etcd. One elected agent translates them, with the Services in its
// tables, and writes the rows and statuses.
//
// It must not serve the rows, or return a Secret's contents.
package objects

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/table"
	"causeway/internal/kv"
	"causeway/internal/routing"
	"causeway/internal/routing/publish"
	"causeway/internal/wait"
)

const (
	// Prefix is the etcd prefix of the applied objects, which backups include.
	Prefix = kv.PrivatePrefix + "gateway/objects/"
	// markKey distinguishes an empty set of objects from a loss of etcd's data, which
	// must not take the gateways down. It sorts after the objects, so that a
	// restore writes it last.
	markKey      = Prefix + "mark"
	statusPrefix = kv.PrivatePrefix + "gateway/statuses/"
)

// Limits of one etcd transaction, with some room.
const maxOps, maxBytes = 127, 1400 << 10

var putMark = kv.Op{Kind: kv.OpPut, Key: markKey, Value: []byte("{}")}

// Config configures [Objects].
type Config struct {
	Tables        *table.Tables
	Store         kv.Store
	Cluster, Node string
	Chained       bool
	// DNSZones are the zones of global DNS.
	DNSZones []string
	// Kubernetes makes every change fail with a pointer to kubectl.
	Kubernetes bool
	// Ready reports whether the tables hold the Services. An agent that led
	// sooner would declare healthy backends missing, on every node.
	Ready func() bool
	Log   *slog.Logger
}

// Objects manages the applied objects of a cluster.
type Objects struct {
	cfg Config

	mu sync.Mutex
	// known holds etcd's objects, or its last ones if it has lost its data.
	known map[routing.ID][]byte
	// changed is closed and replaced whenever known may have changed.
	changed chan struct{}
	// inUse is closed once any object has ever been applied in the cluster.
	inUse chan struct{}
}

// New returns Objects that have read nothing yet.
func New(cfg Config) *Objects {
	return &Objects{cfg: cfg, known: map[routing.ID][]byte{}, changed: make(chan struct{}), inUse: make(chan struct{})}
}

// Run watches the objects and takes part in the election until ctx ends. A
// cluster that has never had an object has no election.
func (o *Objects) Run(ctx context.Context) error {
	if o.cfg.Kubernetes {
		return nil
	}
	var tasks errgroup.Group
	tasks.Go(func() error { o.watch(ctx); return nil })
	tasks.Go(func() error {
		select {
		case <-o.inUse:
		case <-ctx.Done():
			return nil
		}
		for !o.cfg.Ready() {
			if !wait.Sleep(ctx, 50*time.Millisecond) {
				return nil
			}
		}
		return publish.Lead(ctx, o.cfg.Store, publish.Config{Holder: o.cfg.Node, Log: o.cfg.Log}, o.lead)
	})
	return tasks.Wait()
}

func keyOf(prefix string, id routing.ID) string {
	return prefix + id.Kind + "/" + id.Namespace + "/" + id.Name
}

func parseKey(prefix, key string) (routing.ID, bool) {
	parts := strings.Split(strings.TrimPrefix(key, prefix), "/")
	if len(parts) != 3 {
		return routing.ID{}, false
	}
	return routing.ID{Kind: parts[0], Namespace: parts[1], Name: parts[2]}, true
}

// watch keeps o.known current, and writes it back to an etcd that has lost it.
func (o *Objects) watch(ctx context.Context) {
	stored, marked, listed := map[routing.ID][]byte{}, false, false
	markInUse := sync.OnceFunc(func() { close(o.inUse) })
	for batch := range o.cfg.Store.Watch(ctx, Prefix) {
		for _, e := range batch.Events {
			switch id, isObject := parseKey(Prefix, e.Key); {
			case e.Key == markKey:
				marked = e.Kind == kv.EventPut
			case isObject && e.Kind == kv.EventPut:
				stored[id] = e.Value
			case isObject:
				delete(stored, id)
			}
		}
		if listed = listed || batch.Listed; !listed {
			continue
		}
		if marked {
			o.set(maps.Clone(stored))
			markInUse()
			continue
		}
		for o.refill(ctx) != nil && wait.Sleep(ctx, time.Second) {
		}
	}
}

func (o *Objects) set(known map[routing.ID][]byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	close(o.changed)
	o.known, o.changed = known, make(chan struct{})
}

// current returns the objects, which the caller must not modify, and a channel
// that is closed when they change.
func (o *Objects) current() (map[routing.ID][]byte, <-chan struct{}) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.known, o.changed
}

func (o *Objects) refill(ctx context.Context) error {
	known, _ := o.current()
	if len(known) == 0 {
		return nil
	}
	var ops []kv.Op
	for id, value := range known {
		ops = append(ops, kv.Op{Kind: kv.OpPut, Key: keyOf(Prefix, id), Value: value})
	}
	err := commit(ctx, o.cfg.Store, []kv.Condition{{Key: markKey}}, append(ops, putMark))
	if errors.Is(err, kv.ErrConflict) {
		return nil // another agent was faster
	}
	return err
}

// commit writes ops in order, in as few transactions as etcd accepts.
func commit(ctx context.Context, store kv.Store, conditions []kv.Condition, ops []kv.Op) error {
	for len(ops) > 0 {
		size := 0
		n := slices.IndexFunc(ops[:min(len(ops), maxOps)], func(op kv.Op) bool {
			size += len(op.Key) + len(op.Value)
			return size > maxBytes
		})
		if n < 0 {
			n = min(len(ops), maxOps)
		}
		n = max(n, 1)
		if err := store.Txn(ctx, conditions, ops[:n]); err != nil {
			return err
		}
		ops = ops[n:]
	}
	return nil
}
