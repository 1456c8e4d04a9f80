package l7

import (
	"context"
	"encoding/json"
	"net/http"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"causeway/lb"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/filter"
	"causeway/lb/l7/internal/observe"
	"causeway/lb/l7/state"
	"causeway/lb/routing/proxyrecord"
)

// adminAPI implements the calls of the admin socket, which state/report.go lists.
type adminAPI struct {
	version   string
	gateway   bool
	started   time.Time
	heapLimit int64

	table       *balance.Table
	filters     *filter.Filters
	feed        *feed
	observer    *observe.Observer
	records     *proxyrecord.Buffer
	accessLog   *observe.AccessLog // may be nil
	upstreams   *upstreams
	connections func() int64
	resources   func() (sockets, queries state.Usage)
	drain       *drainSignal
	aborted     <-chan struct{} // closed when the remaining connections are aborted
}

func (a *adminAPI) handler() http.Handler {
	registry := prometheus.NewRegistry()
	connections := prometheus.GaugeOpts{
		Name: "causeway_l7_connections", Help: "Open client connections.",
	}
	goroutines := prometheus.GaugeOpts{
		Name: "causeway_l7_goroutines", Help: "Goroutines of the L7 proxy.",
	}
	if a.gateway {
		goroutines = prometheus.GaugeOpts{
			Name: "causeway_gateway_goroutines", Help: "Goroutines of the gateway proxy.",
		}
		connections = prometheus.GaugeOpts{
			Name: "causeway_gateway_connections", Help: "Open client connections.",
		}
	}

	registry.MustRegister(a.observer,
		prometheus.NewGaugeFunc(goroutines, func() float64 { return float64(runtime.NumGoroutine()) }),
		prometheus.NewGaugeFunc(connections, func() float64 { return float64(a.connections()) }))
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/proxy", func(w http.ResponseWriter, _ *http.Request) { writeJSON(w, a.status()) })
	mux.HandleFunc("GET /v1/ports", func(w http.ResponseWriter, _ *http.Request) { writeJSON(w, a.portStatus()) })
	mux.HandleFunc("GET /v1/tap", a.tap)
	mux.HandleFunc("GET "+proxyrecord.Path, stream("application/octet-stream", a.records.Send))
	if a.accessLog != nil {
		mux.HandleFunc("GET "+state.AccessLogPath, stream("application/x-ndjson", a.accessLog.Send))
	}

	mux.HandleFunc("POST /v1/drain", func(w http.ResponseWriter, _ *http.Request) {
		a.drain.start()
		writeJSON(w, a.status())
	})
	mux.HandleFunc("POST /v1/end-keep-alive", func(w http.ResponseWriter, _ *http.Request) {
		a.drain.endKeepAlive()
		writeJSON(w, a.status())
	})
	mux.HandleFunc("POST "+state.ResetPath, a.resetDead)
	mux.HandleFunc("POST "+state.FailbackPath, a.failBack)
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{EnableOpenMetrics: true}))
	return mux
}

func writeJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	json.NewEncoder(w).Encode(v) //nolint:errcheck // It fails only if the client is gone.
}

func (a *adminAPI) status() state.ProxyStatus {
	s := state.ProxyStatus{
		PID: os.Getpid(), Version: a.version, Started: a.started, Draining: a.drain.isStarted(),
		Connections: int(a.connections()), InFlight: a.observer.InFlight(), HeapLimit: a.heapLimit,
	}
	select {
	case <-a.drain.closing:
		if !s.Draining { // After an interrupted uninstall, the next agent must replace it.
			s.Version += "+closing"
		}
	default:
	}
	s.Sockets, s.Queries = a.resources()
	var problem string
	s.Synced, problem = a.feed.status()
	if problem != "" {
		s.Problems = append(s.Problems, problem)
	}
	s.Problems = slices.Concat(s.Problems, a.filters.Problems().Messages(), a.table.Problems().Messages())
	s.Failovers = a.table.Failovers().Messages()
	return s
}

