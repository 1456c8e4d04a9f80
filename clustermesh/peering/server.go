package peering

import (
	"context"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"causeway/identity/pki"
	"causeway/kvstore"
)

// server implements the peering API for other clusters.
type server struct {
	UnimplementedPeeringServer
	*Service
}

// serve serves the API until ctx is done.
func (s *Service) serve(ctx context.Context, listener net.Listener) error {
	first := newFirstRequests()
	var creds credentials.TransportCredentials = credentials.NewTLS(&tls.Config{
		MinVersion: tls.VersionTLS13, GetConfigForClient: s.selectTLS,
	})
	node := s.startNodeServer(listener.Addr())
	defer node.stop()
	creds = nodeDispatcher{creds, node}
	if s.delegates() {
		through := newPassthrough(ctx, s, creds, first)
		defer through.stop()
		creds = through
	}
	g := grpc.NewServer(append(serverLimits(first), grpc.Creds(creds))...)
	RegisterFlowsServer(g, flowRejecter{Service: s})
	if !s.delegates() {
		RegisterPeeringServer(g, &server{Service: s})
		RegisterPairingServer(g, pairingServer{s: s})
		RegisterControlServer(g, controlServer{v: &server{Service: s}})
		RegisterPathsServer(g, pathsServer{v: &server{Service: s}})
	}
	stop := context.AfterFunc(ctx, g.Stop) // Stop cancels the handlers and waits for them
	err := g.Serve(limitListener(listener, first))
	if !stop() || err == nil {
		g.Stop() // the Stop in AfterFunc may still be running
		return nil
	}
	return fmt.Errorf("serve the peering API at %s: %w", listener.Addr(), err)
}

// remoteAddr returns the client address of the request in ctx.
func remoteAddr(ctx context.Context) net.Addr {
	if from, ok := peer.FromContext(ctx); ok {
		return from.Addr
	}
	return &net.TCPAddr{}
}

// ownStoreFailed returns the error for a request that failed for a local
// reason. It hides the details, which may reveal the contents of etcd.
func (s *Service) ownStoreFailed(err error) error {
	s.Log.Warn("failed to handle a peer's request", "error", err)
	if errors.Is(err, errNoRing) {
		return refuse(codes.Unavailable, Refusal_UNKNOWN, "%s", errNoRing)
	}
	if errors.Is(err, errNoAgent) {
		return refuse(codes.Unavailable, Refusal_UNKNOWN, "%s; try again", errNoAgent)
	}
	if errors.Is(err, kvstore.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded) {
		return refuse(codes.Unavailable, Refusal_UNKNOWN, "its etcd is unavailable; try again")
	}
	if s.holder != nil {
		return refuse(codes.Internal, Refusal_UNKNOWN,
			"internal error; see the log of its controller, or of clustermesh kvstore")
	}
	return refuse(codes.Internal, Refusal_UNKNOWN, "internal error; see its agent's log")
}

// stored is a record with its revision, for compare-and-swap.
type stored struct {
	Peer
	revision int64
}

// record reads a peer's record. found is false if there is none.
func (s *Service) record(ctx context.Context, cluster string) (p stored, found bool, err error) {
	entry, err := s.Store.Get(ctx, PeerKey(cluster))
	if errors.Is(err, kvstore.ErrNotFound) {
		return p, false, nil
	}
	if err != nil {
		return p, false, fmt.Errorf("read the record of peer %s: %w", cluster, err)
	}
	p.revision = entry.Revision
	p.Peer, err = DecodePeer(entry.Key, entry.Value)
	return p, err == nil, err
}

// swap writes a record if it has not changed since it was read.
func (s *Service) swap(ctx context.Context, p stored) error {
	if s.restricted() {
		p.Seal = s.holder.seal(p.Peer)
	}
	if err := s.Store.CompareAndSwap(ctx, PeerKey(p.Name()), p.revision, EncodePeer(p.Peer)); err != nil {
		return fmt.Errorf("write the record of peer %s: %w", p.Name(), err)
	}
	return nil
}

// update changes the record of a connection, and retries if another write comes
// in between. It does nothing if the connection has ended.
func (s *Service) update(ctx context.Context, of Peer, change func(*Peer)) error {
	for {
		p, found, err := s.record(ctx, of.Name())
		if err != nil || !found || p.Connection() != of.Connection() {
			return err
		}
		change(&p.Peer)
		if err := s.swap(ctx, p); !errors.Is(err, kvstore.ErrConflict) {
			return err
		}
	}
}

