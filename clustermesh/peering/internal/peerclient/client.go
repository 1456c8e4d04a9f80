// Package peerclient calls a connected peer with the certificate in its record, on the
// record's path. TLS is always end to end, so transit nodes see only ciphertext.
package peerclient

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/process"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/wait"
	"causeway/kvstore/etcd"
)

// Client calls the peering API of connected clusters.
type Client struct {
	*process.Env
	Network *peernet.Network
	Auth    *nodelink.Authenticator
	// Known returns further addresses of a peer's API, besides those in its record.
	Known func(cluster string) []string
	// ProofCert returns the certificate that proves possession of the CA key, or nil.
	ProofCert func() *tls.Certificate
	// DialTransit opens a stream to a service of a transit peer.
	DialTransit func(ctx context.Context, cluster, service, address string) (net.Conn, error)
	// HandleRejection acts on the result of a request to p, if it shows that the record
	// is outdated.
	HandleRejection func(ctx context.Context, p records.Peer, err error)
}

// AnyAgent is a placeholder endpoint that lets the peer's transit node choose
// an agent.
const AnyAgent = "transit"

// EndpointsOf returns a peer's API endpoints: those in its record, then those
// of its other known nodes.
func (c *Client) EndpointsOf(p records.Peer) []string {
	endpoints := slices.Clone(p.Endpoints)
	if p.ByTransit() {
		// A transit node picks an agent, its own first. The second try is for
		// one that hangs.
		return []string{AnyAgent, endpoints[rand.N(len(endpoints))]}
	}
	// During a change, the known nodes may be at their addresses on the other path.
	if p.Change == nil {
		for _, e := range c.Known(p.Name()) {
			if !slices.Contains(endpoints, e) && hostport.Check(e) == nil {
				endpoints = append(endpoints, e)
			}
		}
	}
	return endpoints[:min(len(endpoints), 2*hostport.Max)]
}

// Call sends a request to a peer, authenticated with the certificate in its
// record.
func (c *Client) Call(ctx context.Context, p records.Peer, send func(*rpc.Link) error) error {
	return c.CallAt(ctx, p, c.DialerOf(p, ServiceAPI), c.EndpointsOf(p), send)
}

// CallAt is like Call, with another dialer and other endpoints than the record's.
func (c *Client) CallAt(
	ctx context.Context, p records.Peer, dial peernet.DialFunc, endpoints []string, send func(*rpc.Link) error,
) error {
	pin, err := PinOf(p)
	if err != nil {
		return err
	}
	if end := pin.Cert.Leaf.NotAfter; c.Now().After(end) {
		// The peer would just close the connection, without a reason.
		return fmt.Errorf("this cluster's certificate for cluster %s expired at %s: reconnect with a new token from %s",
			p.Name(), records.FormatTime(end), p.Name())
	}
	pin.ProofCert = c.ProofCert()
	l, err := c.Network.Reach(ctx, dial, pin, endpoints)
	if err != nil {
		return err
	}
	defer l.Close()
	return rpc.FromPeer(p.Name(), send(l))
}

// Request is like Call, but also acts on a response that the peer has disconnected
// this cluster.
func (c *Client) Request(ctx context.Context, p records.Peer, send func(*rpc.Link) error) error {
	err := c.Call(ctx, p, send)
	c.HandleRejection(ctx, p, err)
	return err
}

// RequestNode is like Request, for a request that any of the peer's agents can answer.
// If the peer has node credentials, the request goes directly to an agent, so
// that it does not depend on the peer's CA holder. Only the holder is trusted
// to report a disconnect.
func (c *Client) RequestNode(ctx context.Context, p records.Peer, send func(*rpc.Link) error) error {
	if !p.Restricted {
		return c.Request(ctx, p, send)
	}
	l, err := c.reachNodeOf(ctx, p)
	if err == nil {
		defer l.Close()
		err = rpc.FromPeer(p.Name(), send(l))
		if code := rpc.CodeOf(err); code == codes.OK || code == codes.Unknown {
			return err
		}
	}
	if wait.Expired(ctx) && !errors.Is(err, records.ErrLeft) {
		return err
	}
	return c.Request(ctx, p, send)
}

// reachNodeOf connects to the node server of one of a peer's agents.
func (c *Client) reachNodeOf(ctx context.Context, p records.Peer, options ...grpc.DialOption) (*rpc.Link, error) {
	pin, err := PinOf(p)
	if err != nil {
		return nil, err
	}
	pin.NodeServer, pin.VerifyNode = true, c.Auth.NodeVerifier(p.Name())
	return c.Network.Reach(ctx, c.DialerOf(p, ServiceAPI), pin, c.EndpointsOf(p), options...)
}