func (a *adminAPI) portStatus() []state.PortStatus {
	frontends, _ := a.feed.all()
	list := []state.PortStatus{}
	for _, port := range a.table.Ports() {
		s := state.PortStatus{
			Route: *port.Route(), Frontends: frontends[port.Key()],
			Backends: []state.BackendStatus{},
			Stats:    a.observer.Stats(port),
		}
		s.Shares, s.Reason, s.Code = port.SharesWithCode()
		s.Failing = port.FailingClusters()
		for _, e := range port.Endpoints() {
			s.Backends = append(s.Backends, a.backendStatus(e))
		}
		list = append(list, s)
	}
	return list
}

func (a *adminAPI) backendStatus(e *balance.Endpoint) state.BackendStatus {
	h := e.Health()
	s := state.BackendStatus{
		Target: *e.Target(), Unhealthy: h.Unhealthy, Reason: h.Reason, Ejected: h.Ejected,
		InFlight: e.InFlight(), Ejections: h.Ejections, Failing: h.Failing,
	}
	s.Requests, s.Failures = a.observer.Backend(e)
	return s
}

// tap streams a service's requests until the reader disconnects. Records that
// are read too slowly are dropped, and counted in the trailer Dropped.
func (a *adminAPI) tap(w http.ResponseWriter, r *http.Request) {
	namespace, name, ok := strings.Cut(r.FormValue("service"), "/")
	percent := 100.0
	err := error(nil)
	if s := r.FormValue("sample"); s != "" {
		percent, err = strconv.ParseFloat(s, 64)
	}

	if !ok || err != nil || !(percent > 0 && percent <= 100) {
		http.Error(w, "want service=NAMESPACE/NAME, and sample as a percentage from 0 to 100", http.StatusBadRequest)
		return
	}

	tap := a.observer.Tap(lb.Name{Namespace: namespace, Name: name}, percent)
	defer a.observer.Untap(tap)
	w.Header().Set("Content-Type", "application/x-ndjson")
	w.Header().Set("Trailer", "Dropped")
	defer func() { w.Header().Set("Dropped", strconv.FormatUint(tap.Dropped(), 10)) }()
	flush := http.NewResponseController(w)
	flush.Flush() //nolint:errcheck // The next write shows it.
	encoder := json.NewEncoder(w)
	for {
		select {
		case record := <-tap.Records:
			if encoder.Encode(record) != nil || (len(tap.Records) == 0 && flush.Flush() != nil) {
				return
			}
		case <-r.Context().Done():
			return
		case <-a.aborted:
			return
		}
	}
}

// stream returns a handler that passes everything that send writes to the agent.
func stream(
	contentType string, send func(context.Context, func([]byte) error) error,
) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", contentType)
		response := http.NewResponseController(w)
		if response.Flush() != nil {
			return
		}
		// An error means that the agent is gone. The next one reconnects.
		_ = send(r.Context(), func(data []byte) error {
			if _, err := w.Write(data); err != nil {
				return err
			}
			return response.Flush()
		})
	}
}

// resetDead serves state.ResetPath. The agent decides when, so that a proxy without an
// agent resets nothing on stale information.
func (a *adminAPI) resetDead(w http.ResponseWriter, r *http.Request) {
	serveResets(w, r, a.upstreams.reset)
}

// failBack serves state.FailbackPath.
func (a *adminAPI) failBack(w http.ResponseWriter, r *http.Request) {
	serveResets(w, r, func(failbacks []state.Failback) []int {
		return a.upstreams.failBack(a.table, failbacks)
	})
}

func serveResets[Cause any](w http.ResponseWriter, r *http.Request, reset func([]Cause) []int) {
	var causes []Cause
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxLine)).Decode(&causes); err != nil {
		http.Error(w, "want a JSON list of outages or failbacks: "+err.Error(), http.StatusBadRequest)
		return
	}
	writeJSON(w, reset(causes))
}
