package peering

import (
	"context"
	"errors"
	"net"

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

// proxyFor returns the HTTP proxy through which a transit port is dialed, or nil.
// A CA holder uses its agents' setting.
func (n *network) proxyFor(ctx context.Context, endpoint string) (*transit.Proxy, error) {
	local, err := n.describe(ctx)
	if errors.Is(err, errNoAgent) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	if proxy := local.transitProxy(); proxy.Covers(endpoint) {
		return proxy, nil
	}
	return nil, nil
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
