// Package health serves load balancer health checks, which report whether this
// node is healthy and whether it has backends for a service.
//
// It owns the HTTP servers and the file of saved responses. It reads the service,
// backend and gateway tables and must not write to any table.
package health

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/lb"
)

const (
	// healthCheckRetry is the retry interval for a port that could not be
	// opened.
	healthCheckRetry = 5 * time.Second
	// healthCheckTimeout limits reading a request and writing its response.
	healthCheckTimeout = 5 * time.Second
)

// Checks serves HTTP on the healthCheckNodePort of each of this cluster's
// services with externalTrafficPolicy Local, so that load balancers pick nodes
// that have backends. See also [KubeProxy].
type Checks struct {
	tables  *table.Tables
	cluster string
	node    string
	// listen opens a TCP port of the node.
	listen func(port uint16) (net.Listener, error)
	// synced is closed when the tables have all services and backends. Until
	// then, the previous agent's ports and responses are served.
	synced <-chan struct{}
	saved  *Answers
	log    *slog.Logger
	// backends returns the number that a service's port reports.
	backends func(name lb.Name, port uint16) int

	// wanted holds each service's port, and open the running servers.
	wanted  map[lb.Name]uint16
	open    map[lb.Name]*healthCheck
	servers sync.WaitGroup

	// failed explains why ports could not be opened.
	failed problem.Latest
}

// healthCheck is the server of one service.
type healthCheck struct {
	port   uint16
	server *http.Server
}

// New returns the service health checks. The caller closes synced once the
// tables hold all services. saved holds the previous agent's responses.
func New(
	tables *table.Tables, self identity.NodeName, synced <-chan struct{}, saved *Answers, log *slog.Logger,
) *Checks {
	h := newChecks(tables, log)
	h.cluster = self.Cluster
	h.node = self.Node
	h.synced = synced
	h.saved = saved
	h.backends = h.countPods
	return h
}

func newChecks(tables *table.Tables, log *slog.Logger) *Checks {
	return &Checks{
		tables: tables, log: log,
		listen: func(port uint16) (net.Listener, error) { return net.Listen("tcp", ":"+strconv.Itoa(int(port))) },
		wanted: map[lb.Name]uint16{}, open: map[lb.Name]*healthCheck{},
	}
}

// Run serves until ctx is done. It can then be called again.
func (h *Checks) Run(ctx context.Context) error {
	defer h.servers.Wait()
	defer h.close()
	if !h.resume(ctx) {
		return nil
	}
	follow := table.NewFollow(h.tables,
		table.Each(h.tables.Services, func(_ statedb.ReadTxn, s lb.Service, gone bool) error {
			if s.Cluster == h.cluster {
				h.setWanted(s, gone)
			}
			return nil
		}))
	return follow.Run(ctx, h.reconcile)
}

func (h *Checks) reconcile(statedb.ReadTxn) (retryAt time.Time, err error) {
	if !h.step() {
		retryAt = time.Now().Add(healthCheckRetry)
	}
	return retryAt, nil
}

// resume serves the previous agent's ports until the tables are synced. It
// returns false if ctx is done first.
func (h *Checks) resume(ctx context.Context) bool {
	for key, saved := range h.saved.all() {
		if namespace, name, ok := strings.Cut(key, "/"); ok && saved.Port != 0 {
			h.wanted[lb.Name{Namespace: namespace, Name: name}] = saved.Port
		}
	}
	h.step()
	select {
	case <-h.synced:
	case <-ctx.Done():
		return false
	}
	read := h.tables.DB.ReadTxn()
	for name := range h.wanted {
		if _, _, ok := h.tables.Services.Get(read, h.tables.Services.ByKey(h.cluster+"/"+name.String())); !ok {
			delete(h.wanted, name)
			h.saved.forget(name.String())
		}
	}
	return true
}

