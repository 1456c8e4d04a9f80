package health

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"time"

	"causeway/clustermesh/table"
	"causeway/internal/helmvalues"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/k8s/watch"
)

const (
	// DefaultAddress is the address of kube-proxy's health endpoint.
	DefaultAddress = ":10256"
	// healthzOff is the setting that disables the endpoint.
	healthzOff = "off"
	// healthzTimeout is how long a change may remain unapplied before the node
	// is unhealthy, as in kube-proxy.
	healthzTimeout = time.Minute
)

// Node replaces kube-proxy's health endpoint, which reports whether the node
// accepts service traffic. Several cloud load balancers probe it for services
// with externalTrafficPolicy Cluster.
type Node struct {
	address string
	tables  *table.Tables
	// synced is closed when the tables have all services. node returns the
	// node's state in Kubernetes.
	synced <-chan struct{}
	node   func() (watch.OwnNode, bool)
	saved  *Answers
	log    *slog.Logger

	// failure is why the endpoint is unavailable.
	failure problem.Failure
}

// NewNode returns a node health server for the given address.
func NewNode(address string, tables *table.Tables, source *watch.Source, saved *Answers, log *slog.Logger) *Node {
	return &Node{
		address: address, tables: tables, synced: source.Synced(), node: source.OwnNode, saved: saved, log: log,
	}
}

// CheckAddress validates the kubernetes.healthz setting.
func CheckAddress(address string) error {
	if address == healthzOff {
		return nil
	}
	host, port, err := net.SplitHostPort(address)
	if err == nil && host != "" {
		_, err = netip.ParseAddr(host)
	}
	if number, err2 := strconv.ParseUint(port, 10, 16); err != nil || err2 != nil || number == 0 {
		return fmt.Errorf(
			"kubernetes.healthz %q: want an address and port such as 172.29.1.11:10256, only a port such as %s, or %s",
			address, DefaultAddress, healthzOff)
	}
	return nil
}

// Run serves until ctx is done. It can then be called again.
func (p *Node) Run(ctx context.Context) error {
	if p.address == healthzOff {
		return nil
	}
	defer p.setListenError(nil)
	for {
		listener, err := net.Listen("tcp", p.address)
		p.setListenError(err)
		if err == nil {
			return p.serve(ctx, listener)
		}
		select {
		case <-time.After(healthCheckRetry):
		case <-ctx.Done():
			return nil
		}
	}
}

func (p *Node) serve(ctx context.Context, listener net.Listener) error {
	server := &http.Server{Handler: p.handler(), ReadTimeout: healthCheckTimeout, WriteTimeout: healthCheckTimeout}
	defer context.AfterFunc(ctx, func() { server.Close() })()
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve load balancer health checks on %s: %w", p.address, err)
	}
	return nil
}

// setListenError records a listen error, or clears it if err is nil.
func (p *Node) setListenError(err error) {
	before := p.failure.Set(err)
	if err != nil && (before == nil || before.Error() != err.Error()) {
		p.log.Error(p.listenProblem(err).Message())
	}
}

func (p *Node) listenProblem(err error) problem.Problem {
	return problem.New(problem.Listen, "cannot serve load balancer health checks on %s: %v", p.address, err).
		Advise("free the port, or choose another with ").
		WithUpgrade(helmvalues.Option("healthz-port", "10266"), " (kubernetes.healthz in the agent's configuration)").
		About(problem.Object, "kubernetes.healthz")
}

// Problems explains why the health endpoint is unavailable, if it is.
func (p *Node) Problems() problem.List { return p.failure.Report(p.listenProblem) }

// proxyHealthResponse has the same format as kube-proxy's response.
type proxyHealthResponse struct {
	LastUpdated  time.Time `json:"lastUpdated"`
	CurrentTime  time.Time `json:"currentTime"`
	NodeEligible *bool     `json:"nodeEligible,omitempty"`
	Healthy      bool      `json:"healthy"`
}

func (p *Node) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/livez", func(w http.ResponseWriter, _ *http.Request) {
		health := p.health()
		p.respond(w, health, health.Healthy)
	})
	mux.HandleFunc("/healthz", func(w http.ResponseWriter, _ *http.Request) {
		health := p.health()
		eligible := p.eligible()
		health.NodeEligible = &eligible
		p.respond(w, health, health.Healthy && eligible)
	})
	return mux
}

func (p *Node) respond(w http.ResponseWriter, health proxyHealthResponse, healthy bool) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if !healthy {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	_ = json.NewEncoder(w).Encode(health) // fails only if the client is gone
}

// health reports whether the kernel is up to date with the services, within
// healthzTimeout. Before they are synced, the node is healthy if a previous
// agent left it so.
func (p *Node) health() proxyHealthResponse {
	now := time.Now()
	health := proxyHealthResponse{LastUpdated: now, CurrentTime: now, Healthy: true}
	if !wait.IsClosed(p.synced) {
		_, health.Healthy = p.saved.get(nodeKey)
		return health
	}
	for row := range p.tables.Frontends.Unapplied(p.tables.DB.ReadTxn()) {
		if s := row.Status(); s.Kind == table.Pending && s.At.Before(health.LastUpdated) {
			health.LastUpdated = s.At
		}
	}
	health.Healthy = now.Sub(health.LastUpdated) < healthzTimeout
	if health.Healthy {
		health.LastUpdated = now
		p.saved.set(nodeKey, savedResponse{})
	}
	return health
}

// eligible reports whether the node is staying. It is false if the Node is
// deleted, or about to be deleted by an autoscaler.
func (p *Node) eligible() bool {
	node, known := p.node()
	return !known || (node.There && !node.Leaving)
}
