package peerings

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/declaration"
	"causeway/internal/unknownfields"
	"causeway/k8s"
	"causeway/k8s/internal/watch"
)

const (
	// secretTTL is how long a Secret is cached. Watching would need permission to
	// list all Secrets of the namespace.
	secretTTL      = 5 * time.Second
	requestTimeout = 10 * time.Second
	// heartbeat is how often a status is written although it has not changed.
	heartbeat = time.Minute
)

// Client caches the Peerings. It implements [declaration.Declarations] and
// [declaration.Origins].
type Client struct {
	// Introductions is needed for introduced Peerings. Set it before Run.
	Introductions Introductions
	// introduced has the last result of FollowIntroducers for each introducer.
	introduced atomic.Pointer[map[string]error]

	namespace string
	log       *slog.Logger
	core      rest.Interface
	api       dynamic.ResourceInterface
	cache     cache.Store

	// mu is held during a read, so that a flood of lookups causes one request.
	mu      sync.Mutex
	secrets map[string]secret
}

type secret struct {
	value []byte
	err   error
	read  time.Time
}

// NewClient returns a client that reads Secrets in a namespace. It does not connect.
func NewClient(cfg *rest.Config, namespace string, log *slog.Logger) (*Client, error) {
	cfg = rest.CopyConfig(cfg)
	cfg.QPS = 50
	cfg.Burst = 100
	core, err := k8s.CoreClient(cfg)
	if err != nil {
		return nil, err
	}
	api, err := dynamic.NewForConfig(cfg)
	if err != nil {
		return nil, err
	}
	return &Client{
		namespace: namespace, log: log, core: core, cache: cache.NewStore(cache.MetaNamespaceKeyFunc),
		secrets: map[string]secret{},
		api:     api.Resource(schema.FromAPIVersionAndKind(APIVersion, Kind).GroupVersion().WithResource(Resource)),
	}, nil
}

// Run keeps the cache current until ctx ends.
func (c *Client) Run(ctx context.Context) {
	watch.Run(ctx, watch.Kind{
		Name: Resource, Example: &unstructured.Unstructured{}, CRD: CRDName, CRDClient: c.core,
		EmptyIfAbsent: true, ListFirst: true,
		From: &cache.ListWatch{
			ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
				return c.api.List(ctx, o)
			},
			WatchFuncWithContext: c.api.Watch,
		},
	}, c.cache)
}

// Names returns the names of the cached Peerings.
func (c *Client) Names() []string { return c.cache.ListKeys() }

// Get returns a copy of a cached Peering, with a record of its [unknownfields], or nil.
func (c *Client) Get(name string) *Peering {
	object, found, _ := c.cache.GetByKey(name)
	if !found {
		return nil
	}
	fields := object.(*unstructured.Unstructured).DeepCopy().Object
	unknownfields.Prune(fields, reflect.TypeFor[Peering]()).Record(fields)

	p := &Peering{}
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(fields, p); err != nil {
		c.log.Warn("cannot read a Peering", "name", name, "error", err)
		return nil
	}
	return p
}

// Frozen describes the cached Peerings that have a field which this release does not know. The
// reconciler makes no connection for those, and applies few of their edits.
func (c *Client) Frozen() (messages []string) {
	for _, name := range slices.Sorted(slices.Values(c.Names())) {
		p := c.Get(name)
		if p == nil {
			continue
		}
		if err := unknownfields.Of(p).Err(); err != nil {
			messages = append(messages, fmt.Sprintf(
				"Peering %s makes no connection, and only edits that narrow its scope apply to an existing one, because %.300s",
				name, err))
		}
	}
	return messages
}

// Lookup returns the declaration for a peer.
func (c *Client) Lookup(ctx context.Context, peer string) (declaration.Declaration, bool) {
	p := c.Get(peer)
	if p == nil {
		return declaration.Declaration{}, false
	}
	return c.Declaration(ctx, p), true
}

// Declaration combines a Peering with its Secret.
func (c *Client) Declaration(ctx context.Context, p *Peering) declaration.Declaration {
	s := c.secretOf(ctx, p)
	return declaration.Declaration{
		Peer: p.Name, Endpoints: p.Spec.Endpoints, Secret: s.value, SecretErr: s.err,
		Version: fmt.Sprint(p.UID, "/", p.Generation), Problem: p.problem(),
		TransitEndpoints: p.Spec.TransitEndpoints, Path: p.Spec.Path, Unreachable: p.unreachable(),
		AllowNodeAddressChange: p.Spec.AllowNodeAddressChange, ReplaceCA: p.Spec.ReplaceCA, UID: string(p.UID),
		Via: p.Spec.Via, Relay: p.Spec.Relay, Scope: p.Spec.Scope(), Labels: p.Spec.Labels,
		ImportOmitted: p.Spec.Import == nil,
		PodIPs:        addressplan.PodIPs(strings.ToLower(p.Spec.PodIPs)),
		Introduce:     p.Spec.Introduce, Introduced: p.Spec.Introduced.By != "", Unknown: unknownfields.Of(p).Err(),
	}
}