// close stops all servers, but keeps their saved responses.
func (h *Checks) close() {
	for _, check := range h.open {
		check.server.Close()
	}
	clear(h.open)
	h.failed.Set()
}

// setWanted records the service's desired port.
func (h *Checks) setWanted(s lb.Service, deleted bool) {
	if deleted || s.HealthCheckNodePort == 0 {
		delete(h.wanted, s.Name)
		h.saved.forget(s.Name.String())
		return
	}
	h.wanted[s.Name] = s.HealthCheckNodePort
}

// step closes the ports that are no longer wanted and then opens the missing
// ones, because a port may have moved to another service. It reports whether
// all are open.
func (h *Checks) step() bool {
	for name, check := range h.open {
		if h.wanted[name] != check.port {
			check.server.Close() // connected clients will retry
			delete(h.open, name)
		}
	}
	var failed problem.List
	for name, port := range h.wanted {
		if h.open[name] != nil {
			continue
		}
		listener, err := h.listen(port)
		if err != nil {
			failed = append(failed, problem.New(problem.Listen,
				"cannot serve health checks for service %s, so load balancers will not send it traffic "+
					"through this node", name).
				Fix("free port %d: %v", port, err).
				About(problem.Service, name))
			continue
		}
		h.serve(name, port, listener)
	}

	logged := h.failed.Problems().Messages()
	for _, message := range failed.Messages() {
		if !slices.Contains(logged, message) {
			h.log.Error(message)
		}
	}
	h.failed.Set(failed.Sorted()...)
	return len(failed) == 0
}

// Problems describes the ports that could not be opened.
func (h *Checks) Problems() problem.List { return h.failed.Problems() }

func (h *Checks) serve(name lb.Name, port uint16, listener net.Listener) {
	check := &healthCheck{port: port, server: &http.Server{
		Handler:     http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { h.respond(w, name, port) }),
		ReadTimeout: healthCheckTimeout, WriteTimeout: healthCheckTimeout,
	}}
	h.open[name] = check
	h.servers.Go(func() {
		if err := check.server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			h.log.Error("service health check server stopped; restart the agent",
				"service", name, "port", port, "error", err)
		}
	})
}

// healthCheckResponse has the same format as kube-proxy's response.
type healthCheckResponse struct {
	Service             lb.Name `json:"service"`
	LocalEndpoints      int     `json:"localEndpoints"`
	ServiceProxyHealthy bool    `json:"serviceProxyHealthy"`
}

// respond responds to any request with 200 if the node has a backend that
// accepts new connections, and otherwise with 503.
func (h *Checks) respond(w http.ResponseWriter, name lb.Name, port uint16) {
	n := h.backends(name, port)
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("X-Load-Balancing-Endpoint-Weight", strconv.Itoa(n))
	if n == 0 {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	// Encode fails only if the client is gone.
	_ = json.NewEncoder(w).Encode(healthCheckResponse{Service: name, LocalEndpoints: n, ServiceProxyHealthy: true})
}

// countPods returns the saved number until the tables are synced.
func (h *Checks) countPods(name lb.Name, port uint16) int {
	if !wait.IsClosed(h.synced) {
		saved, _ := h.saved.get(name.String())
		return saved.Endpoints
	}
	n := localBackends(h.tables.BackendsOf(h.tables.DB.ReadTxn(), name), h.cluster, h.node)
	h.saved.set(name.String(), savedResponse{Port: port, Endpoints: n})
	return n
}

// localBackends counts a node's pods among the backends that accept new
// connections. A pod with two addresses counts once.
func localBackends(backends []lb.Backend, cluster, node string) int {
	pods := make(map[string]struct{})
	for _, b := range backends {
		if b.Cluster != cluster || b.Node != node || b.Terminating {
			continue
		}
		if b.Endpoint != "" {
			pods[b.Endpoint] = struct{}{}
		} else {
			pods[b.Address.String()] = struct{}{}
		}
	}
	return len(pods)
}
