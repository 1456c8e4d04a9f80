package ui

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"time"

	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/observe/ui/internal/redact"
)

// Limits of open flow queries. A node admits 256, also for the pages and Hubble.
const (
	maxUserQueries = 8
	maxQueries     = 64
)

// recheckEvery is how often an open query's permission is checked.
const recheckEvery = 10 * time.Second

// ServeFlows serves the flow routes of the agents' API until ctx ends. Each user
// gets the records that the pages of [ServeShared] would show.
func ServeFlows(ctx context.Context, listener net.Listener, login Login, flows flow.Observer) error {
	return serveHTTP(ctx, listener, &http.Server{
		Handler: &flowServer{login: login, flows: flows, open: map[string]int{}}, MaxHeaderBytes: 64 << 10,
		ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute,
	})
}

type flowServer struct {
	login Login
	flows flow.Observer

	mu    sync.Mutex
	open  map[string]int // by user
	total int
}

func (s *flowServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	permission, v, err := admit(s.login, r)
	if err != nil {
		api.Answer(w, nil, err)
		return
	}
	if !s.count(v.Name, 1) {
		api.Answer(w, nil, api.Unavailable("too many flow queries are open: the limit is %d for each user, and %d in all",
			maxUserQueries, maxQueries))
		return
	}
	defer s.count(v.Name, -1)
	flows := s.flows
	if !v.All {
		flows = redact.To(v.Namespaces).Observer(flows)
	}
	mux := http.NewServeMux()
	api.HandleObserver(mux, rechecked{flows, permission, v})
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		api.Answer(w, nil, api.Forbidden("%s %s is not available through the shared UI", r.Method, r.URL.Path))
	})
	mux.ServeHTTP(w, r)
}

// count changes the number of a user's open queries, unless that exceeds a limit.
func (s *flowServer) count(user string, change int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open[user]+change > maxUserQueries || s.total+change > maxQueries {
		return false
	}
	s.total += change
	s.open[user] += change
	if s.open[user] == 0 {
		delete(s.open, user)
	}
	return true
}

// rechecked ends a query when its user loses a permission, or that is unknown.
type rechecked struct {
	flow.Observer
	permission Permission
	viewer     Viewer
}

var errRevoked = errors.New("your RBAC permissions have changed: run the command again")

func (o rechecked) Observe(parent context.Context, q flow.Query, yield func(flow.Item) error) error {
	var checking sync.WaitGroup
	defer checking.Wait()
	ctx, cancel := context.WithCancelCause(parent)
	defer cancel(nil)
	checking.Go(func() {
		for wait.Sleep(ctx, recheckEvery) {
			if now, err := o.permission(ctx); err != nil {
				cancel(err)
			} else if !now.covers(o.viewer) {
				cancel(errRevoked)
			}
		}
	})
	err := o.Observer.Observe(ctx, q, yield)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// covers reports whether v may see all that other may.
func (v Viewer) covers(other Viewer) bool {
	if v.All || other.All {
		return v.All
	}
	view := redact.To(v.Namespaces)
	for _, namespace := range other.Namespaces {
		if !view.Has(namespace) {
			return false
		}
	}
	return true
}
