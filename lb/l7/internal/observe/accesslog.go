package observe

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"causeway/internal/wait"
	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
)

const (
	// accessLogBytes limits the lines that wait for a reader: about 10,000.
	accessLogBytes = 4 << 20
	// accessLogInterval is the least time between two writes, which batches lines.
	accessLogInterval = 50 * time.Millisecond
	// maxLoggedValue limits each value that a client has chosen, in bytes.
	maxLoggedValue = 512
)

// accessEntry is a line of the access log. docs/use/gateway.md lists its fields.
type accessEntry struct {
	Time      time.Time  `json:"time"`
	Type      string     `json:"type"`
	Client    netip.Addr `json:"client"`
	Pod       string     `json:"pod,omitempty"`
	Method    string     `json:"method,omitempty"`
	Host      string     `json:"host,omitempty"`
	Path      string     `json:"path,omitempty"`
	Protocol  string     `json:"protocol"`
	Status    int        `json:"status"`
	GRPC      *int       `json:"grpc,omitempty"`
	In        int64      `json:"bytesIn"`
	Out       int64      `json:"bytesOut"`
	Duration  float64    `json:"durationMs"`
	Gateway   string     `json:"gateway,omitempty"`
	Route     string     `json:"route,omitempty"`
	Rule      string     `json:"rule,omitempty"`
	Service   string     `json:"service,omitempty"`
	Backend   string     `json:"backend,omitempty"`
	Cluster   string     `json:"cluster,omitempty"`
	Retries   int        `json:"retries,omitempty"`
	Reason    string     `json:"reason,omitempty"`
	UserAgent string     `json:"userAgent,omitempty"`
	Referrer  string     `json:"referrer,omitempty"`
	RequestID string     `json:"requestID,omitempty"`
	TraceID   string     `json:"traceID,omitempty"`
}

func (o *Observer) accessEntry(r *exchange.Record) accessEntry {
	t := record(r)
	e := accessEntry{
		Time: r.Began.UTC(), Type: "access", Client: r.Client.Address.Addr(),
		Pod:    r.Client.Pod.Endpoint,
		Method: clip(t.Method), Host: clip(t.Host), Path: t.Path, Protocol: t.Protocol,
		Status: t.Status, GRPC: t.GRPC,
		In: t.In, Out: t.Out, Duration: t.Took, Route: t.Route, Rule: t.Rule,
		Backend: t.Backend, Cluster: t.Cluster,
		Retries: t.Retries, Reason: t.Local, TraceID: t.Trace,
	}
	if r.Client.Server == nil && (!o.cfg.Gateway || o.serviceOf(r).Name != "") {
		e.Service = t.Service
	}
	if route, _ := routeOf(r); route != nil && route.parent.Kind != routing.KindService {
		e.Gateway = t.Parent
	}

	if f, ok := r.Route.(*Forwarded); ok {
		e.UserAgent = f.userAgent
		e.Referrer = f.referrer
		e.RequestID = f.requestID
		if f.Client.IsValid() {
			e.Client = f.Client
		}
	}
	return e
}

// Annotate adds the headers that the access log shows to a complete plan. The
// engines no longer have them when a request ends.
//
// The request ID is the one that a filter has set, or else the client's X-Request-ID.
func (o *Observer) Annotate(m exchange.Request, plan *exchange.Plan) {
	if o.cfg.Lines == nil {
		return
	}

	f, ok := plan.Route.(*Forwarded)
	if !ok {
		f = new(Forwarded)
		f.Route, _ = plan.Route.(*Route)
		plan.Route = f
	}

	f.userAgent, f.referrer = clipBytes(m.Field("user-agent")), referrer(m.Field("referer"))
	f.requestID = plan.RequestID
	if f.requestID == "" {
		f.requestID = clipBytes(m.Field("x-request-id"))
	}
}

// referrer returns a URL without the parts that may hold credentials: user,
// path parameters, query and fragment.
func referrer(url []byte) string {
	if end := bytes.IndexAny(url, "?#"); end >= 0 {
		url = url[:end]
	}
	scheme, rest, absolute := bytes.Cut(url, []byte("//"))
	if !absolute || bytes.ContainsAny(scheme, "/;@") {
		return clip(path(url))
	}
	authority, _, _ := bytes.Cut(rest, []byte("/"))
	return clip(string(scheme) + "//" + host(authority) + path(rest[len(authority):]))
}

func clipBytes(b []byte) string { return string(b[:min(len(b), maxLoggedValue)]) }
func clip(s string) string      { return s[:min(len(s), maxLoggedValue)] }

// AccessLog holds a proxy's JSON lines until the agent reads them. Lines that do
// not fit are dropped and counted, so that no request waits for a reader.
type AccessLog struct {
	dropped atomic.Uint64
	full    atomic.Bool // spares the encoding; written with mu held

	mu    sync.Mutex
	lines []byte
	// reported is the part of dropped that a line has reported.
	reported uint64

	added, closed chan struct{}
	sending       chan struct{} // holds a token while Send runs
}

// NewAccessLog returns an empty log.
func NewAccessLog() *AccessLog {
	return &AccessLog{
		added: make(chan struct{}, 1), closed: make(chan struct{}),
		sending: make(chan struct{}, 1),
	}
}

func (o *Observer) addLine(r *exchange.Record) {
	l := o.cfg.Lines
	if l.full.Load() {
		l.dropped.Add(1)
		return
	}

	line, _ := json.Marshal(o.accessEntry(r)) // Every value can be encoded.
	l.mu.Lock()
	l.lines = append(append(l.lines, line...), '\n')
	l.full.Store(len(l.lines) >= accessLogBytes)
	l.mu.Unlock()

	wait.Notify(l.added)
}

// take empties the log. The last line reports any that were dropped.
func (l *AccessLog) take() []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	lines := l.lines
	l.lines = nil
	l.full.Store(false)
	if dropped := l.dropped.Load(); dropped > l.reported {
		lines = fmt.Appendf(lines, `{"time":%q,"type":"access-dropped","count":%d}`+"\n",
			time.Now().UTC().Format(time.RFC3339Nano), dropped-l.reported)
		l.reported = dropped
	}
	return lines
}

// Send writes whole lines until ctx ends, write fails or the log is closed. A
// second call waits for the first to return.
func (l *AccessLog) Send(ctx context.Context, write func(lines []byte) error) error {
	select {
	case l.sending <- struct{}{}:
		defer func() { <-l.sending }()
	case <-ctx.Done():
		return ctx.Err()
	}
	for last := false; ctx.Err() == nil; {
		if lines := l.take(); len(lines) > 0 {
			if err := write(lines); err != nil {
				l.dropped.Add(uint64(bytes.Count(lines, []byte("\n"))))
				return err
			}
		}
		if last {
			return nil
		}
		wait.Sleep(ctx, accessLogInterval)
		select {
		case <-l.added:
		case <-l.closed:
			last = true
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

// Close gives a running Send a moment to write the last lines. A nil log has none.
func (l *AccessLog) Close() {
	if l == nil {
		return
	}
	close(l.closed)
	select {
	case l.sending <- struct{}{}:
	case <-time.After(10 * accessLogInterval):
	}
}
