package peernet

import (
	"context"
	"net"

	"causeway/clustermesh/peering/peercheck"
	"causeway/internal/wait/rtt"
	"causeway/tunnel/transit"
)

// proxyFor returns the HTTP proxy through which a transit port is dialed, or nil.
func (n *Network) proxyFor(ctx context.Context, endpoint string) (*transit.Proxy, error) {
	proxy, err := n.proxy(ctx)
	if err != nil || !proxy.Covers(endpoint) {
		return nil, err
	}
	return proxy, nil
}

// openGuest is the default for DialGuest.
func (n *Network) openGuest(ctx context.Context, endpoint string, key []byte) (net.Conn, error) {
	proxy, err := n.proxyFor(ctx, endpoint)
	if err != nil {
		return nil, err
	} else if proxy == nil {
		return transit.DialGuest(ctx, endpoint, key)
	}
	return proxy.DialGuest(ctx, endpoint, key)
}

// connectThrough is connect for a transit port behind a proxy.
func (p Probe) connectThrough(ctx context.Context, proxy *transit.Proxy) (conn net.Conn, err error) {
	err = p.Step(ctx, peercheck.CheckTCP, rtt.Timeout(probeTimeout, p.RTT, 1), func(ctx context.Context) (string, error) {
		conn, err = proxy.Dial(ctx, p.endpoint)
		return "connected through the HTTP proxy " + proxy.URL, err
	})
	return conn, err
}