// userOf returns the user of the certificate that this cluster's CA has signed
// for the caller, or "".
func userOf(ctx context.Context) string {
	if chains := tlsStateOf(ctx).VerifiedChains; len(chains) > 0 {
		return chains[0][0].Subject.CommonName
	}
	return nodeCallerOf(ctx).user
}

func tlsStateOf(ctx context.Context) *tls.ConnectionState {
	if from, ok := peer.FromContext(ctx); ok {
		if info, ok := from.AuthInfo.(credentials.TLSInfo); ok {
			return &info.State
		}
	}
	return &tls.ConnectionState{}
}

// controller is like caller, for a request that changes state. It rejects the
// nodes of a peer with node credentials.
func (v *server) controller(ctx context.Context) (stored, error) {
	p, err := v.caller(ctx)
	if err == nil && p.Restricted {
		err = v.checkProof(ctx, p.Peer)
	}
	return p, err
}

// caller returns the record of the peer that sent a request, identified by the
// certificate that this cluster's CA signed for it.
func (v *server) caller(ctx context.Context) (stored, error) {
	p, err := v.connectionOf(ctx)
	if err == nil && p.User != userOf(ctx) {
		return stored{}, refuse(codes.PermissionDenied, Refusal_REPLACED,
			"this cluster's certificate there was replaced after a node was revoked")
	}
	return p, err
}

// connectionOf is like caller, but also accepts a user that has been replaced.
func (v *server) connectionOf(ctx context.Context) (stored, error) {
	user := userOf(ctx)
	if user == "" {
		return stored{}, refuse(codes.Unauthenticated, Refusal_UNKNOWN,
			"the request requires a certificate signed by cluster %s", v.Self.Cluster)
	}
	left := refuse(codes.PermissionDenied, Refusal_LEFT,
		"it is no longer connected to this cluster: disconnect it here too, or reconnect with a new token")
	cluster, ok := pki.ClusterOf(user)
	if !ok {
		return stored{}, left
	}
	p, found, err := v.record(ctx, cluster)
	if err == nil && !found {
		if _, err = v.Store.Get(ctx, newStoreKey); err == nil {
			return stored{}, refuse(codes.Unavailable, Refusal_UNKNOWN,
				"its etcd is new and has no record of this cluster: run clustermesh kvstore restore there, or disconnect and reconnect")
		}
		if errors.Is(err, kvstore.ErrNotFound) { // a restore may just have finished
			p, found, err = v.record(ctx, cluster)
		}
	}
	if err != nil {
		return stored{}, v.ownStoreFailed(err)
	}
	if !found && v.Follows != nil && v.Follows(cluster, user) {
		return stored{}, refuse(codes.Unavailable, Refusal_UNKNOWN,
			"its etcd currently has no record of this cluster; try again")
	}
	if !found || p.User != user && p.FirstUser == "" || p.State == Left {
		return stored{}, left
	}
	return p, nil
}

// Confirm moves the caller from Joining to Connected.
func (v *server) Confirm(ctx context.Context, _ *ConfirmRequest) (*ConfirmResponse, error) {
	p, err := v.controller(ctx)
	if err != nil {
		return nil, err
	}
	if err := v.connected(ctx, p); err != nil {
		return nil, v.ownStoreFailed(err)
	}
	return &ConfirmResponse{}, nil
}

// connected marks a record as Connected.
func (s *Service) connected(ctx context.Context, p stored) error {
	if p.State == Connected {
		return nil
	}
	p.State, p.Since = Connected, s.Now()
	if err := s.swap(ctx, p); err != nil {
		return err
	}
	s.Log.Info("Connected", "cluster", p.Name())
	return nil
}

// Verify runs all connectivity checks against the caller.
func (v *server) Verify(req *VerifyRequest, stream grpc.ServerStreamingServer[VerifyEvent]) error {
	p, err := v.caller(stream.Context())
	if err != nil {
		return err
	}
	timeout := time.Duration(min(req.GetTimeout(), maxVerify.Milliseconds())) * time.Millisecond
	if timeout <= 0 {
		timeout = maxVerify
	}
	ctx, cancel := context.WithTimeout(stream.Context(), timeout)
	defer cancel()
	select {
	case v.verifying <- struct{}{}:
		defer func() { <-v.verifying }()
	case <-ctx.Done():
		return refuse(codes.ResourceExhausted, Refusal_UNKNOWN, "it is busy running checks for other peers; try again")
	}
	var sending sync.Mutex // Send is not safe for concurrent use
	failed := v.Service.Verify(ctx, p.Peer, req.GetWait(), func(c Check) {
		sending.Lock()
		defer sending.Unlock()
		_ = stream.Send(&VerifyEvent{Check: checkMessage(c)}) // if the client is gone, ctx is canceled
	})
	sending.Lock()
	defer sending.Unlock()
	last := &VerifyEvent{}
	if failed != nil {
		last.Failure = plain(failed.Error())
	}
	return stream.Send(last)
}

