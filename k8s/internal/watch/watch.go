// Package watch lists and watches one kind of Kubernetes object. It adds to
// client-go's reflector a faster backoff, relief for an overloaded API server,
// and custom resources whose CRD is installed later or serves an older version.
package watch

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	apiwatch "k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"causeway/k8s/internal/crdwatch"
)

// Kind describes a resource to watch.
type Kind struct {
	// Name is the resource, as in URLs.
	Name string
	// Example is an object of the expected Go type.
	Example any
	From    cache.ListerWatcherWithContext

	// CRD names the CRD of a custom resource. While it is not served, Run
	// waits for the CRD through CRDClient, which may be for any group.
	CRD       string
	CRDClient rest.Interface
	// EmptyIfAbsent reports a resource that is not served as an empty list.
	// Otherwise the store hears nothing until it is served.
	EmptyIfAbsent bool

	// Listed and Watched, if set, get the outcome of each request.
	Listed, Watched func(error)
	// Backoff replaces the default backoff, and the pauses for an overloaded API
	// server.
	Backoff *wait.Backoff
	// ListFirst lists and then watches instead of streaming both, which takes the
	// API server up to a second to complete.
	ListFirst bool
}

// The default backoff doubles within these bounds. Jitter can double it again,
// so that nodes do not all reconnect at once.
const (
	firstRetry = 200 * time.Millisecond
	maxRetry   = 3 * time.Second
)

// Run keeps store up to date until ctx ends. It retries every failure.
func Run(ctx context.Context, k Kind, store cache.ReflectorStore) {
	s := &source{Kind: k, store: store}
	backoff := k.Backoff
	if backoff == nil {
		backoff = &wait.Backoff{Duration: firstRetry, Cap: maxRetry, Steps: 10, Factor: 2, Jitter: 1}
	}
	from := listWatch{&cache.ListWatch{ListWithContextFunc: s.list, WatchFuncWithContext: s.watch}, k.ListFirst}
	cache.NewReflectorWithOptions(from, k.Example, store, cache.ReflectorOptions{Name: k.Name, Backoff: backoff}).
		RunWithContext(ctx)
}

// From returns a client for the objects of all namespaces that match the
// selectors, which may be empty.
func From(client rest.Interface, resource, labels, fields string) cache.ListerWatcherWithContext {
	return cache.NewFilteredListWatchFromClient(client, resource, metav1.NamespaceAll, func(o *metav1.ListOptions) {
		o.LabelSelector = labels
		o.FieldSelector = fields
	})
}

// FirstServed lists a resource in each of its API versions, in order, until one
// is served. It stores that one's index, for later watches and writes.
func FirstServed[T any](served *atomic.Int32, versions int, list func(index int) (T, error)) (result T, err error) {
	for i := range versions {
		result, err = list(i)
		if !apierrors.IsNotFound(err) {
			served.Store(int32(i))
			break
		}
	}
	return result, err
}

type listWatch struct {
	*cache.ListWatch
	listFirst bool
}

// IsWatchListSemanticsUnSupported is how a reflector asks whether to list first.
func (l listWatch) IsWatchListSemanticsUnSupported() bool { return l.listFirst }

type source struct {
	Kind
	store cache.ReflectorStore
	load  overload
}

func (s *source) list(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
	try := func() (runtime.Object, error) {
		list, err := s.From.ListWithContext(ctx, o)
		// An API server that is starting returns 503, not 404.
		if s.EmptyIfAbsent && apierrors.IsNotFound(err) {
			err = errors.Join(err, s.store.Replace(nil, ""))
		}
		s.done(ctx, s.Listed, err)
		return list, err
	}
	if s.CRD == "" {
		return try()
	}
	return crdwatch.Retry(ctx, s.CRDClient, s.CRD, try)
}

func (s *source) watch(ctx context.Context, o metav1.ListOptions) (apiwatch.Interface, error) {
	w, err := s.From.WatchWithContext(ctx, o)
	s.done(ctx, s.Watched, err)
	return w, err
}

func (s *source) done(ctx context.Context, report func(error), err error) {
	if report != nil {
		report(err)
	}
	if s.Backoff == nil {
		s.load.pause(ctx, err)
	}
}
