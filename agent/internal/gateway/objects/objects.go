// Package objects takes the place of Kubernetes and the controller for
// gateways in a cluster without them. It stores applied Gateway API and Ingress
// objects in etcd. One elected agent translates them, with the Services in its
// tables, and writes the rows and statuses.
//
// It must not serve the rows, or return a Secret's contents.
package objects

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/table"
	"causeway/internal/kv"
	"causeway/internal/kv/versioned"
	"causeway/internal/routing"
	"causeway/internal/routing/publish"
	"causeway/internal/wait"
)

const (
	// Prefix is the etcd prefix of the applied objects, which backups include.
	Prefix       = kv.PrivatePrefix + "gateway/objects/"
	statusPrefix = kv.PrivatePrefix + "gateway/statuses/"
)

// Config configures [Objects].
type Config struct {
	Tables        *table.Tables
	Store         kv.Store
	Cluster, Node string
	Chained       bool
	// File holds the objects' names.
	File string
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
	cfg    Config
	stored *versioned.Set

	mu sync.Mutex
	// known holds etcd's objects, or its last ones if it has lost its data.
	known map[routing.ID][]byte
	// saved holds the names in Config.File, once hasSaved is true.
	saved    []routing.ID
	hasSaved bool
	// changed is closed and replaced whenever known may have changed.
	changed chan struct{}
	// inUse is closed once any object has ever been applied in the cluster.
	inUse chan struct{}
}

// New returns Objects that have read nothing yet.
func New(cfg Config) *Objects {
	return &Objects{
		cfg: cfg, stored: &versioned.Set{Store: cfg.Store, Prefix: Prefix},
		known: map[routing.ID][]byte{}, changed: make(chan struct{}), inUse: make(chan struct{}),
	}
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
	stored, mark, listed := map[routing.ID][]byte{}, versioned.Mark{}, false
	markInUse := sync.OnceFunc(func() { close(o.inUse) })
	for batch := range o.cfg.Store.Watch(ctx, Prefix) {
		for _, e := range batch.Events {
			switch id, isObject := parseKey(Prefix, e.Key); {
			case e.Key == Prefix+versioned.MarkName:
				mark = versioned.ParseMark(e.Value)
			case isObject && e.Kind == kv.EventPut:
				stored[id] = e.Value
			case isObject:
				delete(stored, id)
			}
		}
		listed = listed || batch.Listed
		if !listed {
			continue
		}
		if o.stored.Accept(mark) {
			o.set(maps.Clone(stored))
			markInUse()
			continue
		}
		for o.stored.Refill(ctx, o.replaceOps) != nil && wait.Sleep(ctx, time.Second) {
		}
	}
}

func (o *Objects) set(known map[routing.ID][]byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.saveNames(slices.Collect(maps.Keys(known)))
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

// replaceOps replaces the stored objects with the known ones.
func (o *Objects) replaceOps(stored []kv.Entry) (ops []kv.Op) {
	known, _ := o.current()
	for id, value := range known {
		ops = append(ops, kv.Op{Kind: kv.OpPut, Key: keyOf(Prefix, id), Value: value})
	}
	for _, e := range stored {
		if id, ok := parseKey(Prefix, e.Key); ok && known[id] == nil {
			ops = append(ops, kv.Op{Kind: kv.OpDelete, Key: e.Key})
		}
	}
	return ops
}
