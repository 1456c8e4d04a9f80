package peering

import (
	"context"
	"errors"
	"net"
	"time"

	"causeway/internal/wait/rtt"
	"causeway/tunnel/transit"
)

// transitProxy returns the HTTP proxy for transit ports, or nil.
func (c *Config) transitProxy() *transit.Proxy {
	if c.TransitProxy == nil {
		return nil
	}
	return c.TransitProxy()
}

// transitProxyOf returns the HTTP proxy that the cluster's agents use, or nil. A CA
// holder has no setting of its own.
func transitProxyOf(ctx context.Context, node nodeAccess) (*transit.Proxy, error) {
	local, err := node.describe(ctx)
	if errors.Is(err, errNoAgent) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return local.transitProxy(), nil
}

func (c *Config) probedRTT(peer string) time.Duration {
	if c.ProbedRTT == nil {
		return 0
	}
	return c.ProbedRTT(peer)
}

// proxyFor returns the HTTP proxy through which a transit port is dialed, or nil.
func (n *network) proxyFor(ctx context.Context, endpoint string) (*transit.Proxy, error) {
	proxy, err := n.proxy(ctx)
	if err != nil || !proxy.Covers(endpoint) {
		return nil, err
	}
	return proxy, nil
}

// openGuest is the default for dialGuest.
func (n *network) openGuest(ctx context.Context, endpoint string, key []byte) (net.Conn, error) {
	proxy, err := n.proxyFor(ctx, endpoint)
	if err != nil {
		return nil, err
	} else if proxy == nil {
		return transit.DialGuest(ctx, endpoint, key)
	}
	return proxy.DialGuest(ctx, endpoint, key)
}

// connectThrough is connect for a transit port behind a proxy.
func (p probe) connectThrough(ctx context.Context, proxy *transit.Proxy) (conn net.Conn, err error) {
	err = p.step(ctx, CheckTCP, rtt.Timeout(probeTimeout, p.rtt, 1), func(ctx context.Context) (string, error) {
		conn, err = proxy.Dial(ctx, p.endpoint)
		return "connected through the HTTP proxy " + proxy.URL, err
	})
	return conn, err
}
