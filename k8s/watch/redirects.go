package watch

import (
	"context"
	"time"

	"github.com/cilium/statedb"
	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"causeway/internal/wait"
	"causeway/k8s/servicerow"
	"causeway/lb"
)

var redirectResource = schema.GroupVersionResource{
	Group: "cilium.io", Version: "v2", Resource: "ciliumlocalredirectpolicies",
}

// redirects joins CiliumLocalRedirectPolicies with this node's pods. Source.mu guards it.
type redirects struct {
	*Source
	report   func([]lb.LocalRedirect)
	policies map[lb.Name]redirectPolicy // nil until they are listed
	// reported is closed after the first report.
	reported chan struct{}
}

// OnLocalRedirects registers f to be called with all local redirects whenever one
// may have changed. It returns a channel that is closed after the first call. Call
// it before Run. f must not block.
func (s *Source) OnLocalRedirects(f func([]lb.LocalRedirect)) (reported <-chan struct{}) {
	s.redirects = &redirects{Source: s, report: f, reported: make(chan struct{})}
	return s.redirects.reported
}

func (r *redirects) run(ctx context.Context, tasks *errgroup.Group) {
	r.followOptional(ctx, tasks, redirectResource, kind[*unstructured.Unstructured]{
		slim: func(*unstructured.Unstructured) {}, all: r.all, put: r.put, drop: r.drop,
	})
}

func (r *redirects) all(_ statedb.WriteTxn, objects []*unstructured.Unstructured) error {
	r.policies = map[lb.Name]redirectPolicy{}
	for _, o := range objects {
		r.read(o)
	}
	r.publish()
	return nil
}

func (r *redirects) put(_ statedb.WriteTxn, o *unstructured.Unstructured) error {
	r.read(o)
	r.publish()
	return nil
}

func (r *redirects) drop(_ statedb.WriteTxn, o *unstructured.Unstructured) error {
	delete(r.policies, lb.Name{Namespace: o.GetNamespace(), Name: o.GetName()})
	r.publish()
	return nil
}

func (r *redirects) read(o *unstructured.Unstructured) {
	p := parseRedirectPolicy(o)
	r.policies[p.Policy] = p
	if p.Invalid != "" {
		r.events.record(referenceTo(o), EventWarning, servicerow.ReasonUnsupported, p.Invalid, time.Now())
	}
}

// podsChanged is called after any change to a pod. r may be nil.
func (r *redirects) podsChanged() {
	if r != nil && (len(r.policies) > 0 || !wait.IsClosed(r.reported)) {
		r.publish()
	}
}

func (r *redirects) publish() {
	if r.policies == nil || !wait.IsClosed(r.pods.listed) {
		return
	}
	var pods []*corev1.Pod
	for _, pod := range r.pods.known {
		pods = append(pods, pod.object)
	}
	var all []lb.LocalRedirect
	for _, p := range r.policies {
		all = append(all, p.withBackends(pods))
	}
	r.report(all)
	if !wait.IsClosed(r.reported) {
		close(r.reported)
	}
}