// Report returns this node's view of the connection to the caller.
func (v *server) Report(ctx context.Context, _ *ReportRequest) (*ReportResponse, error) {
	p, err := v.caller(ctx)
	if err != nil {
		return nil, err
	}
	r, err := v.ownReport(ctx, p.Name())
	if err != nil {
		return nil, v.ownStoreFailed(err)
	}
	return &ReportResponse{
		At: r.At.UnixMilli(), Cluster: r.Node.Cluster, Node: r.Node.Node, Problems: r.Problems, Rtt: int64(r.RTT),
		Last: int64(r.Last),
		Loss: r.Loss, Mtu: int64(r.MTU), State: string(p.State),
	}, nil
}

func (s *Service) ownReport(ctx context.Context, peer string) (r Report, err error) {
	if s.holder == nil {
		return s.Report(peer), nil
	}
	err = s.holder.askAgent(ctx, methodReport, peer, into(&r))
	return r, err
}

// Renew signs a new certificate for the caller's user.
func (v *server) Renew(ctx context.Context, req *RenewRequest) (*RenewResponse, error) {
	p, err := v.controller(ctx)
	if err != nil {
		return nil, err
	}
	authority, err := v.Authority(ctx)
	if err != nil {
		return nil, v.ownStoreFailed(err)
	}
	cert, err := authority.Sign(req.GetRequest(), pki.Request{User: p.User}, v.Now())
	if err != nil {
		return nil, refuse(codes.InvalidArgument, Refusal_UNKNOWN, "the CSR was rejected: %s", err)
	}
	leaf, err := pki.ParseCert(cert)
	if err != nil {
		return nil, v.ownStoreFailed(err)
	}
	p.UserExpires = leaf.NotAfter
	if err := v.swap(ctx, p); err != nil {
		return nil, v.ownStoreFailed(err)
	}
	return &RenewResponse{Certificate: cert}, nil
}

// Leave revokes the caller's user and records that it has left.
func (v *server) Leave(ctx context.Context, req *LeaveRequest) (*LeaveResponse, error) {
	p, err := v.controller(ctx)
	if err != nil {
		return nil, err
	}
	if err := v.leave(ctx, p, req.GetUndo()); err != nil {
		return nil, err
	}
	return &LeaveResponse{}, nil
}

func (v *server) leave(ctx context.Context, p stored, undo bool) error {
	if undo {
		p.State = Joining // so that left deletes the record
	}
	// The caller waits for less than a second, and does not call again.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoing)
	defer cancel()
	if err := v.left(ctx, p); err != nil {
		return v.ownStoreFailed(err)
	}
	return nil
}

// left revokes a peer's user and marks its record as Left. The record of a peer
// that never connected is deleted.
func (s *Service) left(ctx context.Context, p stored) error {
	// Revoke first, so that a peer marked as Left never has access.
	if err := s.revoke(ctx, p.User); err != nil {
		return err
	}
	s.Log.Info("a peer disconnected", "cluster", p.Name())
	if p.State == Joining {
		key := PeerKey(p.Name())
		return s.Store.Txn(ctx, []kvstore.Condition{{Key: key, Revision: p.revision}}, []kvstore.Op{
			{Kind: kvstore.OpDelete, Key: key}, {Kind: kvstore.OpDelete, Key: newStoreKey},
		})
	}
	p.State, p.Since, p.Transit = Left, s.Now(), nil
	return s.swap(ctx, p)
}

// administer calls do with root access to the local etcd.
func (s *Service) administer(ctx context.Context, do func(Administrator) error) error {
	authority, err := s.Authority(ctx)
	if err != nil {
		return err
	}
	access, err := s.Administer(ctx, authority)
	if err != nil {
		return fmt.Errorf("administer the local etcd: %w", err)
	}
	defer access.Close()
	return do(access)
}

func (s *Service) revoke(ctx context.Context, user string) error {
	return s.administer(ctx, func(a Administrator) error {
		if err := a.Revoke(ctx, user); err != nil {
			return fmt.Errorf("revoke user %s in the local etcd: %w", user, err)
		}
		return nil
	})
}

func certPEM(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}
