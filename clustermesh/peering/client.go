package peering

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"

	"causeway/identity"
)

const (
	// askTimeout limits a request to a peer.
	askTimeout = 3 * time.Second
	// stagger is the delay before the next endpoint is tried in parallel.
	stagger = 100 * time.Millisecond
	// maxVerify limits a round of checks requested by a peer.
	maxVerify = time.Minute
)

// link is a connection to a node of another cluster.
type link struct {
	PeeringClient
	conn    *grpc.ClientConn
	secured net.Conn
	cluster string
	// endpoint is the one that reach has dialed.
	endpoint string
	// trusted fails once the node at the other end has been revoked. It may be nil.
	trusted func() error
}

// over returns a gRPC client on an established TLS connection. It never
// reconnects: requests fail once the connection ends.
func over(secured *tls.Conn, cluster string, options ...grpc.DialOption) (*link, error) {
	var once sync.Once
	conn, err := grpc.NewClient("passthrough:///"+serverName(cluster), append(options,
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			taken := net.Conn(nil)
			once.Do(func() { taken = secured })
			if taken == nil {
				return nil, errors.New("the connection is closed")
			}
			return taken, nil
		}),
		grpc.WithTransportCredentials(insecure.NewCredentials()), // the caller has already verified the TLS connection
		grpc.WithAuthority(serverName(cluster)), grpc.WithDisableServiceConfig(), grpc.WithDisableRetry(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessage)),
	)...)
	if err != nil {
		secured.Close()
		return nil, fmt.Errorf("peering with cluster %s: %w", cluster, err)
	}
	return &link{PeeringClient: NewPeeringClient(conn), conn: conn, secured: secured, cluster: cluster}, nil
}

func (l *link) Close() {
	l.conn.Close()
	l.secured.Close() // gRPC has not taken it over if no request was made
}

// joinErrors joins errors with semicolons, omitting duplicates.
func joinErrors(errs []error) error {
	all := errs[0]
	for _, err := range errs[1:] {
		if !strings.Contains(all.Error(), err.Error()) {
			all = fmt.Errorf("%w; %w", all, err)
		}
	}
	return all
}

// reach connects to the first endpoint that authenticates as who. An endpoint
// that hangs adds at most stagger.
func (s *Service) reach(
	ctx context.Context, who pinned, endpoints []string, options ...grpc.DialOption,
) (*link, error) {
	if len(endpoints) == 0 {
		return nil, fmt.Errorf("no endpoint of cluster %s is known", who.cluster)
	}
	ctx, cancel := context.WithCancel(ctx)
	var tries sync.WaitGroup
	defer tries.Wait()
	defer cancel()
	type result struct {
		endpoint string
		conn     *tls.Conn
		err      error
	}
	results := make(chan result, len(endpoints))
	next := 0
	try := func() {
		endpoint := endpoints[next]
		next++
		tries.Go(func() {
			conn, err := s.dialTLS(ctx, who, endpoint)
			results <- result{endpoint, conn, err}
		})
	}
	try()
	var failed []error
	timer := time.NewTicker(stagger)
	defer timer.Stop()
	for {
		select {
		case r := <-results:
			if r.err == nil {
				defer func() { // close the connections that lost the race
					cancel()
					tries.Wait()
					for len(results) > 0 {
						if late := <-results; late.conn != nil {
							late.conn.Close()
						}
					}
				}()
				l, err := who.link(r.conn, options...)
				if err == nil {
					l.endpoint = r.endpoint
				}
				return l, err
			}
			if failed = append(failed, r.err); len(failed) == len(endpoints) {
				return nil, fmt.Errorf("cluster %s cannot be reached: %w", who.cluster, joinErrors(failed))
			}
			if next < len(endpoints) {
				try()
			}
		case <-timer.C:
			if next < len(endpoints) {
				try()
			}
		}
	}
}

