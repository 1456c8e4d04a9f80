package agent

import (
	"context"
	"net"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/agent/api"
	"causeway/agent/internal/inspectkeys"
	"causeway/agent/proxy"
	"causeway/internal/trust/inspection"
	"causeway/internal/trust/inspection/keyservice"
)

// inspectionParts get the keys for TLS inspection to the pods' proxy.
type inspectionParts struct {
	keys *inspectkeys.Keeper
	// store is nil with Kubernetes.
	store *inspectkeys.Store
	// feed is the proxy's own socket. It is nil if that could not be opened.
	feed net.Listener
}

func (a *agent) setupInspection() {
	var source inspection.Source
	switch {
	case a.kubernetes == nil:
		a.inspection.store = &inspectkeys.Store{Etcd: a.own().Store, Cluster: a.cfg.Cluster.Name, Node: a.cfg.Node.Name}
		source = a.inspection.store
	case a.nodeAPI != nil:
		source = keyservice.Client{Conn: a.nodeAPI}
	}
	a.inspection.keys = inspectkeys.New(source, a.log)
	if store := a.inspection.store; store != nil {
		store.Rules = a.inspection.keys.Rules
	}
}

// openProxyFeed returns the socket from which the pods' proxy reads its state. A
// node that cannot open the proxy's own serves all but keys on the local API.
func (a *agent) openProxyFeed() (socket string) {
	socket, listener, err := proxy.ListenPodsFeed(a.cfg.proxyDir())
	if err == nil {
		a.inspection.feed = listener
		return socket
	}
	a.reconcilers.AskAs(api.ProblemPolicy, func() []string {
		if len(a.inspection.keys.Rules()) == 0 {
			return nil
		}
		return []string{"this node cannot inspect TLS: " + err.Error() + "; fix that and restart the agent"}
	})
	return a.cfg.Socket
}

func (a *agent) startInspection(ctx context.Context, tasks *errgroup.Group) {
	in := a.inspection
	tasks.Go(func() error { in.keys.Run(ctx); return nil })
	if in.store != nil {
		tasks.Go(func() error { in.store.Watch(ctx, in.keys.Refresh); return nil })
	}
	if in.feed != nil {
		feed := a.l7Feed(time.Now())
		feed.Keys = in.keys
		tasks.Go(func() error { return feed.Serve(ctx, in.feed) })
	}
}
