package watch

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/go-logr/logr"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/version"
	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"

	"causeway/internal/problem"
	"causeway/internal/wait"
)

// Status is the state of the API server connection.
type Status struct {
	// Connected is true if the API server responded to the last request.
	Connected bool
	// Synced is true once the Source.Synced channel is closed.
	Synced  bool
	Server  string
	Version string // Kubernetes version; "" before the first response
	// LastError is the connection error or the reason a request was rejected, if
	// any.
	LastError string
}

// unavailableAfter is how long the API server may be unresponsive before that is
// reported as a problem. A failover takes less.
const unavailableAfter = 5 * time.Second

// probeTiming configures API server health checks: the silence after which to
// probe, the interval at which to check for it, and the probe timeout. Idle
// watches send something only once a minute.
type probeTiming struct {
	idle, interval, timeout time.Duration
}

var defaultProbeTiming = probeTiming{idle: 10 * time.Second, interval: 2 * time.Second, timeout: 5 * time.Second}

// connectionMonitor tracks whether the API server responds. It is safe for
// concurrent use.
type connectionMonitor struct {
	timing       probeTiming
	mu           sync.Mutex
	started      time.Time
	lastResponse time.Time // last time any data was received
	failed       error     // why the latest request got no response, or nil
	since        time.Time // start of the failure
	version      string
	kindErrors   map[string]error // list and watch errors, by kind
}

// Status returns the state of the API server connection.
func (s *Source) Status() Status {
	c := &s.api
	c.mu.Lock()
	defer c.mu.Unlock()
	status := Status{
		Connected: c.failed == nil && !c.lastResponse.IsZero(), Synced: wait.IsClosed(s.synced), Server: s.server,
		Version: c.version,
	}
	if c.failed != nil {
		status.LastError = c.failed.Error()
	} else if kinds := slices.Sorted(maps.Keys(c.kindErrors)); len(kinds) > 0 {
		status.LastError = c.kindErrors[kinds[0]].Error()
	}
	return status
}

// Problems returns what keeps the node from reading Kubernetes.
func (s *Source) Problems() (problems problem.List) {
	status := s.Status()
	c := &s.api
	c.mu.Lock()
	since := cmp.Or(c.since, c.started)
	kindErrors := maps.Clone(c.kindErrors)
	c.mu.Unlock()
	switch {
	case since.IsZero():
		return nil // Run has not started
	case !status.Connected && time.Since(since) > unavailableAfter:
		return problem.List{problem.New(problem.Kubernetes,
			"Kubernetes: the API server %s has not responded since %s: %s; using the last known state",
			status.Server, since.UTC().Format(time.RFC3339), cmp.Or(status.LastError, "it has not been reached yet")).
			Began(since)}
	case !status.Connected:
		return nil
	}
	for _, kind := range slices.Sorted(maps.Keys(kindErrors)) {
		problems = append(problems, problem.New(problem.Kubernetes,
			"Kubernetes: %s cannot be read: %v", kind, kindErrors[kind]).
			About(problem.Object, kind))
	}
	s.mu.Lock()
	node := s.node
	known := s.nodesListed
	s.mu.Unlock()
	if known && !node {
		problems = append(problems, problem.New(problem.Kubernetes, "Kubernetes has no Node %s", s.cfg.Node).
			Fix("node.name must match this machine's Node, or its pods cannot be found"))
	}
	return problems
}

// transport wraps next to record the outcome of each request.
func (c *connectionMonitor) transport(next http.RoundTripper) http.RoundTripper {
	return roundTripper(func(r *http.Request) (*http.Response, error) {
		response, err := next.RoundTrip(r)
		if err != nil {
			if !errors.Is(err, context.Canceled) {
				c.noteFailure(err)
			}
			return response, err
		}
		c.noteResponse()
		response.Body = monitoredBody{response.Body, c}
		return response, nil
	})
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// monitoredBody records every read as contact, because a watch is one long
// response.
type monitoredBody struct {
	io.ReadCloser
	c *connectionMonitor
}

func (b monitoredBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if n > 0 {
		b.c.noteResponse()
	}
	return n, err
}

func (c *connectionMonitor) noteResponse() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastResponse = time.Now()
	c.failed = nil
	c.since = time.Time{}
}

func (c *connectionMonitor) noteFailure(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failed == nil {
		c.since = time.Now()
	}
	c.failed = err
}

// noteKind records the result of starting a list or watch. An expired watch is not
// an error, because the reflector relists. Neither is a kind that is not installed.
func (c *connectionMonitor) noteKind(kind string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case err == nil, apierrors.IsNotFound(err):
		delete(c.kindErrors, kind)
	case errors.Is(err, context.Canceled), apierrors.IsResourceExpired(err), apierrors.IsGone(err):
	case c.kindErrors == nil:
		c.kindErrors = map[string]error{kind: err}
	default:
		c.kindErrors[kind] = err
	}
}

// watch probes the API server when it is silent, and logs outages and
// recoveries, until ctx ends.
func (c *connectionMonitor) watch(ctx context.Context, client rest.Interface, log *slog.Logger) error {
	c.mu.Lock()
	c.started = time.Now()
	c.mu.Unlock()
	ticker := time.NewTimer(c.timing.interval)
	defer ticker.Stop()
	unavailable := false
	for {
		c.mu.Lock()
		needsProbe := c.version == "" || c.failed != nil || time.Since(c.lastResponse) > c.timing.idle
		c.mu.Unlock()
		if needsProbe {
			c.probe(ctx, client)
		}
		c.mu.Lock()
		failed := c.failed
		c.mu.Unlock()
		if unavailable != (failed != nil) && ctx.Err() == nil {
			unavailable = failed != nil
			if unavailable {
				log.Warn("the Kubernetes API server is not responding; using the last known state", "error", failed)
			} else {
				log.Info("the Kubernetes API server is responding again")
			}
		}
		select {
		case <-ticker.C:
			ticker.Reset(wait.Aligned(c.timing.interval))
		case <-ctx.Done():
			return nil
		}
	}
}

// probe probes /version, which needs no permissions.
func (c *connectionMonitor) probe(ctx context.Context, client rest.Interface) {
	ctx, cancel := context.WithTimeout(ctx, c.timing.timeout)
	defer cancel()
	data, err := client.Get().AbsPath("/version").MaxRetries(0).Do(ctx).Raw()
	var info version.Info
	if err != nil || json.Unmarshal(data, &info) != nil {
		return // transport records the outcome
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.version = info.GitVersion
}

// debugHandler is a log handler that demotes client-go's messages to debug level,
// because Status reports the same problems more concisely. It drops more
// verbose messages, such as request bodies.
type debugHandler struct{ slog.Handler }

// withDebugLogging returns a context in which client-go logs through debugHandler.
func (s *Source) withDebugLogging(ctx context.Context) context.Context {
	return klog.NewContext(ctx, logr.FromSlogHandler(debugHandler{s.cfg.Log.Handler()}))
}

func (q debugHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelDebug && q.Handler.Enabled(ctx, slog.LevelDebug)
}

func (q debugHandler) Handle(ctx context.Context, r slog.Record) error {
	if !q.Enabled(ctx, r.Level) {
		return nil // logr does not call Enabled for errors.
	}
	r.Level = slog.LevelDebug
	return q.Handler.Handle(ctx, r)
}

func (q debugHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return debugHandler{q.Handler.WithAttrs(attrs)}
}
func (q debugHandler) WithGroup(name string) slog.Handler {
	return debugHandler{q.Handler.WithGroup(name)}
}
