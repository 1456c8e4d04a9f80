package proxy

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/net/netutil"

	"causeway/identity"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
	"causeway/observe/api"
)

// maxGatewayFeeds limits the connections to a proxy's feed. Each active or
// draining process has one.
const maxGatewayFeeds = 32

// role holds the settings that differ between the supervisors of the two proxies.
type role struct {
	name string
	// outageEffect describes the effect on connections while no proxy serves.
	outageEffect string
	// responseTimeout is how long a proxy may be unresponsive before it is
	// killed. syncTimeout is how long it may take to start, and backlogTimeout
	// how long connections wait for it.
	responseTimeout, syncTimeout, backlogTimeout time.Duration
	// metricsPrefix is the prefix of the metrics that it may export.
	metricsPrefix string
}

var (
	podsRole = role{
		name: "L7 proxy", outageEffect: "L7 services are balanced by connection, at L4, " +
			"and pods' DNS queries and connections under L7 policy rules fail",
		responseTimeout: proxyResponseTimeout, syncTimeout: proxySyncTimeout, backlogTimeout: proxyBacklogTimeout,
	}
	// The gateway has no fallback, so its timeouts are longer: a flood of
	// requests must not get it killed.
	gatewayRole = role{
		name: "gateway proxy", outageEffect: "connections to Gateways and Ingresses on this node fail",
		responseTimeout: 10 * time.Second, syncTimeout: 15 * time.Second, backlogTimeout: 15 * time.Second,
		metricsPrefix: "causeway_gateway_",
	}
)

// GatewaySelf returns the description of a node that is sent to the gateway
// proxy. It has no socket tags, because the datapath tags that proxy's sockets.
func GatewaySelf(n identity.Node) state.Self {
	return state.Self{
		Cluster: n.Cluster, Node: n.Name, Sources: SelfOf(n).Sources, HostIdentity: uint32(identity.Ingress),
	}
}

// GatewayFeedSocket returns the socket of the gateway proxy's feed, given the
// supervisor's directory.
func GatewayFeedSocket(dir string) string { return filepath.Join(dir, "feed", "sock") }

// ListenGatewayFeed opens a socket that only root and the gateway proxy can
// connect to. Its directory is the proxy's working directory, so it is never
// replaced.
func ListenGatewayFeed(socket string) (net.Listener, error) {
	return listenFeed(gatewayRole, socket, routing.ProxyUID)
}

func listenFeed(r role, socket string, group int) (_ net.Listener, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("opening the %s's socket: %w", r.name, err)
		}
	}()
	dir := filepath.Dir(socket)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if err := os.Remove(socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(os.Chown(socket, -1, group), os.Chmod(socket, 0o660), os.Chown(dir, -1, group),
		os.Chmod(dir, 0o710)); err != nil {
		listener.Close()
		return nil, err
	}
	return listener, nil
}

// Serve serves the feed until ctx is done, and none of the local API.
func (f *Feed) Serve(ctx context.Context, listener net.Listener) error {
	mux := http.NewServeMux()
	mux.Handle("GET "+api.PathL7Updates, f)
	if f.Gateway {
		mux.HandleFunc("GET "+state.PathOutside, f.serveOutside)
	}
	server := &http.Server{
		Handler: mux, ReadHeaderTimeout: feedTimeout, IdleTimeout: feedTimeout, MaxHeaderBytes: 4 << 10,
		BaseContext: func(net.Listener) context.Context { return ctx },
	}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.Serve(netutil.LimitListener(listener, maxGatewayFeeds)); ctx.Err() == nil {
		return fmt.Errorf("serving a proxy's feed: %w", err)
	}
	return nil
}
