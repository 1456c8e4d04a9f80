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
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/table"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/kvstore/durable"
	"causeway/kvstore/standing"
	"causeway/lb/routing"
	"causeway/lb/routing/publish"
)

const (
	// Prefix is the etcd prefix of the applied objects, which backups include.
	Prefix       = kvstore.PrivatePrefix + "gateway/objects/"
	statusPrefix = kvstore.PrivatePrefix + "gateway/statuses/"
)

// Config configures [Objects].
type Config struct {
	Tables        *table.Tables
	Store         kvstore.Store
	Cluster, Node string
	Chained       bool
	// File holds the objects, without the contents of secret ones.
	File string
	// DNSZones are the zones of global DNS.
	DNSZones []string
	// Kubernetes makes every change fail with a pointer to kubectl.
	Kubernetes bool
	// Ready reports whether the tables hold the Services. An agent that led
	// sooner would declare healthy backends missing, on every node.
	Ready func() bool
	// Now dates decisions. The default is time.Now.
	Now func() time.Time
	Log *slog.Logger
}

// Objects manages the applied objects of a cluster.
type Objects struct {
	cfg    Config
	stored *durable.Set

	mu sync.Mutex
	// view is replaced whenever the set changes.
	view view
	// inUse is closed once any object has ever been applied in the cluster.
	inUse     chan struct{}
	markInUse func()
}

// view is this node's copy of the objects. It is never modified.
type view struct {
	objects map[routing.ID][]byte
	// lost has the secret objects whose contents no copy has.
	lost []routing.ID
	// missed is true if this node has learned of other objects since it last had them all.
	missed bool
	stored durable.Copy
	state  standing.State
	// used is false until an object has been applied.
	used bool
	// replaced is closed when there is a newer view.
	replaced chan struct{}
}

// New returns Objects that have the saved copy.
func New(cfg Config) *Objects {
	o := &Objects{cfg: cfg, view: view{replaced: make(chan struct{})}, inUse: make(chan struct{})}
	o.markInUse = sync.OnceFunc(func() { close(o.inUse) })

	isObject := func(key string) bool { return strings.Count(key, "/") == 2 }
	o.stored = durable.New(durable.Config{
		Prefix: Prefix, Valid: isObject, Store: cfg.Store, Changed: o.adopt, Now: cfg.Now, Log: cfg.Log,
	})
	if !cfg.Kubernetes {
		o.restore()
	}
	return o
}

// Run watches the objects and takes part in the election until ctx ends. A
// cluster that has never had an object has no election.
func (o *Objects) Run(ctx context.Context) error {
	if o.cfg.Kubernetes {
		return nil
	}
	var tasks errgroup.Group
	tasks.Go(func() error { o.stored.Run(ctx); return nil })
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
		for v := o.current(); v.keepsRows(); v = o.current() {
			select {
			case <-v.replaced:
			case <-ctx.Done():
				return nil
			}
		}

		return publish.Lead(ctx, o.cfg.Store, publish.Config{Holder: o.cfg.Node, Log: o.cfg.Log}, o.lead)
	})
	return tasks.Wait()
}

// InUse reports whether any object has ever been applied in the cluster.
func (o *Objects) InUse() bool { return o.current().used }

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

func viewOf(c durable.Copy, state standing.State) view {
	v := view{
		objects: map[routing.ID][]byte{}, stored: c, state: state, used: c.Version() != 0, replaced: make(chan struct{}),
	}
	for key, value := range c.Values() {
		id, _ := parseKey("", key) // The set has no other keys.
		v.objects[id] = value
	}
	for _, key := range c.Withheld() {
		id, _ := parseKey("", key)
		v.lost = append(v.lost, id)
	}
	return v
}

func (o *Objects) adopt(c durable.Copy, state standing.State) {
	before := o.current()
	v := viewOf(c, state)
	v.missed = len(v.lost) > 0 && (before.missed || hasNews(c, before.stored))
	if v.used && state.IsListed() {
		o.save(v)
		o.markInUse()
	}

	o.mu.Lock()
	defer o.mu.Unlock()
	close(o.view.replaced)
	o.view = v
}

func (o *Objects) current() view {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.view
}
