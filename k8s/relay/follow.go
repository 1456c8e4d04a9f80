package relay

import (
	"context"
	"sync"
	"time"

	"github.com/go-logr/logr"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"

	"causeway/k8s/internal/watch"
)

// maxRetryDelay caps the backoff while the API server is unavailable.
const maxRetryDelay = time.Minute

// selectedWatch describes a watch on the selected objects of a kind.
func selectedWatch(client rest.Interface, kind Kind, labels, fields string) watch.Kind {
	return watch.Kind{
		Name: string(kind), Example: &session{}, From: watch.From(client, string(kind), labels, fields),
		Backoff:   &wait.Backoff{Duration: 100 * time.Millisecond, Cap: maxRetryDelay, Steps: 12, Factor: 2, Jitter: 1},
		ListFirst: true,
	}
}

// unansweredWatch selects the objects that no agent has accepted. Its list waits
// for the CRD, and reports after each attempt whether the kind is served.
func unansweredWatch(client rest.Interface, kind Kind, served func(bool)) watch.Kind {
	k := selectedWatch(client, kind, unanswered, "")
	k.CRD, k.CRDClient, k.Listed = string(kind)+"."+Group, client, func(err error) { served(err == nil) }
	return k
}

// followPeer watches one object until ctx ends, and charges each version to b.
// It returns the peer's latest half, and a channel that closes on deletion.
func followPeer(
	ctx context.Context, client rest.Interface, kind Kind, object *session, b budget, peer func(*session) half,
) (<-chan half, <-chan struct{}) {
	latest := make(chan half, 1)
	deleted := make(chan struct{})
	markDeleted := sync.OnceFunc(func() { close(deleted) })
	from := selectedWatch(client, kind, "", fields.OneTermEqualSelector(metav1.ObjectNameField, object.Name).String())
	go follow(ctx, from, func(o *session) {
		if o.UID == object.UID { // Slot names are reused.
			b.charge(o)
			replace(latest, peer(o))
		}
	}, func(o *session) {
		if o.UID == object.UID {
			markDeleted()
		}
	})
	return latest, deleted
}

// replace sends h without blocking, and discards an unread older half. The
// channel must have a capacity of one and a single sender.
func replace(latest chan half, h half) {
	select {
	case <-latest:
	default:
	}
	latest <- h
}

// follow calls seen for each version of an object, and gone when it is deleted
// or no longer selected, until ctx ends.
func follow(ctx context.Context, from watch.Kind, seen, gone func(*session)) {
	ctx = klog.NewContext(ctx, logr.Discard()) // Dial reports failures itself.
	watch.Run(ctx, from, &callbackStore{seen: seen, gone: gone})
}

// callbackStore is a reflector's store. Only one goroutine calls it.
type callbackStore struct {
	seen, gone func(*session)
	known      map[types.UID]*session
}

func (s *callbackStore) Add(o any) error {
	if object, ok := o.(*session); ok {
		if s.known == nil {
			s.known = map[types.UID]*session{}
		}
		s.known[object.UID] = &session{Name: object.Name, UID: object.UID}
		s.seen(object)
	}
	return nil
}

func (s *callbackStore) Update(o any) error { return s.Add(o) }

func (s *callbackStore) Delete(o any) error {
	if object, ok := o.(*session); ok {
		delete(s.known, object.UID)
		s.gone(object)
	}
	return nil
}

func (s *callbackStore) Replace(list []any, _ string) error {
	before := s.known
	s.known = map[types.UID]*session{}
	for _, o := range list {
		if object, ok := o.(*session); ok {
			delete(before, object.UID)
			_ = s.Add(object)
		}
	}
	for _, object := range before {
		s.gone(object)
	}
	return nil
}

func (s *callbackStore) Resync() error { return nil }
