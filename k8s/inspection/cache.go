package inspection

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"causeway/internal/wait"
	"causeway/k8s/internal/watch"
	"causeway/policy"
	"causeway/policy/manifest"
)

// inspectionCache holds the namespaces' labels and the policies that need keys.
type inspectionCache struct {
	cluster string
	kinds   map[string]*inspectionKind
	changed chan struct{}
	mu      sync.Mutex
}

// inspectionKind is one kind's part of the cache, and its reflector's store.
type inspectionKind struct {
	manifest.Type
	c *inspectionCache
	// Guarded by c.mu. objects is nil until the kind has been listed.
	objects map[string]inspectionObject
	failure error
}

type inspectionObject struct {
	labels map[string]string
	policy *policy.Policy
	// created is set for policies.
	created time.Time
}

func (c *inspectionCache) init(cluster string) {
	c.cluster, c.kinds, c.changed = cluster, map[string]*inspectionKind{}, make(chan struct{}, 1)
	for _, t := range manifest.Types {
		if t.Kind == policy.KindCilium || t.Kind == policy.KindCiliumClusterwide || t.Kind == policy.KindNamespace {
			c.kinds[t.Kind] = &inspectionKind{Type: t, c: c}
		}
	}
}

// policies returns the oldest first, since limits reject the last. It fails while
// the cache is incomplete or stale: a node would lose keys, or keep some that it
// must not have.
func (c *inspectionCache) policies() (all []*policy.Policy, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var objects []inspectionObject
	for _, name := range slices.Sorted(maps.Keys(c.kinds)) {
		k := c.kinds[name]
		if k.failure != nil {
			return nil, fmt.Errorf("cannot watch %s: %w", k.Resource, k.failure)
		} else if k.objects == nil {
			return nil, fmt.Errorf("%s have not been listed yet", k.Resource)
		}
		if name != policy.KindNamespace {
			for _, key := range slices.Sorted(maps.Keys(k.objects)) {
				objects = append(objects, k.objects[key])
			}
		}
	}
	slices.SortStableFunc(objects, func(a, b inspectionObject) int { return a.created.Compare(b.created) })
	for _, o := range objects {
		all = append(all, o.policy)
	}
	return all, nil
}

func (c *inspectionCache) namespace(name string) (labels map[string]string, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	o, ok := c.kinds[policy.KindNamespace].objects[name]
	return o.labels, ok
}

func (c *inspectionCache) namespaces() map[string]inspectionObject {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.kinds[policy.KindNamespace].objects)
}

func (k *inspectionKind) run(ctx context.Context, client dynamic.Interface, core rest.Interface) {
	resource := client.Resource(schema.GroupVersionResource{
		Group: k.Group, Version: k.Versions[0], Resource: k.Resource,
	})
	kind := watch.Kind{
		Name: k.Resource, Example: &unstructured.Unstructured{}, Listed: k.note, Watched: k.note,
		From: &cache.ListWatch{
			ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
				return resource.List(ctx, o)
			},
			WatchFuncWithContext: resource.Watch,
		},
	}
	if k.Group != "" {
		kind.CRD = k.Resource + "." + k.Group
		kind.CRDClient = core
		kind.EmptyIfAbsent = true
	}
	watch.Run(ctx, kind, k)
}

func (k *inspectionKind) note(err error) {
	k.c.mu.Lock()
	defer k.c.mu.Unlock()
	switch {
	case errors.Is(err, context.Canceled), apierrors.IsResourceExpired(err), apierrors.IsGone(err):
	case apierrors.IsNotFound(err):
		k.failure = nil
	default:
		k.failure = err
	}
}

func (k *inspectionKind) Add(item any) error    { return k.write(false, []any{item}, nil) }
func (k *inspectionKind) Update(item any) error { return k.Add(item) }
func (k *inspectionKind) Delete(item any) error { return k.write(false, nil, []any{item}) }
func (k *inspectionKind) Resync() error         { return nil }

func (k *inspectionKind) Replace(items []any, _ string) error { return k.write(true, items, nil) }

func (k *inspectionKind) write(replace bool, put, gone []any) error {
	key := func(item any) string { return cache.MetaObjectToName(item.(*unstructured.Unstructured)).String() }
	objects := map[string]inspectionObject{}
	for _, item := range put {
		if o, ok := k.read(item.(*unstructured.Unstructured)); ok {
			objects[key(item)] = o
		}
	}
	k.c.mu.Lock()
	defer k.c.mu.Unlock()
	if replace {
		k.objects = map[string]inspectionObject{}
	}
	for _, item := range slices.Concat(put, gone) {
		delete(k.objects, key(item))
	}
	maps.Copy(k.objects, objects)
	wait.Notify(k.c.changed)
	return nil
}

// read parses a policy as the agents do, so an invalid rule gets no keys.
func (k *inspectionKind) read(o *unstructured.Unstructured) (_ inspectionObject, keep bool) {
	if k.Kind == policy.KindNamespace {
		return inspectionObject{labels: o.GetLabels()}, true
	}
	text, err := o.MarshalJSON()
	if err != nil {
		return inspectionObject{}, false
	}
	d, err := manifest.Read(k.c.cluster, text)
	if err != nil {
		return inspectionObject{}, false
	}
	p, _ := manifest.Parse(&d) // The agents report its errors.
	return inspectionObject{policy: p, created: o.GetCreationTimestamp().Time}, p.NeedsKeys()
}