func (c *Client) secret(ctx context.Context, name string) secret {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, s := range c.secrets {
		if time.Since(s.read) > secretTTL {
			delete(c.secrets, name)
		}
	}
	if s, cached := c.secrets[name]; cached {
		return s
	}
	// The result is shared, so one caller's cancellation must not become it.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()
	var object corev1.Secret
	err := c.core.Get().Namespace(c.namespace).Resource("secrets").Name(name).Do(ctx).Into(&object)
	// Files and shells add line ends.
	s := secret{value: bytes.TrimSpace(object.Data[SecretKey]), read: time.Now()}
	switch {
	case apierrors.IsNotFound(err):
		s.err = fmt.Errorf("there is no Secret %s/%s: create it with the key %s", c.namespace, name, SecretKey)
	case err != nil:
		s.err = fmt.Errorf("cannot read the Secret %s/%s: %w", c.namespace, name, err)
	case len(s.value) == 0:
		s.err = fmt.Errorf("the Secret %s/%s has no key %s: add it", c.namespace, name, SecretKey)
	}
	c.secrets[name] = s
	return s
}

// read returns a Peering without the cache, or nil if there is none.
func (c *Client) read(ctx context.Context, name string) (*unstructured.Unstructured, error) {
	list, err := c.api.List(ctx, metav1.ListOptions{
		FieldSelector: fields.OneTermEqualSelector("metadata.name", name).String(),
	})
	switch {
	case apierrors.IsNotFound(err) || (err == nil && len(list.Items) == 0):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return &list.Items[0], nil
}

// Deleted reports whether the API server confirms that there is no such Peering.
func (c *Client) Deleted(ctx context.Context, peer string) bool {
	object, err := c.read(ctx, peer)
	return err == nil && object == nil
}

// Origin identifies a Peering and its CRD. Restoring a cluster's objects from a backup
// creates both anew, whereas a user or a GitOps tool recreates only the Peering.
func (c *Client) Origin(ctx context.Context, peer string) (o declaration.Origin, err error) {
	object, err := c.read(ctx, peer)
	if err != nil {
		return o, fmt.Errorf("read the Peering %s: %w", peer, err)
	}
	if object != nil {
		o.UID, o.Created = string(object.GetUID()), object.GetCreationTimestamp().Time
	}
	var crd metav1.PartialObjectMetadata
	data, err := c.core.Get().AbsPath("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", CRDName).
		SetHeader("Accept", runtime.ContentTypeJSON).DoRaw(ctx)
	if err == nil {
		err = json.Unmarshal(data, &crd)
	}
	if err != nil && !apierrors.IsNotFound(err) {
		return o, fmt.Errorf("read the CRD %s: %w", CRDName, err)
	}
	o.Epoch = string(crd.UID)
	o.EpochStart = crd.CreationTimestamp.Time
	return o, nil
}

// SetStatus writes a status unless p has had it for less than a minute, and updates p.
func (c *Client) SetStatus(ctx context.Context, p *Peering, status Status) error {
	c.addIntroductions(p, &status)
	status.LastCheckTime = p.Status.LastCheckTime
	if equality.Semantic.DeepEqual(p.Status, status) && time.Since(status.LastCheckTime.Time).Abs() < heartbeat {
		return nil
	}
	status.LastCheckTime = metav1.Now().Rfc3339Copy()
	return patchStatus(ctx, c.api, p, status)
}

// MarkUnchecked sets Ready to Unknown in the Peerings that a controller has last
// checked at least minAge ago.
func (c *Client) MarkUnchecked(ctx context.Context, minAge time.Duration, message string) (errs error) {
	for _, name := range c.Names() {
		p := c.Get(name)
		if p == nil || meta.IsStatusConditionPresentAndEqual(p.Status.Conditions, Ready, metav1.ConditionUnknown) {
			continue
		}
		// A new Peering has no time until its first check.
		if last := p.Status.LastCheckTime; minAge == 0 || (!last.IsZero() && time.Since(last.Time) >= minAge) {
			errs = errors.Join(errs, patchStatus(ctx, c.api, p, p.unchecked(message)))
		}
	}
	return errs
}

// MarkUninstalled sets Ready to Unknown in all Peerings. Their CRD need not exist.
func MarkUninstalled(ctx context.Context, api dynamic.ResourceInterface) (errs error) {
	list, err := api.List(ctx, metav1.ListOptions{})
	if apierrors.IsNotFound(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("list the Peerings: %w", err)
	}
	for _, object := range list.Items {
		p := &Peering{}
		err := runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, p)
		if err == nil {
			err = patchStatus(ctx, api, p, p.unchecked("Causeway was uninstalled: "+
				"install it again, or delete this Peering and the one in the other cluster"))
		}
		errs = errors.Join(errs, err)
	}
	return errs
}

func patchStatus(ctx context.Context, api dynamic.ResourceInterface, p *Peering, status Status) error {
	// The UID makes the patch fail on a Peering that was created again.
	patch, err := json.Marshal(map[string]any{"metadata": map[string]any{"uid": p.UID}, "status": status})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if _, err := api.Patch(ctx, p.Name, types.MergePatchType, patch, metav1.PatchOptions{}, "status"); err != nil &&
		!apierrors.IsNotFound(err) {
		return fmt.Errorf("write the status of Peering %s: %w", p.Name, err)
	}
	p.Status = status
	return nil
}
