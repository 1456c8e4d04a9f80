package objects

import (
	"cmp"
	"context"
	"fmt"
	"hash/fnv"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/lb/routing"
)

const (
	maxEvents = 1000
	// eventPause is how long a repeated Event is not even sent.
	eventPause = 5 * time.Minute
	// maxEventMessage is Kubernetes' limit, in bytes.
	maxEventMessage = 1024
)

// Writer writes to the API server in the background, and retries failures. Its
// methods do not block, and a write replaces the pending one of the same object.
type Writer struct {
	c *Client
	// Routes have their own queue, so that thousands of them do not delay a
	// Gateway's status or a Service's address.
	// Likewise, a namespace's exports do not delay an external host's failover.
	// And a lost cluster changes the states of all global Services.
	routes, statuses, services, exports, states, events *queue

	mu     sync.Mutex
	warned map[routing.ID]time.Time
}

// NewWriter returns a writer whose Run method must be called.
func (c *Client) NewWriter() *Writer {
	log := c.cfg.Log
	return &Writer{
		c: c, routes: newQueue(100, 200, 2, log), statuses: newQueue(20, 50, 2, log),
		services: newQueue(20, 50, 2, log), exports: newQueue(20, 50, 2, log), events: newQueue(5, 50, 1, log),
		states: newQueue(50, 200, 4, log), warned: map[routing.ID]time.Time{},
	}
}

// Run writes until ctx ends. Each write first waits for barrier.
func (w *Writer) Run(ctx context.Context, barrier func(context.Context) error) {
	var tasks sync.WaitGroup
	for _, q := range []*queue{w.routes, w.statuses, w.services, w.exports, w.states, w.events} {
		tasks.Go(func() { q.run(ctx, barrier) })
	}
	tasks.Wait()
}

// Status writes the status of a modified copy of a cached object. The write is
// dropped if the object has changed, because the feed then has the new version.
func (w *Writer) Status(o Object) {
	id := IDOf(o)
	q := w.statuses
	if strings.HasSuffix(id.Kind, "Route") || id.Kind == routing.KindIngress {
		q = w.routes
	}
	q.put(id, func(ctx context.Context) error {
		if cached := w.c.Get(id); cached == nil || cached.GetResourceVersion() != o.GetResourceVersion() {
			return nil
		}
		switch err := w.c.PatchStatus(ctx, o); {
		case rejected(err):
			w.c.cfg.Log.Error("the API server rejected a status", "object", id.String(), "error", err)
			w.Warn(o, "StatusRejected", "Cannot write the status: "+err.Error())
			return nil
		case superseded(err):
			return nil
		default:
			return err
		}
	})
}

// ApplyService creates or updates a Service. If the API server rejects it, the
// Service's owner gets an Event.
func (w *Writer) ApplyService(s *corev1.Service) {
	id := IDOf(s)
	warned := false
	w.services.put(id, func(ctx context.Context) error {
		owner, orphaned := w.ownerOf(s)
		if orphaned {
			return nil
		}
		err := w.c.apply(ctx, "/api/v1", "services", s)
		if owner != nil && !warned && (rejected(err) || apierrors.IsForbidden(err) || apierrors.IsNotFound(err)) {
			warned = true
			w.Warn(owner, "ServiceRejected", fmt.Sprintf("Cannot apply %s: %v", id, err))
		}
		// Nothing would cancel the retries if the owner's change were reverted.
		if rejected(err) && w.c.Get(id) != nil {
			w.c.cfg.Log.Warn("the API server rejected a change", "object", id.String(), "error", err)
			return nil
		}
		return err
	})
}

func (w *Writer) ownerOf(s *corev1.Service) (owner Object, orphaned bool) {
	ref := metav1.GetControllerOfNoCopy(s)
	if ref == nil {
		return nil, false
	}
	for _, namespace := range []string{s.Namespace, ""} {
		if o := w.c.Get(routing.ID{Kind: ref.Kind, Namespace: namespace, Name: ref.Name}); o != nil &&
			o.GetUID() == ref.UID {
			return o, false
		}
	}
	return nil, true
}

// DeleteService deletes the Service that is cached now.
func (w *Writer) DeleteService(id routing.ID) {
	if s := w.c.Get(id); s != nil {
		w.services.put(id, func(ctx context.Context) error { return w.c.DeleteService(ctx, s) })
	}
}

// ApplySlice creates or updates an EndpointSlice of a Service, as long as that
// exists.
func (w *Writer) ApplySlice(of *corev1.Service, slice *discoveryv1.EndpointSlice) {
	w.services.put(IDOf(slice), func(ctx context.Context) error {
		if s := w.c.Get(IDOf(of)); s == nil || s.GetUID() != of.UID {
			return nil
		}
		return w.c.apply(ctx, "/apis/discovery.k8s.io/v1", "endpointslices", slice)
	})
}

// Warn records a warning Event. Its name derives from its content, so the API
// server discards repetitions for as long as it retains the first.
func (w *Writer) Warn(o Object, reason, message string) {
	id := IDOf(o)
	r := w.c.resources[id.Kind]
	if r == nil || w.events.len() >= maxEvents {
		w.c.cfg.Log.Warn("dropped an Event", "object", id.String(), "reason", reason, "message", message)
		return
	}
	if len(message) > maxEventMessage {
		message = strings.ToValidUTF8(message[:maxEventMessage-len("…")], "") + "…"
	}
	hash := fnv.New64a()
	fmt.Fprintf(hash, "%s\x00%s\x00%s", o.GetUID(), reason, message)
	name := fmt.Sprintf("%s.%016x", strings.TrimRight(id.Name[:min(len(id.Name), 200)], "-."), hash.Sum64())
	now := metav1.NewTime(time.Now())
	event := &corev1.Event{
		Namespace: cmp.Or(id.Namespace, metav1.NamespaceDefault), Name: name,
		InvolvedObject: corev1.ObjectReference{
			APIVersion: r.client().APIVersion().String(), Kind: id.Kind, Namespace: id.Namespace,
			Name: id.Name, UID: o.GetUID(),
		},
		Type: corev1.EventTypeWarning, Reason: reason, Message: message, FirstTimestamp: now,
		LastTimestamp: now, Count: 1,
		Source: corev1.EventSource{Component: "causeway"}, ReportingController: "causeway.io/controller",
		ReportingInstance: w.c.cfg.Instance,
	}
	if w.repeated(IDOf(event), now.Time) {
		return
	}
	w.events.put(IDOf(event), func(ctx context.Context) error {
		switch err := w.c.createEvent(ctx, event); {
		case apierrors.IsAlreadyExists(err), apierrors.IsNotFound(err),
			apierrors.HasStatusCause(err, corev1.NamespaceTerminatingCause):
			return nil
		case rejected(err), apierrors.IsForbidden(err):
			w.c.cfg.Log.Warn("the API server rejected an Event",
				"object", id.String(), "reason", reason, "message", message, "error", err)
			return nil
		default:
			return err
		}
	})
}

// repeated reports whether an Event was queued recently, and records it if not.
func (w *Writer) repeated(event routing.ID, now time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now.Sub(w.warned[event]) < eventPause {
		return true
	}
	if len(w.warned) >= maxEvents {
		clear(w.warned)
	}
	w.warned[event] = now
	return false
}
