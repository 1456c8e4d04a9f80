// Package objects is the controller's access to the API server. A [Client]
// caches the objects that gateways and the address pool depend on, a [Feed]
// reports their changes, and a [Writer] queues statuses, Services and Events.
package objects

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/go-logr/logr"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	apiwatch "k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"k8s.io/klog/v2"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/kinds"
	"causeway/k8s/internal/crdwatch"
	"causeway/k8s/internal/watch"
	"causeway/lb/routing"
)

// Config configures a Client.
type Config struct {
	REST *rest.Config
	// Gateway adds the kinds of Gateway API and Ingress, and those that they
	// refer to. Those for the address pool, for sharing and for access controls are always watched.
	Gateway bool
	// Namespace, if set, adds the agents' pods in it. The cache is complete without
	// them if RBAC does not allow that.
	Namespace string
	// Instance names this process in Events.
	Instance string
	Log      *slog.Logger

	// userAgent is empty for the controller's.
	userAgent string
}

// Client caches objects without the fields that the controller does not read.
// Cached objects must not be modified. It is safe for concurrent use.
type Client struct {
	cfg       Config
	resources map[string]*resource // by kind

	mu     sync.Mutex
	feed   *Feed
	bundle string
}

// resource is one kind's cache, and its reflector's store.
type resource struct {
	kind
	c       *Client
	clients []rest.Interface // by version
	served  atomic.Int32     // index of the version in use

	// Guarded by c.mu.
	objects        map[routing.ID]Object
	listed, absent bool
	failure        error
}

// New returns a client that is idle until Run is called.
func New(cfg Config) (*Client, error) {
	c := &Client{cfg: cfg, resources: map[string]*resource{}}
	all := cachedKinds(cfg.Gateway)
	if cfg.Namespace != "" {
		all = append(all, agentPods)
	}
	rc := rest.CopyConfig(cfg.REST)
	rc.QPS = -1
	rc.WarningHandler = rest.NoWarnings{} // The Writer's queues limit the rate.
	rc.UserAgent = cmp.Or(cfg.userAgent, FieldManager)
	codecs := serializer.NewCodecFactory(newScheme(all)).WithoutConversion()
	shared, err := rest.HTTPClientFor(rc)
	if err != nil {
		return nil, fmt.Errorf("kubernetes: %w", err)
	}
	for _, k := range all {
		r := &resource{kind: k, c: c, objects: map[routing.ID]Object{}}
		rc.APIPath = "/apis"
		rc.AcceptContentTypes = runtime.ContentTypeProtobuf + "," + runtime.ContentTypeJSON
		if k.Group == "" {
			rc.APIPath = "/api"
		}
		if k.Custom() {
			rc.AcceptContentTypes = runtime.ContentTypeJSON
		}
		rc.NegotiatedSerializer = codecs
		if k.Group == gatewayv1.GroupName {
			rc.NegotiatedSerializer = &markingCodecs{NegotiatedSerializer: codecs, r: r}
		}
		for _, version := range k.Versions {
			rc.GroupVersion = new(k.in(version))
			client, err := rest.RESTClientForConfigAndClient(rc, shared)
			if err != nil {
				return nil, fmt.Errorf("kubernetes: %w", err)
			}
			r.clients = append(r.clients, client)
		}
		c.resources[k.Name] = r
	}
	return c, nil
}

// Run watches the API server until ctx ends. A kind whose CRD is not installed
// has no objects until it is.
func (c *Client) Run(ctx context.Context) {
	ctx = klog.NewContext(ctx, logr.Discard()) // Problem reports failures.
	var tasks sync.WaitGroup
	for _, r := range c.resources {
		k := watch.Kind{Name: r.Resource, Example: r.example, From: r, Listed: r.noteList, Watched: r.note}
		if r.Custom() {
			k.CRD = r.CRDName()
			k.CRDClient = r.clients[0]
			k.EmptyIfAbsent = true
		}
		tasks.Go(func() { watch.Run(ctx, k, r) })
	}
	if c.cfg.Gateway {
		tasks.Go(func() {
			crdwatch.Follow(ctx, c.core(), "gatewayclasses."+gatewayv1.GroupName, c.noteBundle, func() {})
		})
	}
	tasks.Wait()
}

