package k8s

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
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

// awayAfter is how long the API server may be unresponsive before that is
// reported as a problem. A failover takes less.
const awayAfter = 5 * time.Second

// pace configures API server health checks: the silence after which to probe,
// the interval at which to check for it, and the probe timeout. Idle watches
// send something only once a minute.
type pace struct {
	quiet, look, answer time.Duration
}

var usualPace = pace{quiet: 10 * time.Second, look: 2 * time.Second, answer: 5 * time.Second}

// contact tracks whether the API server responds. It is safe for concurrent use.
type contact struct {
	pace     pace
	mu       sync.Mutex
	started  time.Time
	answered time.Time // last time any data was received
	failed   error     // why the latest request got no response, or nil
	since    time.Time // start of the failure
	version  string
	refused  map[string]error // list and watch errors, by kind
}

// Status returns the state of the API server connection.
func (s *Source) Status() Status {
	c := &s.api
	c.mu.Lock()
	defer c.mu.Unlock()
	status := Status{
		Connected: c.failed == nil && !c.answered.IsZero(), Synced: closed(s.synced), Server: s.server,
		Version: c.version,
	}
	if c.failed != nil {
		status.LastError = c.failed.Error()
	} else if kinds := slices.Sorted(maps.Keys(c.refused)); len(kinds) > 0 {
		status.LastError = c.refused[kinds[0]].Error()
	}
	return status
}

// Problems returns the current problems, one sentence each.
func (s *Source) Problems() (problems []string) {
	status := s.Status()
	c := &s.api
	c.mu.Lock()
	since, refused := cmp.Or(c.since, c.started), maps.Clone(c.refused)
	c.mu.Unlock()
	switch {
	case since.IsZero():
		return nil // Run has not started
	case !status.Connected && time.Since(since) > awayAfter:
		return []string{fmt.Sprintf("Kubernetes: the API server %s has not responded since %s: %s; using the last known state",
			status.Server, since.UTC().Format(time.RFC3339), cmp.Or(status.LastError, "it has not been reached yet"))}
	case !status.Connected:
		return nil
	}
	for _, kind := range slices.Sorted(maps.Keys(refused)) {
		problems = append(problems, fmt.Sprintf("Kubernetes: %s cannot be read: %v", kind, refused[kind]))
	}
	s.mu.Lock()
	node, known := s.node, s.nodesListed
	s.mu.Unlock()
	if known && !node {
		problems = append(problems, fmt.Sprintf("Kubernetes has no Node %s: node.name must match this machine's Node, or its pods cannot be found", s.cfg.Node))
	}
	return problems
}

// transport wraps next to record the outcome of each request.
func (c *contact) transport(next http.RoundTripper) http.RoundTripper {
	return roundTripper(func(r *http.Request) (*http.Response, error) {
		response, err := next.RoundTrip(r)
		if err != nil {
			if !errors.Is(err, context.Canceled) {
				c.noteFailure(err)
			}
			return response, err
		}
		c.noteAnswer()
		response.Body = body{response.Body, c}
		return response, nil
	})
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// body records every read as contact, because a watch is one long response.
type body struct {
	io.ReadCloser
	c *contact
}

func (b body) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if n > 0 {
		b.c.noteAnswer()
	}
	return n, err
}

func (c *contact) noteAnswer() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.answered, c.failed, c.since = time.Now(), nil, time.Time{}
}

func (c *contact) noteFailure(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failed == nil {
		c.since = time.Now()
	}
	c.failed = err
}

// noteKind records the result of starting a list or watch. An expired watch is not
// an error, because the reflector relists. Neither is a kind that is not installed.
func (c *contact) noteKind(kind string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case err == nil, apierrors.IsNotFound(err):
		delete(c.refused, kind)
	case errors.Is(err, context.Canceled), apierrors.IsResourceExpired(err), apierrors.IsGone(err):
	case c.refused == nil:
		c.refused = map[string]error{kind: err}
	default:
		c.refused[kind] = err
	}
}

// watch probes the API server when it is silent, and logs outages and
// recoveries, until ctx ends.
func (c *contact) watch(ctx context.Context, client rest.Interface, log *slog.Logger) error {
	c.mu.Lock()
	c.started = time.Now()
	c.mu.Unlock()
	look := time.NewTicker(c.pace.look)
	defer look.Stop()
	away := false
	for {
		c.mu.Lock()
		ask := c.version == "" || c.failed != nil || time.Since(c.answered) > c.pace.quiet
		c.mu.Unlock()
		if ask {
			c.ask(ctx, client)
		}
		c.mu.Lock()
		failed := c.failed
		c.mu.Unlock()
		if away != (failed != nil) && ctx.Err() == nil {
			if away = failed != nil; away {
				log.Warn("the Kubernetes API server is not responding; using the last known state", "error", failed)
			} else {
				log.Info("the Kubernetes API server is responding again")
			}
		}
		select {
		case <-look.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// ask probes /version, which needs no permissions.
func (c *contact) ask(ctx context.Context, client rest.Interface) {
	ctx, cancel := context.WithTimeout(ctx, c.pace.answer)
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

// quiet is a log handler that demotes client-go's messages to debug level,
// because Status reports the same problems more concisely. It drops more
// verbose messages, such as request bodies.
type quiet struct{ slog.Handler }

// quietly returns a context in which client-go logs through quiet.
func (s *Source) quietly(ctx context.Context) context.Context {
	return klog.NewContext(ctx, logr.FromSlogHandler(quiet{s.cfg.Log.Handler()}))
}

func (q quiet) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelDebug && q.Handler.Enabled(ctx, slog.LevelDebug)
}

func (q quiet) Handle(ctx context.Context, r slog.Record) error {
	if !q.Enabled(ctx, r.Level) {
		return nil // logr does not call Enabled for errors.
	}
	r.Level = slog.LevelDebug
	return q.Handler.Handle(ctx, r)
}

func (q quiet) WithAttrs(attrs []slog.Attr) slog.Handler { return quiet{q.Handler.WithAttrs(attrs)} }
func (q quiet) WithGroup(name string) slog.Handler       { return quiet{q.Handler.WithGroup(name)} }
