package agent

import (
	"context"
	"log/slog"
	"net/http"
	"time"

	"causeway/agent/internal/pods"
	"causeway/clustermesh/gossip"
	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/tunnel/host"
)

// A shutdown waits at least until all clusters know of the drain, and at most so long that
// idle connections do not hold it up.
const minShutdownWait, maxShutdownWait = 2 * time.Second, 10 * time.Second

// shutdownPart drains a host that is about to stop. The drain is not saved, so the host
// serves again after a boot.
type shutdownPart struct {
	noClose
	log    *slog.Logger
	pods   *pods.Pods
	gossip *gossip.Gossip
}

func (p *shutdownPart) Start(_ context.Context, r *runner) error {
	r.api.AddRoute("POST "+api.PathShutdown, p.serveShutdown)
	return nil
}

func (p *shutdownPart) serveShutdown(w http.ResponseWriter, r *http.Request) {
	p.log.Info("draining this node for a shutdown")
	p.gossip.Drain(true)

	ctx, cancel := context.WithTimeout(r.Context(), maxShutdownWait)
	defer cancel()
	wait.Sleep(ctx, minShutdownWait)
	open := p.openConnections()
	for open > 0 && wait.Sleep(ctx, 250*time.Millisecond) {
		open = p.openConnections()
	}
	api.Answer(w, api.ShutdownResult{Open: open}, nil)
}

func (p *shutdownPart) openConnections() (open int) {
	for _, ep := range p.pods.Forwarders() {
		n, _ := host.ForwardedConnections(ep) // A broken forwarder has nothing to wait for.
		open += n
	}
	return open
}
