// Package peernet opens a process's connections to other clusters, with timeouts that
// grow with their distance, and probes their endpoints step by step.
package peernet

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/process"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/internal/wait"
	"causeway/tunnel/transit"
)

// Network opens this process's connections to other clusters and nodes, and probes
// their endpoints (probe.go).
type Network struct {
	*process.Env
	// Dial opens a TCP connection. Tests of untrusted input disable it.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// DialGuest opens a stream to the peering API behind a transit port.
	DialGuest func(ctx context.Context, endpoint string, key []byte) (net.Conn, error)
	// DialTransit opens a stream to a service of a transit peer.
	DialTransit func(ctx context.Context, cluster, service, address string) (net.Conn, error)
	// estimates holds an *rtt.Estimate for each cluster.
	estimates sync.Map
	// ProbedRTT, if not nil, returns the RTT of the node's probes of a peer, or 0.
	ProbedRTT func(cluster string) time.Duration
	// proxy returns the HTTP proxy for transit ports, or nil.
	proxy func(context.Context) (*transit.Proxy, error)
}

// New returns a network that has no access to transit nodes yet.
func New(
	env *process.Env,
	dial func(ctx context.Context, network, address string) (net.Conn, error),
	proxy func(context.Context) (*transit.Proxy, error),
) *Network {
	n := &Network{Env: env, Dial: dial, proxy: proxy}
	n.DialGuest = n.openGuest
	return n
}

func (n *Network) DialTCP(ctx context.Context, address string) (net.Conn, error) {
	return n.Dial(ctx, "tcp", address)
}

func (n *Network) Dialer(dial DialFunc) nodelink.Dialer {
	return nodelink.Dialer{Dial: dial, Now: func() time.Time { return n.Now() }}
}

// Reach connects to the first endpoint that authenticates as pin.
func (n *Network) Reach(
	ctx context.Context, dial DialFunc, pin nodelink.Pin, endpoints []string, options ...grpc.DialOption,
) (*rpc.Link, error) {
	d := n.Dialer(n.Measured(pin.Cluster, dial))
	d.RTT = n.RTT(pin.Cluster)
	return rpc.NewLink(d.Connect(ctx, pin, endpoints, options...))
}

// enterAsGuest retries for up to twice the timeout of an attempt while something
// responds. A new guest key takes a moment to reach the transit nodes, and a load
// balancer to find them. An unreachable host gets one timeout, as a silent one
// does: its address may be about to be announced.
func (n *Network) enterAsGuest(
	ctx context.Context, endpoint string, key []byte, timeout time.Duration,
) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*timeout)
	defer cancel()
	var last error
	began := time.Now()
	pauses := wait.NewBackoff(100*time.Millisecond, 500*time.Millisecond)
	for {
		limit := timeout
		if errors.Is(last, syscall.EHOSTUNREACH) {
			limit -= time.Since(began)
		}
		attempt, stop := context.WithTimeout(ctx, limit)
		conn, err := n.DialGuest(attempt, endpoint, key)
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
		if silent || hopeless || !wait.Sleep(ctx, pauses.NextBackOff()) {
			return nil, last
		}
	}
}

// DialFunc connects to a host:port.
type DialFunc = func(ctx context.Context, address string) (net.Conn, error)

// DialHub opens a stream through a hub to the peering API of a cluster that is not
// a peer yet.
func (n *Network) DialHub(ctx context.Context, hub, cluster string) (net.Conn, error) {
	conn, err := n.DialTransit(ctx, hub, string(transit.Onward), cluster)
	if err != nil {
		return nil, &HubError{err}
	}
	return conn, nil
}

// HubError is a failure to open a stream through a hub. Its text has the fix.
type HubError struct{ Err error }

func (e *HubError) Error() string { return e.Err.Error() }

func (e *HubError) Unwrap() error { return e.Err }
