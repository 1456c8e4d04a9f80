package gate

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/internal/phrase"
	"causeway/internal/wait"
	"causeway/observe/api"
)

const (
	// markInterval is how often the marker is checked against the policies.
	markInterval = 30 * time.Second
	// maxListed limits the pods that a status names.
	maxListed = 5
)

// fallbackServer serves the local API of an agent that has not started.
type fallbackServer struct {
	*Gate
	// state says why, as a sentence about the agent.
	state func() string

	mu sync.Mutex
	// started has the pods that were admitted, and waiting those that were not.
	started, waiting map[string]bool
}

// Serve stands in for an agent that has not started, until ctx is done. It
// handles the CNI plugin's requests, and responds to all others with state. It
// closes listener.
func (g *Gate) Serve(ctx context.Context, listener net.Listener, state func() string) {
	s := &fallbackServer{Gate: g, state: state, started: map[string]bool{}, waiting: map[string]bool{}}
	mux := http.NewServeMux()
	mux.HandleFunc("POST "+api.PathEndpoints, s.add)
	for _, path := range []string{api.PathEndpoints, api.PathCNI} { // DEL, CHECK, GC and STATUS
		mux.HandleFunc("GET "+path, func(w http.ResponseWriter, _ *http.Request) {
			api.Answer(w, nil, api.Unattached("%s", state()))
		})
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		api.Answer(w, nil, api.Unavailable("%s", s.status()))
	})
	server := &http.Server{
		Handler: mux, ReadHeaderTimeout: 5 * time.Second,
		BaseContext: func(net.Listener) context.Context { return ctx },
	}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // It ends with Shutdown.
	for ok := true; ok; ok = wait.Sleep(ctx, markInterval) {
		if err := g.Mark(ctx); err != nil && ctx.Err() == nil {
			g.cfg.Log.Warn("failed to record whether pods may start without the agent", "error", err)
		}
	}
	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	if server.Shutdown(grace) != nil {
		_ = server.Close()
	}
	serving.Wait()
}

func (s *fallbackServer) add(w http.ResponseWriter, r *http.Request) {
	var req api.EndpointRequest
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	id := req.Namespace + "/" + req.Name
	err := s.Admit(r.Context(), req.Namespace, req.Name, req.UID, false)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		s.started[id] = true
		delete(s.waiting, id)
		api.Answer(w, nil, api.Unattached("pod %s starts unattached: %s", id, s.state()))
		return
	}
	s.waiting[id] = true
	// The marker may predate the policy.
	api.Answer(w, nil, api.Unavailable("pod %s waits, because %w: %s", id,
		errors.Join(err, s.setMarker(false)), s.state()))
}

func (s *fallbackServer) status() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state() + listPods("pods that started unattached", s.started) +
		listPods("pods that had to wait", s.waiting)
}

func listPods(title string, pods map[string]bool) string {
	var names []string
	for name := range pods {
		names = append(names, name)
	}
	if len(names) == 0 {
		return ""
	}
	slices.Sort(names)
	names = phrase.Shorten(names, maxListed, "and %d more")
	return "; " + title + ": " + strings.Join(names, ", ")
}

// Mark keeps the marker only if every pod may start unattached, so that an agent
// that is killed before it has started stops no pods. It changes nothing if the
// policies cannot be read.
func (g *Gate) Mark(ctx context.Context) error {
	if g.cfg.Mode.Closed() {
		return g.setMarker(false)
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	needed, err := g.cfg.Cluster.HasPolicies(ctx)
	if err == nil && !needed {
		needed, err = g.cfg.Cluster.Shared(ctx)
	}
	if err != nil {
		return err
	}
	needed = needed && g.cfg.Mode.Enforces()
	return g.setMarker(!needed && !g.cfg.Exposed() && !g.cfg.Encrypts)
}

func (g *Gate) setMarker(present bool) error {
	if present {
		return os.WriteFile(g.cfg.Marker, nil, 0o600)
	}
	if err := os.Remove(g.cfg.Marker); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
