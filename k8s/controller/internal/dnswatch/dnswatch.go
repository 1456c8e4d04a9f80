// Package dnswatch follows the addresses of DNS names at their TTLs.
package dnswatch

import (
	"context"
	"net/netip"
	"reflect"
	"sync"
	"time"

	"causeway/internal/wait"
)

// A Question is a fully qualified name and an IP family.
type Question struct {
	Name string
	IPv6 bool
}

// State is what is known about a question.
type State struct {
	// Known is false until a name server has given addresses, or has repeatedly said
	// that there are none.
	Known     bool
	Addresses []netip.Addr // sorted
	// Fallback means that the addresses are not from the first name server, which is down.
	Fallback bool
	// Problem is why lookups have failed since Failing, or "". The addresses are then
	// those of the last answer.
	Problem string
	Failing time.Time
	// Rotates means that the addresses change far more often than failovers explain.
	Rotates bool
}

// Watcher looks up each question in its own goroutine, so that a slow zone delays no
// other. It is safe for concurrent use.
type Watcher struct {
	resolvConf string
	changed    func()
	running    sync.WaitGroup

	mu      sync.Mutex
	watches map[Question]*watch
}

type watch struct {
	stop  context.CancelFunc
	state State
}

// New returns a watcher that asks the name servers in a resolv.conf file. It calls
// changed, which must not block, after a state has changed.
func New(resolvConf string, changed func()) *Watcher {
	return &Watcher{resolvConf: resolvConf, changed: changed, watches: map[Question]*watch{}}
}

// Follow replaces the set of questions. Lookups end with ctx.
func (w *Watcher) Follow(ctx context.Context, questions map[Question]bool) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for q, old := range w.watches {
		if !questions[q] {
			old.stop()
			delete(w.watches, q)
		}
	}

	for q := range questions {
		if w.watches[q] == nil {
			ctx, stop := context.WithCancel(ctx)
			added := &watch{stop: stop}
			w.watches[q] = added
			w.running.Go(func() { w.run(ctx, q, added) })
		}
	}
}

// State returns the zero value for a question that is not followed.
func (w *Watcher) State(q Question) State {
	w.mu.Lock()
	defer w.mu.Unlock()

	if found := w.watches[q]; found != nil {
		return found.state
	}

	return State{}
}

// Close ends all lookups, and waits for them.
func (w *Watcher) Close() {
	w.Follow(context.Background(), nil)
	w.running.Wait()
}

func (w *Watcher) run(ctx context.Context, q Question, into *watch) {
	r := resolver{resolvConf: w.resolvConf}
	var h history

	for {
		found, err := r.lookup(ctx, q)
		if ctx.Err() != nil {
			return
		}
		pause := h.record(found, err, time.Now())

		w.mu.Lock()
		same := reflect.DeepEqual(into.state, h.State)
		into.state = h.State
		w.mu.Unlock()

		if !same {
			w.changed()
		}
		if !wait.Sleep(ctx, pause) {
			return
		}
	}
}
