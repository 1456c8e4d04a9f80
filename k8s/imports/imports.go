// Package imports watches ServiceImports and EndpointSlices, for the DNS
// server of clusterset.local. It only reads, and keeps its last state while the
// API server is unavailable.
package imports

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"

	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"k8s.io/utils/ptr"
	mcs "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/k8s/clustersetdns"
	"causeway/k8s/internal/watch"
)

// byService indexes EndpointSlices by their ServiceImport's key.
const byService = "service"

// Cache implements [clustersetdns.Imports].
type Cache struct {
	imports, slices *store
	kinds           map[*store]watch.Kind
	domain          string // the cluster's
}

// store is an indexer that knows when it has its first list.
type store struct {
	cache.Indexer
	once   sync.Once
	synced chan struct{}
}

func newStore(indexers cache.Indexers) *store {
	slim := cache.WithTransformer(func(o any) (any, error) {
		o.(metav1.Object).SetManagedFields(nil)
		if s, ok := o.(*discoveryv1.EndpointSlice); ok {
			s.Annotations = nil
			s.OwnerReferences = nil
			for i, e := range s.Endpoints {
				s.Endpoints[i] = discoveryv1.Endpoint{Addresses: e.Addresses, Conditions: e.Conditions, Hostname: e.Hostname}
			}
		}
		return o, nil
	})
	return &store{Indexer: cache.NewIndexer(cache.MetaNamespaceKeyFunc, indexers, slim), synced: make(chan struct{})}
}

func (s *store) Replace(list []any, version string) error {
	defer s.once.Do(func() { close(s.synced) })
	return s.Indexer.Replace(list, version)
}

// New returns a cache that is empty until Run is called.
func New(cfg *rest.Config, log *slog.Logger) (*Cache, error) {
	c := &Cache{
		imports: newStore(cache.Indexers{cache.NamespaceIndex: cache.MetaNamespaceIndexFunc, byIP: ipsOf}),
		domain:  clusterDomain(),
		slices: newStore(cache.Indexers{byIP: ipsOf, byService: func(o any) ([]string, error) {
			s := o.(*discoveryv1.EndpointSlice)
			return []string{s.Namespace + "/" + importOf(s)}, nil
		}}),
	}
	imports, err := client(cfg, mcs.SchemeGroupVersion, &mcs.ServiceImport{}, &mcs.ServiceImportList{})
	if err != nil {
		return nil, err
	}
	slices, err := client(cfg, discoveryv1.SchemeGroupVersion, &discoveryv1.EndpointSlice{},
		&discoveryv1.EndpointSliceList{})
	if err != nil {
		return nil, err
	}
	failed := func(err error) {
		if err != nil {
			log.Warn("cannot list from the API server; retrying", "error", err)
		}
	}
	c.kinds = map[*store]watch.Kind{
		c.imports: {
			Name: mcs.ServiceImportPluralName, Example: &mcs.ServiceImport{},
			From: watch.From(imports, mcs.ServiceImportPluralName, "", ""),
			CRD:  mcs.ServiceImportPluralName + "." + mcs.GroupName, CRDClient: imports, EmptyIfAbsent: true,
			Listed: failed, ListFirst: true,
		},
		c.slices: {
			Name: "endpointslices", Example: &discoveryv1.EndpointSlice{}, Listed: failed, ListFirst: true,
			// Reverse lookups also return the names that other Services give a pod.
			From: watch.From(slices, "endpointslices", "", ""),
		},
	}
	return c, nil
}

// importOf returns the name of a slice's ServiceImport, or "".
func importOf(s *discoveryv1.EndpointSlice) string {
	if s.Labels[mcs.LabelSourceCluster] == "" {
		return ""
	}
	return s.Labels[mcs.LabelServiceName]
}

func client(cfg *rest.Config, version schema.GroupVersion, types ...runtime.Object) (rest.Interface, error) {
	scheme := runtime.NewScheme()
	scheme.AddKnownTypes(version, types...)
	metav1.AddToGroupVersion(scheme, version)
	cfg = rest.CopyConfig(cfg)
	cfg.APIPath = "/apis"
	cfg.GroupVersion = &version
	cfg.UserAgent = "causeway-dns"
	cfg.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	return rest.RESTClientFor(cfg)
}

// Run keeps the cache up to date until ctx ends.
func (c *Cache) Run(ctx context.Context) {
	var all sync.WaitGroup
	for s, kind := range c.kinds {
		all.Go(func() { watch.Run(ctx, kind, s) })
	}
	all.Wait()
}

// Synced waits until the cache is complete. It returns false if ctx ends first.
func (c *Cache) Synced(ctx context.Context) bool {
	for s := range c.kinds {
		select {
		case <-s.synced:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// HasNamespace implements [clustersetdns.Imports].
func (c *Cache) HasNamespace(namespace string) bool {
	keys, _ := c.imports.IndexKeys(cache.NamespaceIndex, namespace)
	return len(keys) > 0
}

// Service implements [clustersetdns.Imports].
func (c *Cache) Service(namespace, name string) (s clustersetdns.Service, ok bool) {
	key := namespace + "/" + name
	o, ok, _ := c.imports.GetByKey(key) // an indexer never fails
	if !ok {
		return s, false
	}
	spec := o.(*mcs.ServiceImport).Spec
	if spec.Type == mcs.Headless {
		slices, _ := c.slices.ByIndex(byService, key)
		for _, slice := range slices {
			s.Endpoints = append(s.Endpoints, readyEndpoints(slice.(*discoveryv1.EndpointSlice))...)
		}
		return s, true
	}
	for _, text := range spec.IPs {
		if ip, err := netip.ParseAddr(text); err == nil {
			s.IPs = append(s.IPs, ip)
		}
	}
	for _, p := range spec.Ports {
		s.Ports = append(s.Ports, clustersetdns.Port{
			Name: p.Name, Protocol: string(p.Protocol), Number: uint16(p.Port),
		})
	}
	return s, true
}

func readyEndpoints(slice *discoveryv1.EndpointSlice) (all []clustersetdns.Endpoint) {
	var ports []clustersetdns.Port
	for _, p := range slice.Ports {
		if p.Port != nil {
			ports = append(ports, clustersetdns.Port{
				Name: ptr.Deref(p.Name, ""), Protocol: string(ptr.Deref(p.Protocol, "TCP")), Number: uint16(*p.Port),
			})
		}
	}
	for _, e := range slice.Endpoints {
		for _, text := range e.Addresses {
			if ip, err := netip.ParseAddr(text); err == nil && ptr.Deref(e.Conditions.Ready, true) {
				all = append(all, clustersetdns.Endpoint{
					Hostname: ptr.Deref(e.Hostname, ""), Cluster: slice.Labels[mcs.LabelSourceCluster],
					IP: ip, Ports: ports,
				})
			}
		}
	}
	return all
}
