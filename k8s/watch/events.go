package watch

import (
	"cmp"
	"context"
	"fmt"
	"hash/fnv"
	"strings"
	"time"

	"golang.org/x/time/rate"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/k8s/servicerow"
	"causeway/lb"
)

// EventKind is the type of an Event.
type EventKind string

const (
	EventNormal  = EventKind(corev1.EventTypeNormal)
	EventWarning = EventKind(corev1.EventTypeWarning)
)

// Limits on Events: the rate per second, the burst, the queue length, and the
// number remembered to suppress duplicates. Duplicates are suppressed for
// eventTTL, which is how long Kubernetes retains Events.
const (
	eventRate  = 1
	eventBurst = 10
	maxEvents  = 200
	maxSent    = 2000
	eventTTL   = time.Hour
	eventRetry = 5 * time.Second
	// maxEventMessage is Kubernetes' limit, in bytes.
	maxEventMessage = 1024
)

// recorder writes Events. An Event's name derives from its content, so the API
// server stores it once, however many nodes report it.
type recorder struct {
	s     *Source
	queue chan *corev1.Event
	// sent records when each Event was queued. Source.mu guards it.
	sent map[string]time.Time
}

func newRecorder(s *Source) *recorder {
	return &recorder{s: s, queue: make(chan *corev1.Event, maxEvents), sent: map[string]time.Time{}}
}

// Event records an Event on a Service, visible in "kubectl describe service", and returns
// immediately. It skips duplicates within an hour and Services that do not exist in
// Kubernetes. For a Service derived from a ServiceImport, the Event goes to the local
// ServiceExport, if any, because only its owner can act on it. An Event is named by its
// content, so all nodes write the same one.
func (s *Source) Event(service lb.Name, kind EventKind, reason, message string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isDerived(service) {
		if uid, ok := s.services.known[service]; ok {
			s.events.record(serviceReference(service, uid), kind, reason, message, time.Now())
		}
		return
	}

	if e := s.activeMulticluster.localExport(service); e != nil {
		s.events.record(corev1.ObjectReference{
			APIVersion: v1beta1.GroupVersion.String(), Kind: v1beta1.ServiceExportKindName,
			Namespace: e.Namespace, Name: e.Name, UID: e.UID,
		}, kind, reason, message, time.Now())
	}
}

func (s *Source) isDerived(service lb.Name) bool {
	services := s.cfg.Tables.Services
	row, _, exists := services.Get(s.cfg.Tables.DB.ReadTxn(), services.ByKey(s.cfg.Cluster+"/"+service.String()))
	if !exists {
		return false
	}
	_, derived := row.Object.DerivedOf()
	return derived
}

// Occurrence is something that can happen to a Service again, with the same message.
type Occurrence struct {
	Kind            EventKind
	Reason, Message string
	At              time.Time
	// ID tells it from others with the same Reason. Nodes that report the same ID create one Event.
	ID string
}

// Occurrence is [Source.Event] for an occurrence. It concerns a Service's clients, so that of a
// ServiceImport goes to the derived Service, which every importing cluster has.
func (s *Source) Occurrence(service lb.Name, o Occurrence) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if uid, ok := s.services.known[service]; ok {
		s.events.enqueue(serviceReference(service, uid), o, time.Now())
	}
}

func serviceReference(name lb.Name, uid types.UID) corev1.ObjectReference {
	return corev1.ObjectReference{
		APIVersion: "v1", Kind: "Service", Namespace: name.Namespace, Name: name.Name, UID: uid,
	}
}

// warn records a warning as an Event on a Service. s.mu must be held.
func (s *Source) warn(service lb.Name, r servicerow.Warning) {
	s.events.record(serviceReference(service, s.services.known[service]), EventWarning, r.Reason, r.Message, time.Now())
}

func (r *recorder) record(of corev1.ObjectReference, kind EventKind, reason, message string, now time.Time) {
	if len(message) > maxEventMessage {
		message = strings.ToValidUTF8(message[:maxEventMessage-len("…")], "") + "…"
	}
	r.enqueue(of, Occurrence{Kind: kind, Reason: reason, Message: message, At: now, ID: message}, now)
}

func (r *recorder) enqueue(of corev1.ObjectReference, o Occurrence, now time.Time) {
	e := &corev1.Event{
		Namespace: cmp.Or(of.Namespace, metav1.NamespaceDefault), Name: eventName(of, o.Reason, o.ID),
		InvolvedObject: of,
		Type:           string(o.Kind), Reason: o.Reason, Message: o.Message,
		Source:         corev1.EventSource{Component: "causeway", Host: r.s.cfg.Node},
		FirstTimestamp: metav1.NewTime(o.At), LastTimestamp: metav1.NewTime(o.At), Count: 1,
		ReportingController: "causeway.io/agent", ReportingInstance: r.s.cfg.Node,
	}
	key := e.Namespace + "/" + e.Name
	if at, ok := r.sent[key]; ok && now.Sub(at) < eventTTL {
		return
	}
	if len(r.sent) >= maxSent {
		clear(r.sent) // the API server still rejects duplicates
	}
	select {
	case r.queue <- e:
		r.sent[key] = now
	default:
		r.s.cfg.Log.Warn("too many Events; dropping this one",
			"kind", of.Kind, "namespace", of.Namespace, "name", of.Name, "reason", o.Reason, "message", o.Message)
	}
}

// eventName returns a name that is the same on every node for the same Event.
// It truncates the object's name, because a pod's name can already have the
// maximum length.
func eventName(of corev1.ObjectReference, reason, message string) string {
	const most = 253 - len(".0123456789abcdef") // a DNS subdomain
	hash := fnv.New64a()
	fmt.Fprintf(hash, "%s\x00%s\x00%s", of.UID, reason, message)
	return fmt.Sprintf("%s.%016x", strings.TrimRight(of.Name[:min(len(of.Name), most)], "-."), hash.Sum64())
}

// run writes the queued Events until ctx ends. They stay queued while the API
// server is unavailable.
func (r *recorder) run(ctx context.Context) error {
	limit := rate.NewLimiter(eventRate, eventBurst)
	for {
		select {
		case e := <-r.queue:
			for limit.Wait(ctx) == nil && !r.write(ctx, e) {
				select {
				case <-time.After(eventRetry):
				case <-ctx.Done():
				}
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// write sends an Event. It returns false if the request should be retried.
func (r *recorder) write(ctx context.Context, e *corev1.Event) bool {
	err := r.s.core.Post().Namespace(e.Namespace).Resource("events").Body(e).Do(ctx).Error()
	switch {
	case err == nil, apierrors.IsAlreadyExists(err):
		return true
	case apierrors.ReasonForError(err) == metav1.StatusReasonUnknown, apierrors.IsTooManyRequests(err),
		apierrors.IsInternalError(err), apierrors.IsServiceUnavailable(err), apierrors.IsTimeout(err),
		apierrors.IsServerTimeout(err):
		return ctx.Err() != nil
	}
	r.s.cfg.Log.Warn("failed to create an Event",
		"service", e.InvolvedObject.Namespace+"/"+e.InvolvedObject.Name, "reason", e.Reason,
		"message", e.Message, "error", err)
	return true
}