// link returns a gRPC client on a connection that was opened with p.tls.
func (p pinned) link(conn *tls.Conn, options ...grpc.DialOption) (*link, error) {
	state := conn.ConnectionState()
	if p.prover != nil {
		proof, err := prove(p.prover, &state)
		if err != nil {
			conn.Close()
			return nil, err
		}
		options = append(slices.Clip(options), grpc.WithPerRPCCredentials(proof))
	}
	l, err := over(conn, p.cluster, options...)
	if chain := state.PeerCertificates; err == nil && p.isNode != nil && len(chain) == 1 {
		l.trusted = func() error { return p.isNode(chain[0]) }
	}
	return l, err
}

func (s *Service) dialTLS(ctx context.Context, who pinned, endpoint string) (*tls.Conn, error) {
	dial := who.dial
	if dial == nil {
		dial = s.dialerOf(Peer{}, ServiceAPI)
	}
	conn, err := dial(ctx, endpoint)
	if err != nil {
		return nil, err
	}
	secured := tls.Client(conn, who.tls(endpoint, s.Now))
	if err := secured.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, fmt.Errorf("%s: %w", endpoint, err)
	}
	return secured, nil
}

// anyAgent is a placeholder endpoint that lets the peer's transit node choose
// an agent.
const anyAgent = "transit"

// endpointsOf returns a peer's API endpoints: those in its record, then those
// of its other known nodes.
func (s *Service) endpointsOf(p Peer) []string {
	endpoints := slices.Clone(p.Endpoints)
	if p.ByTransit() {
		// A transit node picks an agent, its own first. The second try is for
		// one that hangs.
		return []string{anyAgent, endpoints[rand.N(len(endpoints))]}
	}
	if s.Known != nil {
		for _, e := range s.Known(p.Name()) {
			if !slices.Contains(endpoints, e) && checkEndpoint(e) == nil {
				endpoints = append(endpoints, e)
			}
		}
	}
	return endpoints[:min(len(endpoints), 2*maxEndpoints)]
}

// call sends a request to a peer, authenticated with the certificate in its
// record.
func (s *Service) call(ctx context.Context, p Peer, ask func(*link) error) error {
	return s.callAt(ctx, p, s.dialerOf(p, ServiceAPI), s.endpointsOf(p), ask)
}

func (s *Service) callAt(ctx context.Context, p Peer, dial DialFunc, endpoints []string, ask func(*link) error) error {
	who, err := pinOf(p)
	if err != nil {
		return err
	}
	who.dial = dial
	if end := who.cert.Leaf.NotAfter; s.Now().After(end) {
		// The peer would just close the connection, without a reason.
		return fmt.Errorf("this cluster's certificate for cluster %s expired at %s: reconnect with a new token from %s",
			p.Name(), stamp(end), p.Name())
	}
	if serving, err := s.serverTLS(nil); err == nil { // an agent with node credentials has no proof
		who.prover = &serving.Certificates[0]
	}
	l, err := s.reach(ctx, who, endpoints)
	if err != nil {
		return err
	}
	defer l.Close()
	return fromPeer(p.Name(), ask(l))
}

// ask is like call, but also acts on a response that the peer has disconnected
// this cluster.
func (s *Service) ask(ctx context.Context, p Peer, ask func(*link) error) error {
	err := s.call(ctx, p, ask)
	switch left := errors.Is(err, ErrLeft); {
	case s.delegates() && (left || reasonIn(err) == Refusal_REPLACED):
		if err := s.askHolder(ctx, methodCheck, p.Name(), nil); err != nil {
			s.Log.Debug("failed to report a peer's rejection to the CA holder", "cluster", p.Name(), "error", err)
		}
	case left:
		s.peerLeft(ctx, p)
	}
	return err
}

