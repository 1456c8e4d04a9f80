// Package storehosts checks that the endpoints which a CA holder advertises to peers are
// etcd's. The cluster's CA also signs the certificates of servers on nodes, so a node could
// otherwise pose as etcd.
package storehosts

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/records"
	"causeway/internal/endpointcheck"
	"causeway/internal/wait"
	"causeway/internal/wait/hedge"
)

// Checker finds and caches the hosts that etcd's certificates cover.
type Checker struct {
	// CA is the cluster's CA certificate.
	CA *x509.Certificate
	// Etcd lists the endpoints at which this process reaches etcd.
	Etcd []string
	Dial peernet.DialFunc
	Now  func() time.Time

	known sync.Map
}

// ProbeTimeout bounds the wait for an etcd member that is down.
const ProbeTimeout = time.Second

// busyTimeout is the timeout of a second attempt, if no member has responded.
const busyTimeout = 8 * time.Second

// ServedByEtcd keeps the endpoints whose host is in a certificate of etcd. An agent
// supplies the endpoints, and could otherwise send peers to a server of its own.
func (c *Checker) ServedByEtcd(ctx context.Context, endpoints []string) ([]string, error) {
	endpoints = endpoints[:min(len(endpoints), hostport.Max)]
	unknown := func(endpoint string) bool {
		_, ok := c.known.Load(hostport.Host(endpoint))
		return !ok
	}
	var connected, responded atomic.Bool
	probe := func(timeout time.Duration) (silent bool) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		// An advertised address may be unreachable from inside the cluster.
		hedge.First(ctx, slices.Concat(endpoints, c.Etcd), func(ctx context.Context, at string) (struct{}, bool) {
			conn, err := c.Dial(ctx, strings.TrimPrefix(at, "https://"))
			if err != nil {
				return struct{}{}, false
			}
			defer conn.Close()
			connected.Store(true)
			if cert := c.certAt(ctx, conn, at); cert != nil {
				for _, endpoint := range endpoints {
					if cert.VerifyHostname(hostport.Host(endpoint)) == nil {
						c.known.Store(hostport.Host(endpoint), true)
					}
				}
				responded.Store(true)
			}
			return struct{}{}, !slices.ContainsFunc(endpoints, unknown)
		}, nil)
		return wait.Expired(ctx) && !responded.Load()
	}
	known := func() []string { return slices.DeleteFunc(slices.Clone(endpoints), unknown) }
	silent := slices.ContainsFunc(endpoints, unknown) && probe(ProbeTimeout) && len(known()) == 0 &&
		probe(busyTimeout)
	covered := known()
	if len(covered) == 0 && (silent || !connected.Load()) {
		return nil, fmt.Errorf("no etcd member completed a TLS handshake, so the endpoints %s cannot be verified: "+
			"check that etcd runs, and try again", nodelink.Sanitize(strings.Join(endpoints, ", ")))
	}
	if len(covered) == 0 {
		return nil, fmt.Errorf("etcd's certificate covers none of the endpoints %s: add their hosts to it, "+
			"or change peering.storeEndpoints",
			nodelink.Sanitize(strings.Join(endpoints, ", ")))
	}
	return covered, nil
}

// certAt returns the certificate of the etcd member at an endpoint, or nil.
func (c *Checker) certAt(ctx context.Context, conn net.Conn, endpoint string) *x509.Certificate {
	roots := x509.NewCertPool()
	roots.AddCert(c.CA)
	_, state, err := endpointcheck.Handshake(ctx, conn, &tls.Config{
		MinVersion: tls.VersionTLS12, RootCAs: roots, ServerName: hostport.Host(endpoint), NextProtos: []string{"h2"},
		Time: c.Now,
	})
	if err != nil || state.PeerCertificates[0].Subject.CommonName == records.NodeServerUser {
		return nil
	}
	return state.PeerCertificates[0]
}
