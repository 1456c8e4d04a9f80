package ui

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/observe/api"
	"causeway/observe/ui/internal/redact"
)

// Viewer is a user of a shared UI, and what that user may see.
type Viewer struct {
	Name string
	// All is set for a user who may read every namespace, and then sees everything.
	// Otherwise Namespaces lists the readable ones.
	All        bool
	Namespaces []string
}

// A Login authenticates a request. Its error is [ErrLogin], or one of package api
// with an HTTP status. The user reads its text.
type Login func(*http.Request) (Permission, error)

// A Permission returns what an authenticated user may see now. Its errors are
// like a [Login]'s.
type Permission func(context.Context) (Viewer, error)

// ErrLogin makes the browser ask for a token.
var ErrLogin = errors.New("sign in with any user name, and a Kubernetes token as the password")

// ServeShared serves the UI to several users until ctx ends, under a base path
// such as "/causeway" or "". Each user sees only the namespaces that login permits.
func ServeShared(ctx context.Context, listener net.Listener, basePath string, login Login, agent Agent) error {
	s, err := newShared(basePath, login, agent)
	if err != nil {
		return errors.Join(err, listener.Close())
	}
	defer s.close()
	return serveHTTP(ctx, listener, newPageServer(s.handler()))
}

// Limits of the audiences that are kept.
const (
	maxAudiences = 64
	audienceIdle = 5 * time.Minute
)

// shared gives each set of namespaces a server of its own, with its own caches
// and a redacting agent. Pages therefore need no checks, and cannot get another
// user's data.
type shared struct {
	base  string
	login Login
	agent Agent
	pages templates

	mu        sync.Mutex
	audiences map[string]*audience
}

// audience serves the users who may see the same namespaces.
type audience struct {
	*server
	handler http.Handler
	used    time.Time
}

var basePathSyntax = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^(/[A-Za-z0-9][A-Za-z0-9._-]*)*$`)
})

func newShared(basePath string, login Login, agent Agent) (*shared, error) {
	base := strings.TrimSuffix(basePath, "/")
	if !basePathSyntax().MatchString(base) {
		return nil, fmt.Errorf("invalid base path %q: want a path such as /causeway", basePath)
	}
	pages, err := parseTemplates(base)
	return &shared{base: base, login: login, agent: agent, pages: pages, audiences: map[string]*audience{}}, err
}

func (s *shared) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range s.audiences {
		a.close()
	}
}

func (s *shared) handler() http.Handler {
	pages := http.StripPrefix(s.base, http.HandlerFunc(s.servePage))
	return guardShared(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch p := r.URL.Path; {
		case s.base != "" && p == s.base:
			http.Redirect(w, r, s.base+"/", http.StatusFound)
		case !strings.HasPrefix(p, s.base+"/"):
			// A redirect would loop behind a proxy that removes the base path.
			http.Error(w, "The UI is at "+s.base+"/. A proxy must keep that prefix.", http.StatusNotFound)
		case p != s.base+"/" && p != path.Clean(p): // ServeMux would redirect without the base path.
			http.NotFound(w, r)
		default:
			pages.ServeHTTP(w, r)
		}
	}))
}

func (s *shared) servePage(w http.ResponseWriter, r *http.Request) {
	_, v, err := admit(s.login, r)
	switch {
	case errors.Is(err, ErrLogin):
		w.Header().Set("WWW-Authenticate", `Basic realm="Causeway: the password is a Kubernetes token", charset="UTF-8"`)
		http.Error(w, "Unauthorized: "+err.Error(), http.StatusUnauthorized)
	case err != nil:
		http.Error(w, http.StatusText(api.StatusOf(err))+": "+err.Error(), api.StatusOf(err))
	default:
		s.audienceOf(v).handler.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), viewerKey{}, &v)))
	}
}

// admit rejects a user without any namespace, who would still see the nodes.
func admit(login Login, r *http.Request) (Permission, Viewer, error) {
	permission, err := login(r)
	if err != nil {
		return nil, Viewer{}, err
	}
	v, err := permission(r.Context())
	if err == nil && !v.All && len(v.Namespaces) == 0 {
		err = api.Forbidden("user %q may not list pods in any namespace: ask an administrator for a role such as view",
			v.Name)
	}
	return permission, v, err
}

// scope is equal for viewers who see the same.
func (v Viewer) scope() string {
	if v.All {
		return "all"
	}
	return fmt.Sprintf("%q", slices.Sorted(slices.Values(v.Namespaces)))
}

func (s *shared) audienceOf(v Viewer) *audience {
	s.mu.Lock()
	defer s.mu.Unlock()
	key := v.scope()
	if s.audiences[key] == nil {
		s.evict()
		agent := s.agent
		if !v.All {
			view := redact.To(v.Namespaces)
			agent.API, agent.Flows = view.Client(agent.API), view.Observer(agent.Flows)
		}
		server := serverOf([]Source{{agent}}, s.pages)
		s.audiences[key] = &audience{server: server, handler: server.handler()}
	}
	s.audiences[key].used = time.Now()
	return s.audiences[key]
}

// evict closes the idle audiences, and the least recently used one if there is no
// room. Its users get a new one with their next request.
func (s *shared) evict() {
	oldest := ""
	for key, a := range s.audiences {
		if time.Since(a.used) > audienceIdle {
			a.close()
			delete(s.audiences, key)
		} else if oldest == "" || a.used.Before(s.audiences[oldest].used) {
			oldest = key
		}
	}
	if len(s.audiences) >= maxAudiences {
		s.audiences[oldest].close()
		delete(s.audiences, oldest)
	}
}

type viewerKey struct{}

// viewerOf returns the user of a request, or nil if the UI is not shared.
func viewerOf(ctx context.Context) *Viewer {
	v, _ := ctx.Value(viewerKey{}).(*Viewer)
	return v
}

// restricted reports whether the user sees only some namespaces.
func (r *request) restricted() bool {
	v := viewerOf(r.ctx)
	return v != nil && !v.All
}
