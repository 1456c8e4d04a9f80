package peering

import (
	"context"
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
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/internal/wait/rtt"
)

const (
	// requestTimeout limits a request to a peer.
	requestTimeout = 3 * time.Second
	// maintenanceTrips covers a request to a peer, and the probes or further
	// requests that follow from it.
	maintenanceTrips = 3 * rtt.Request
	// maxVerifyTimeout limits a round of checks requested by a peer, at any distance.
	maxVerifyTimeout = 100 * time.Second
)

// peerClient calls the peering API of connected clusters.
type peerClient struct {
	*Config
	network *peernet.Network
	auth    *nodelink.Authenticator
	keys    keySource
	node    nodeAccess
	// handleRejection is the role's [maintainer.handleRejection].
	handleRejection func(ctx context.Context, p records.Peer, err error)
}

// anyAgent is a placeholder endpoint that lets the peer's transit node choose
// an agent.
const anyAgent = "transit"

// endpointsOf returns a peer's API endpoints: those in its record, then those
// of its other known nodes.
func (c *peerClient) endpointsOf(p records.Peer) []string {
	endpoints := slices.Clone(p.Endpoints)
	if p.ByTransit() {
		// A transit node picks an agent, its own first. The second try is for
		// one that hangs.
		return []string{anyAgent, endpoints[rand.N(len(endpoints))]}
	}
	// During a change, the known nodes may be at their addresses on the other path.
	if c.Known != nil && p.Change == nil {
		for _, e := range c.Known(p.Name()) {
			if !slices.Contains(endpoints, e) && hostport.Check(e) == nil {
				endpoints = append(endpoints, e)
			}
		}
	}
	return endpoints[:min(len(endpoints), 2*hostport.Max)]
}

// call sends a request to a peer, authenticated with the certificate in its
// record.
func (c *peerClient) call(ctx context.Context, p records.Peer, send func(*rpc.Link) error) error {
	return c.callAt(ctx, p, c.dialerOf(p, ServiceAPI), c.endpointsOf(p), send)
}

func (c *peerClient) callAt(
	ctx context.Context, p records.Peer, dial DialFunc, endpoints []string, send func(*rpc.Link) error,
) error {
	pin, err := pinOf(p)
	if err != nil {
		return err
	}
	if end := pin.Cert.Leaf.NotAfter; c.Now().After(end) {
		// The peer would just close the connection, without a reason.
		return fmt.Errorf("this cluster's certificate for cluster %s expired at %s: reconnect with a new token from %s",
			p.Name(), records.FormatTime(end), p.Name())
	}
	pin.ProofCert = c.keys.proofCert()
	l, err := c.network.Reach(ctx, dial, pin, endpoints)
	if err != nil {
		return err
	}
	defer l.Close()
	return rpc.FromPeer(p.Name(), send(l))
}

// request is like call, but also acts on a response that the peer has disconnected
// this cluster.
func (c *peerClient) request(ctx context.Context, p records.Peer, send func(*rpc.Link) error) error {
	err := c.call(ctx, p, send)
	c.handleRejection(ctx, p, err)
	return err
}

// requestNode is like request, for a request that any of the peer's agents can answer.
// If the peer has node credentials, the request goes directly to an agent, so
// that it does not depend on the peer's CA holder. Only the holder is trusted
// to report a disconnect.
func (c *peerClient) requestNode(ctx context.Context, p records.Peer, send func(*rpc.Link) error) error {
	if !p.Restricted {
		return c.request(ctx, p, send)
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
	return c.request(ctx, p, send)
}

// reachNodeOf connects to the node server of one of a peer's agents.
func (c *peerClient) reachNodeOf(ctx context.Context, p records.Peer, options ...grpc.DialOption) (*rpc.Link, error) {
	pin, err := pinOf(p)
	if err != nil {
		return nil, err
	}
	pin.NodeServer, pin.VerifyNode = true, c.auth.NodeVerifier(p.Name())
	return c.network.Reach(ctx, c.dialerOf(p, ServiceAPI), pin, c.endpointsOf(p), options...)
}

// requestReport implements [Service.Ask].
func (c *peerClient) requestReport(ctx context.Context, peer records.Peer) (report Report, err error) {
	ctx, cancel := c.network.WithTimeout(ctx, peer.Name(), requestTimeout, rtt.Request)
	defer cancel()
	err = c.requestNode(ctx, peer, func(l *rpc.Link) error {
		r, err := l.Report(ctx, &rpc.ReportRequest{})
		if err != nil {
			return err
		}
		report = parseReport(peer.Name(), r)
		return nil
	})
	return report, err
}

// parseReport bounds a peer's values. JSON cannot encode NaN or every year, so
// either would fail the whole status.
func parseReport(cluster string, r *rpc.ReportResponse) Report {
	report := Report{
		Node: identity.NodeName{Cluster: cluster, Node: nodelink.Sanitize(r.GetNode())},
		RTT:  max(0, time.Duration(r.GetRtt())), Last: max(0, time.Duration(r.GetLast())),
		MTU: int(min(1<<16, max(0, r.GetMtu()))), State: records.State(nodelink.Sanitize(r.GetState())),
	}
	for _, key := range r.GetGossipKeys()[:min(len(r.GetGossipKeys()), gossipkeys.MaxKeys)] {
		report.GossipKeys = append(report.GossipKeys, nodelink.Sanitize(key))
	}
	for _, problem := range r.GetProblems()[:min(len(r.GetProblems()), 16)] {
		report.Problems = append(report.Problems, nodelink.Sanitize(problem))
	}
	report.Code = nodelink.Sanitize(r.GetCode())
	if at := time.UnixMilli(r.GetAt()).UTC(); 0 < at.Year() && at.Year() < 3000 {
		report.At = at
	}
	if loss := r.GetLoss(); loss > 0 {
		report.Loss = min(100, loss)
	}
	return report
}

// remoteVerify asks the peer to run its checks. With wait, the peer retries
// until all pass or ctx is about to expire.
func (c *peerClient) remoteVerify(ctx context.Context, l *rpc.Link, wait bool, report func(peercheck.Check)) error {
	req := &rpc.VerifyRequest{Wait: wait}
	if deadline, ok := ctx.Deadline(); ok {
		margin := c.network.Timeout(l.Cluster, time.Second/2, 0) // for the request and the results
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

// The services that [Config.DialTransit] reaches.
const (
	ServiceStore = "etcd"
	ServiceAPI   = "peering"
)

// dialerOf returns the dialer for a service of a peer, on its record's path.
func (c *peerClient) dialerOf(p records.Peer, service string) DialFunc {
	if !p.ByTransit() {
		return c.network.DialTCP
	}
	cluster := p.Name()
	return func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := c.node.dialTransit(ctx, cluster, service, address)
		if err != nil {
			return nil, fmt.Errorf("through transit: %w", err)
		}
		return conn, nil
	}
}