// BundleVersion returns the Gateway API release that the GatewayClass CRD is
// from, or "" if that is unknown. A change makes the feed ready.
func (c *Client) BundleVersion() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.bundle
}

func (c *Client) noteBundle(crd *metav1.ObjectMeta) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.bundle = crd.Annotations[gatewayv1.GroupName+"/bundle-version"]
	if c.feed != nil {
		c.feed.signal()
	}
}

// Problem returns why the cache is incomplete or may be stale, or nil.
func (c *Client) Problem() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	var waiting error
	for _, name := range slices.Sorted(maps.Keys(c.resources)) {
		switch r := c.resources[name]; {
		case r.isPods() && apierrors.IsForbidden(r.failure):
		case r.failure != nil:
			return fmt.Errorf("cannot watch %s: %w", r.Resource, r.failure)
		case !r.listed:
			waiting = fmt.Errorf("%s have not been listed yet", r.Resource)
		}
	}
	return waiting
}

// Get returns a cached object, or nil.
func (c *Client) Get(id routing.ID) Object {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.resources[id.Kind]; r != nil {
		return r.objects[id]
	}
	return nil
}

func (r *resource) client() rest.Interface { return r.clients[r.served.Load()] }

func (r *resource) isPods() bool { return r.Resource == agentPods.Resource }

func (r *resource) from(client rest.Interface) cache.ListerWatcherWithContext {
	labeled := func(namespace, selector string) cache.ListerWatcherWithContext {
		return cache.NewFilteredListWatchFromClient(client, r.Resource, namespace, func(o *metav1.ListOptions) {
			o.LabelSelector = selector
		})
	}

	switch {
	case r.isPods():
		return labeled(r.c.cfg.Namespace, AgentLabels)
	case r.Name == KindEndpointSlice:
		return labeled("", HostSlices)
	default:
		return watch.From(client, r.Resource, "", r.fields)
	}
}

func (r *resource) ListWithContext(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
	return watch.FirstServed(&r.served, len(r.clients), func(i int) (runtime.Object, error) {
		return r.from(r.clients[i]).ListWithContext(ctx, o)
	})
}

func (r *resource) WatchWithContext(ctx context.Context, o metav1.ListOptions) (apiwatch.Interface, error) {
	return r.from(r.client()).WatchWithContext(ctx, o)
}

func (r *resource) note(err error) {
	r.c.mu.Lock()
	defer r.c.mu.Unlock()
	switch {
	case errors.Is(err, context.Canceled), apierrors.IsResourceExpired(err), apierrors.IsGone(err):
	case r.Custom() && apierrors.IsNotFound(err):
		r.failure = nil
	default:
		r.failure = err
	}
}

func (r *resource) noteList(err error) {
	r.note(err)
	r.c.mu.Lock()
	defer r.c.mu.Unlock()
	switch log := r.c.cfg.Log; {
	case apierrors.IsNotFound(err) && r.Name == KindServiceExport: // An annotated Namespace gets an Event.
	case apierrors.IsNotFound(err) && r.Users&kinds.Controls != 0 && !r.c.cfg.Gateway: // Most clusters lack some.
	case apierrors.IsNotFound(err) && !r.absent:
		r.absent = true
		log.Warn("a CRD is not installed or serves no supported version; waiting for it",
			"crd", r.CRDName(), "versions", r.Versions)
	case r.isPods():
		if apierrors.IsForbidden(err) && !r.absent {
			log.Warn("cannot list the agents' pods, so load balancers with IP targets have none", "error", err)
		}
		r.absent = apierrors.IsForbidden(err)
	case err == nil && r.absent:
		r.absent = false
		log.Info("a CRD is now served", "crd", r.CRDName(), "version", r.Versions[r.served.Load()])
	}
}
