package health

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/internal/l4"
	"causeway/internal/problem"
	"causeway/lb"
	"causeway/lb/routing"
)

// Gateways serves the healthCheckNodePort of the Services that are generated for
// Gateways and Ingresses. kube-proxy ignores those, so it runs in chained mode too.
// It saves no responses, because the rows and the proxy outlive the agent.
type Gateways struct {
	checks *Checks
	// proxied holds the Services that need the gateway proxy.
	proxied atomic.Pointer[map[lb.Name]bool]
}

// NewGateways returns the health checks of Gateways. serving reports whether the
// node's gateway proxy accepts connections.
func NewGateways(tables *table.Tables, serving func() bool, log *slog.Logger) *Gateways {
	g := &Gateways{checks: newChecks(tables, log)}
	g.checks.backends = func(name lb.Name, _ uint16) int {
		if (*g.proxied.Load())[name] && !serving() {
			return 0
		}
		return 1
	}
	return g
}

// Run serves until ctx is done.
func (g *Gateways) Run(ctx context.Context) error {
	h := g.checks
	defer h.servers.Wait()
	defer h.close()
	ignore := func(statedb.ReadTxn, *routing.Gateway, bool) error { return nil }
	follow := table.NewFollow(h.tables, table.Each(h.tables.Gateways, ignore))
	return follow.Run(ctx, func(read statedb.ReadTxn) (time.Time, error) {
		clear(h.wanted)
		proxied := map[lb.Name]bool{}
		for row := range h.tables.Gateways.All(read) {
			if c := row.Object.HealthCheck; c.Port != 0 {
				h.wanted[c.Service], proxied[c.Service] = c.Port, row.Object.Serves(l4.TCP)
			}
		}
		g.proxied.Store(&proxied)
		return h.reconcile(read)
	})
}

// Problems describes the ports that could not be opened.
func (g *Gateways) Problems() problem.List { return g.checks.Problems() }
