package peering

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"causeway/clustermesh/internal/nodelink"
	"causeway/internal/wait"
	"causeway/tunnel/transit"
)

// network opens this process's connections to other clusters and nodes, and probes
// their endpoints (checks.go).
type network struct {
	*Env
	// dial opens a TCP connection. Tests of untrusted input disable it.
	dial func(ctx context.Context, network, address string) (net.Conn, error)
	// dialGuest opens a stream to the peering API behind a transit port.
	dialGuest func(ctx context.Context, endpoint string, key []byte) (net.Conn, error)
	// dialTransit opens a stream to a service of a transit peer.
	dialTransit func(ctx context.Context, cluster, service, address string) (net.Conn, error)
	// estimates holds an *rtt.Estimate for each cluster.
	estimates sync.Map
	// probedRTT, if not nil, returns the RTT of the node's probes of a peer, or 0.
	probedRTT func(cluster string) time.Duration
	// proxy returns the HTTP proxy for transit ports, or nil.
	proxy func(context.Context) (*transit.Proxy, error)
}

// newNetwork returns a network that has no access to transit nodes yet.
func newNetwork(
	env *Env,
	dial func(ctx context.Context, network, address string) (net.Conn, error),
	proxy func(context.Context) (*transit.Proxy, error),
) *network {
	n := &network{Env: env, dial: dial, proxy: proxy}
	n.dialGuest = n.openGuest
	return n
}

func (n *network) dialTCP(ctx context.Context, address string) (net.Conn, error) {
	return n.dial(ctx, "tcp", address)
}

func (n *network) dialer(dial DialFunc) nodelink.Dialer {
	return nodelink.Dialer{Dial: dial, Now: func() time.Time { return n.Now() }}
}

// link is a connection to a node of another cluster.
type link struct {
	PeeringClient
	*nodelink.Conn
}

func newLink(conn *nodelink.Conn, err error) (*link, error) {
	if err != nil {
		return nil, err
	}
	return &link{NewPeeringClient(conn.GRPC), conn}, nil
}

// reach connects to the first endpoint that authenticates as pin.
func (n *network) reach(
	ctx context.Context, dial DialFunc, pin nodelink.Pin, endpoints []string, options ...grpc.DialOption,
) (*link, error) {
	d := n.dialer(n.measured(pin.Cluster, dial))
	d.RTT = n.rttTo(pin.Cluster)
	return newLink(d.Connect(ctx, pin, endpoints, options...))
}

// enterAsGuest retries for up to twice the timeout of an attempt while something
// responds. A new guest key takes a moment to reach the transit nodes, and a load
// balancer to find them. An unreachable host gets one timeout, as a silent one
// does: its address may be about to be announced.
func (n *network) enterAsGuest(
	ctx context.Context, endpoint string, key []byte, timeout time.Duration,
) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*timeout)
	defer cancel()
	var last error
	began := time.Now()
	for delay := 100 * time.Millisecond; ; delay = min(2*delay, 500*time.Millisecond) {
		limit := timeout
		if errors.Is(last, syscall.EHOSTUNREACH) {
			limit -= time.Since(began)
		}
		attempt, stop := context.WithTimeout(ctx, limit)
		conn, err := n.dialGuest(attempt, endpoint, key)
		silent := wait.Expired(attempt)
		stop()
		if err == nil {
			return conn, nil
		}
		if last == nil || (!silent && !errors.Is(last, transit.ErrRejected)) {
			last = err
		}
		_, unresolved := errors.AsType[*net.DNSError](err)
		hopeless := unresolved || errors.Is(err, syscall.ENETUNREACH) || errors.Is(err, transit.ErrProxyDenied)
		if silent || hopeless || !wait.Sleep(ctx, delay) {
			return nil, last
		}
	}
}