// askNode is like ask, for a request that any of the peer's agents can answer.
// If the peer has node credentials, the request goes directly to an agent, so
// that it does not depend on the peer's CA holder. Only the holder is trusted
// to report a disconnect.
func (s *Service) askNode(ctx context.Context, p Peer, ask func(*link) error) error {
	if !p.Restricted {
		return s.ask(ctx, p, ask)
	}
	l, err := s.reachNodeOf(ctx, p)
	if err == nil {
		defer l.Close()
		err = fromPeer(p.Name(), ask(l))
		if code := codeOf(err); code == codes.OK || code == codes.Unknown {
			return err
		}
	}
	if ctx.Err() != nil && !errors.Is(err, ErrLeft) {
		return err
	}
	return s.ask(ctx, p, ask)
}

// reachNodeOf connects to the node server of one of a peer's agents.
func (s *Service) reachNodeOf(ctx context.Context, p Peer, options ...grpc.DialOption) (*link, error) {
	who, err := pinOf(p)
	if err != nil {
		return nil, err
	}
	who.flows, who.isNode, who.dial = true, s.nodeVerifier(p.Name()), s.dialerOf(p, ServiceAPI)
	return s.reach(ctx, who, s.endpointsOf(p), options...)
}

// peerLeft revokes the access of a peer that has disconnected this cluster. If
// that fails, the next request to the peer tries again.
func (s *Service) peerLeft(ctx context.Context, p Peer) {
	now, found, err := s.record(ctx, p.Name())
	if err != nil || !found || now.State == Left || now.User != p.User {
		return // the record may belong to a newer connection
	}
	if err := s.left(ctx, now); err != nil {
		s.Log.Warn("failed to record that a peer disconnected this cluster", "cluster", p.Name(), "error", err)
	}
}

// Ask requests a peer's view of the connection. It returns ErrLeft if the peer
// has disconnected this cluster.
func (s *Service) Ask(ctx context.Context, peer Peer) (report Report, err error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	err = s.askNode(ctx, peer, func(l *link) error {
		r, err := l.Report(ctx, &ReportRequest{})
		if err != nil {
			return err
		}
		report = Report{
			At:   time.UnixMilli(r.GetAt()).UTC(),
			Node: identity.NodeName{Cluster: peer.Name(), Node: plain(r.GetNode())},
			RTT:  max(0, time.Duration(r.GetRtt())), Last: max(0, time.Duration(r.GetLast())),
			Loss: min(100, max(0, r.GetLoss())),
			MTU:  int(min(1<<16, max(0, r.GetMtu()))), State: State(plain(r.GetState())),
		}
		for _, problem := range r.GetProblems()[:min(len(r.GetProblems()), 16)] {
			report.Problems = append(report.Problems, plain(problem))
		}
		return nil
	})
	return report, err
}

// AskChecks asks a peer to run each connectivity check against this cluster
// once, and passes the results to report.
func (s *Service) AskChecks(ctx context.Context, peer Peer, report func(Check)) error {
	return s.askNode(ctx, peer, func(l *link) error { return s.remoteVerify(ctx, l, false, report) })
}

// remoteVerify asks the peer to run its checks. With wait, the peer retries
// until all pass or ctx is about to expire.
func (s *Service) remoteVerify(ctx context.Context, l *link, wait bool, report func(Check)) error {
	req := &VerifyRequest{Wait: wait}
	if deadline, ok := ctx.Deadline(); ok {
		req.Timeout = max(1, (time.Until(deadline) - time.Second/2).Milliseconds()) // leave time to report the results
	}
	stream, err := l.Verify(ctx, req)
	if err != nil {
		return err
	}
	for {
		event, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return fmt.Errorf("cluster %s ended its checks without a result", l.cluster)
		case err != nil:
			return err
		case event.GetCheck() != nil:
			report(event.GetCheck().check(l.cluster, s.Self.Cluster))
		case event.GetFailure() != "":
			return fmt.Errorf("as seen from cluster %s: %s", l.cluster, plain(event.GetFailure()))
		default:
			return nil
		}
	}
}