// RemoteVerify asks the peer to run its checks. With wait, the peer retries
// until all pass or ctx is about to expire.
func (c *Client) RemoteVerify(ctx context.Context, l *rpc.Link, wait bool, report func(peercheck.Check)) error {
	req := &rpc.VerifyRequest{Wait: wait}
	if deadline, ok := ctx.Deadline(); ok {
		margin := c.Network.Timeout(l.Cluster, time.Second/2, 0) // for the request and the results
		req.Timeout = max(1, (time.Until(deadline) - margin).Milliseconds())
	}
	stream, err := l.Verify(ctx, req)
	if err != nil {
		return err
	}
	for {
		event, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return fmt.Errorf("cluster %s ended its checks without a result", l.Cluster)
		case err != nil:
			return err
		case event.GetCheck() != nil:
			report(rpc.ParseCheck(event.GetCheck(), l.Cluster, c.Self.Cluster))
		case event.GetFailure() != "":
			return fmt.Errorf("as seen from cluster %s: %s", l.Cluster, nodelink.Sanitize(event.GetFailure()))
		default:
			return nil
		}
	}
}

// The services of a peer that a transit stream can reach.
const (
	ServiceStore = "etcd"
	ServiceAPI   = "peering"
)

// DialerOf returns the dialer for a service of a peer, on its record's path.
func (c *Client) DialerOf(p records.Peer, service string) peernet.DialFunc {
	if !p.ByTransit() {
		return c.Network.DialTCP
	}
	cluster := p.Name()
	return func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := c.DialTransit(ctx, cluster, service, address)
		if err != nil {
			return nil, fmt.Errorf("through transit: %w", err)
		}
		return conn, nil
	}
}

// PinOf returns the pin and client certificate from a peer's record.
func PinOf(p records.Peer) (nodelink.Pin, error) {
	authority, err := pki.ParseCert([]byte(p.Authority))
	if err != nil {
		return nodelink.Pin{}, fmt.Errorf("CA of peer %s: %w", p.Name(), err)
	}
	cert, err := pki.Pair{Cert: []byte(p.Cert), Key: []byte(p.Key)}.TLS()
	if err != nil {
		return nodelink.Pin{}, fmt.Errorf("certificate for peer %s: %w", p.Name(), err)
	}
	return nodelink.Pin{Cluster: p.Name(), CA: pki.FingerprintOf(authority), Source: "record", Cert: &cert}, nil
}

// SendLeave notifies a peer that this cluster has disconnected it. It also
// succeeds if the peer knows of no connection.
func (c *Client) SendLeave(ctx context.Context, p records.Peer, undo bool) error {
	err := c.Call(ctx, p, func(l *rpc.Link) error {
		if p.ByTransit() {
			return depart(ctx, l, &rpc.LeaveRequest{Undo: undo})
		}
		_, err := l.Leave(ctx, &rpc.LeaveRequest{Undo: undo})
		return err
	})
	if errors.Is(err, records.ErrLeft) {
		return nil
	}
	return err
}

// DialFlows connects to the node server of one of a peer's agents.
func (c *Client) DialFlows(ctx context.Context, p records.Peer, options ...grpc.DialOption) (*nodelink.Conn, error) {
	pin, err := PinOf(p)
	if err != nil {
		return nil, err
	}
	if end := pin.Cert.Leaf.NotAfter; c.Now().After(end) {
		return nil, fmt.Errorf("this cluster's certificate for it expired at %s: reconnect with a new token",
			records.FormatTime(end))
	}
	l, err := c.reachNodeOf(ctx, p, options...)
	if err != nil {
		return nil, fmt.Errorf("%w: %s", nodelink.ErrNoReply, nodelink.Sanitize(err.Error()))
	}
	return l.Conn, nil
}

// ReadCluster reads a peer's description from that peer's etcd.
func (c *Client) ReadCluster(ctx context.Context, p records.Peer) (info identity.ClusterInfo, err error) {
	pin, err := PinOf(p)
	if err != nil {
		return info, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(p.Authority))
	config := &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{*pin.Cert}, MinVersion: tls.VersionTLS12}
	if p.Path.Indirect() {
		config.InsecureSkipVerify = true
		config.VerifyConnection = func(state tls.ConnectionState) error { return p.VerifyStore(state, c.Now()) }
	}
	store, err := etcd.Dial(ctx, etcd.Config{
		Endpoints: p.StoreEndpoints, TLS: config, Dial: c.DialerOf(p, ServiceStore), Remote: true,
	})
	if err != nil {
		return info, err
	}
	defer store.Close()
	entry, err := store.Get(ctx, identity.ClusterKey)
	if err != nil {
		return info, err
	}
	info, err = identity.DecodeCluster(entry.Key, entry.Value)
	if err == nil &&
		(info.Name != p.Name() || info.ID != p.RealID()) {
		err = fmt.Errorf("its etcd belongs to cluster %s with ID %d", info.Name, info.ID)
	}
	return info, err
}

func depart(ctx context.Context, l *rpc.Link, req *rpc.LeaveRequest) error {
	stream, err := rpc.NewPathsClient(l.GRPC).Depart(ctx, req)
	if err == nil {
		_, err = stream.Recv()
	}
	return err
}
