package peering

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/connectlock"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity/pki"
	"causeway/internal/connlimit"
	"causeway/internal/validate"
	"causeway/internal/wait/rtt"
)

// Pairing exchanges a proof of a shared secret for a token. It lets two
// clusters connect although neither knows the other's CA.

const (
	pairLabel = "EXPORTER-causeway-pairing-v1"
	// pairTimeout bounds the first contact, and pairConnectTimeout the connect that follows.
	// The latter must be below records.JoiningTTL, after which the connect lock expires.
	pairTimeout        = 8 * time.Second
	pairConnectTimeout = 100 * time.Second
)

// A party is one end of a pairing.
type party struct {
	cluster   string
	authority pki.Fingerprint
}

// pairProofs returns the client's and the server's proofs that they have the
// secret. The TLS exporter makes the proofs useless on another connection, such
// as an interceptor's.
func pairProofs(secret []byte, conn *tls.ConnectionState, client, server party) (ofClient, ofServer []byte, err error) {
	if !conn.HandshakeComplete {
		return nil, nil, errors.New("the connection does not use TLS")
	}
	binding, err := conn.ExportKeyingMaterial(pairLabel, nil, sha256.Size)
	if err != nil {
		return nil, nil, err
	}
	prove := func(role string) []byte {
		mac := hmac.New(sha256.New, secret)
		fmt.Fprintf(mac, "%s\n%x\n%s\n%x\n%s\n%x\n",
			role, binding, client.cluster, client.authority[:], server.cluster, server.authority[:])
		return mac.Sum(nil)
	}
	return prove("client"), prove("server"), nil
}

// rank decides which cluster joins the other. The joiner changes its gossip keys,
// and its ID if that is taken, so it should have no peers and no configured ID.
func (h *Holder) rank(ctx context.Context, toward string) (rank uint32, err error) {
	d, err := h.agents.description(ctx)
	if err != nil {
		return 0, err
	}
	entries, err := h.Store.List(ctx, records.PeersPrefix)
	if err != nil {
		return 0, fmt.Errorf("list the peers: %w", err)
	}
	mark, err := h.readMark(ctx, toward)
	if err != nil {
		return 0, err
	}
	// A rebuilt peer should take this cluster's keys, which its other peers also have.
	if !d.Assigned || mark.Rebuilt {
		rank = rankFixedID
	}
	for _, e := range entries {
		if p, err := records.DecodePeer(e.Key, e.Value); err == nil && p.State != records.Left && p.Name() != toward {
			rank |= rankHasPeers
		}
	}
	return rank, nil
}

const (
	rankFixedID = 1 << iota
	rankHasPeers
)

// noPairing is an agent's Pairing service.
type noPairing struct{ rpc.UnimplementedPairingServer }

func (noPairing) Pair(*rpc.PairRequest, grpc.ServerStreamingServer[rpc.PairResponse]) error {
	return rpc.Reject(codes.Unimplemented, rpc.Refusal_UNKNOWN, "it has no controller with per-node credentials")
}

// pairingServer is a CA holder's Pairing service.
type pairingServer struct {
	rpc.UnimplementedPairingServer
	h *Holder
}

// Pair authenticates a declared peer, and gives it a token if it asks for one.
func (p pairingServer) Pair(req *rpc.PairRequest, stream grpc.ServerStreamingServer[rpc.PairResponse]) error {
	h := p.h
	if h.Declarations == nil {
		return noPairing{}.Pair(req, stream)
	}
	ctx, cancel := context.WithTimeout(stream.Context(), pairConnectTimeout)
	defer cancel()
	resp, err := h.authenticatePair(ctx, req)
	if err != nil {
		return err
	}
	if resp.Rank, err = h.rank(ctx, req.GetCluster()); err == nil {
		err = h.describeRecord(ctx, req, resp)
	}
	if err != nil {
		return rpc.Reject(codes.Unavailable, rpc.Refusal_UNKNOWN, "its agents or its etcd are not ready")
	}
	if !req.GetJoin() {
		return stream.Send(resp)
	}
	// If this cluster joined another meanwhile, the caller would get outdated gossip
	// keys. Two callers at once could pick the same ID.
	lock, err := connectlock.Acquire(ctx, &h.Env)
	if err != nil {
		return rpc.Reject(codes.Aborted, rpc.Refusal_UNKNOWN, "it is busy with another connect")
	}
	defer lock.Release(ctx)
	local, err := h.agents.describe(ctx)
	if err != nil {
		return h.api.localFailure(err)
	}
	d, found := h.Declarations.Lookup(ctx, req.GetCluster())
	if !found {
		return rpc.Reject(codes.NotFound, rpc.Refusal_UNKNOWN, "it has no Peering for this cluster")
	}
	if err := denyBeforeConnect(ctx, h.records, d); err != nil {
		return h.api.localFailure(err)
	}
	limits, err := scopeToConnect(ctx, h.records, d)
	if err != nil {
		return h.api.localFailure(err)
	}
	options := tokens.Options{
		TTL: pairConnectTimeout, Isolated: true, Scope: limits, Via: d.Via, Authority: string(req.GetAuthority()),
		AliasPodIPs: d.PodIPs == addressplan.PodIPsAlias,
	}
	token, err := local.createToken(ctx, h.tokens, options, req.GetCluster())
	if err != nil {
		return h.api.localFailure(err)
	}
	resp.Token = token.String()
	if err = stream.Send(resp); err == nil {
		<-ctx.Done()
	}
	cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()
	_ = h.DeleteToken(cleanup, token.ID) // on failure, the token expires
	return err
}

// authenticatePair verifies the caller's proof, and returns a response with the
// server's. Until then it reveals only whether the caller's name is declared.
func (h *Holder) authenticatePair(ctx context.Context, req *rpc.PairRequest) (*rpc.PairResponse, error) {
	source := connlimit.SourceOf(nodelink.RemoteAddr(ctx))
	if err := h.tokens.Failures.Allowed(source, h.Now()); err != nil {
		return nil, rpc.Reject(codes.ResourceExhausted, rpc.Refusal_TOKEN, "%s", err)
	}
	if validate.Name("cluster", req.GetCluster()) != nil || len(req.GetAuthority()) != len(pki.Fingerprint{}) {
		return nil, rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "invalid cluster name or CA fingerprint")
	}
	d, found := h.Declarations.Lookup(ctx, req.GetCluster())
	if !found {
		return nil, rpc.Reject(codes.NotFound, rpc.Refusal_UNKNOWN, "it has no Peering for this cluster")
	}
	if d.Check(h.Self.Cluster) != nil {
		return nil, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_UNKNOWN,
			"its Peering for this cluster, or that Peering's Secret, is missing or invalid")
	}
	want, own, err := pairProofs(d.Secret, nodelink.TLSState(ctx), party{
		d.Peer, pki.Fingerprint(req.GetAuthority()),
	}, h.party())
	if err != nil || !hmac.Equal(req.GetProof(), want) {
		h.tokens.Failures.Fail(source, h.Now())
		h.Log.Warn("rejected a wrong proof of a Peering's secret", "cluster", d.Peer, "from", source)
		return nil, rpc.Reject(codes.PermissionDenied, rpc.Refusal_TOKEN, "the proof does not match its secret")
	}
	return &rpc.PairResponse{Proof: own, Problem: d.Problem, CannotDial: d.Passive() ||
		d.Unreachable, Path: string(d.Path)}, nil
}

func (h *Holder) party() party { return party{h.Self.Cluster, h.cfg.Authority.Fingerprint()} }

// reachDeclared accepts any CA but this cluster's, and dials both kinds of endpoint.
func (h *Holder) reachDeclared(ctx context.Context, d declaration.Declaration) (*rpc.Link, error) {
	dial := func(ctx context.Context, at string) (net.Conn, error) {
		if slices.Contains(d.TransitAddresses(), at) {
			return h.network.DialGuest(ctx, at, tokens.GuestKey(d.Secret))
		}
		return h.network.DialTCP(ctx, at)
	}
	pin := nodelink.Pin{Cluster: d.Peer, AnyCA: true, OwnCA: h.party().authority}
	if d.Via != "" {
		return h.reachThroughHub(ctx, d, pin)
	}
	return h.network.Reach(ctx, dial, pin, slices.Concat(d.APIAddresses(), d.TransitAddresses()))
}

var errWrongProof = errors.New("the server did not prove that it has the secret")

// pair calls a declared peer, and passes an authenticated response to use. With
// join, the peer waits for use to return, and the response has a valid token.
func (h *Holder) pair(ctx context.Context, d declaration.Declaration, join bool, use func(*rpc.PairResponse) error) error {
	return h.pairWith(ctx, d, join, func(_ pki.Fingerprint, resp *rpc.PairResponse) error { return use(resp) })
}

// pairWith is pair, and also passes the server's CA.
func (h *Holder) pairWith(
	ctx context.Context, d declaration.Declaration, join bool, use func(pki.Fingerprint, *rpc.PairResponse) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timeout := time.AfterFunc(h.network.Timeout(d.Peer, pairTimeout, rtt.Request), func() {
		cancel(context.DeadlineExceeded)
	})
	defer timeout.Stop()
	l, err := h.reachDeclared(ctx, d)
	if err != nil {
		return err
	}
	defer l.Close()
	conn := l.TLS.ConnectionState()
	client := h.party()
	server := party{d.Peer, pki.FingerprintOf(conn.PeerCertificates[len(conn.PeerCertificates)-1])}
	own, want, err := pairProofs(d.Secret, &conn, client, server)
	if err != nil {
		return err
	}
	stream, err := rpc.NewPairingClient(l.GRPC).Pair(ctx, &rpc.PairRequest{
		Cluster: client.cluster, Authority: client.authority[:], Proof: own, Join: join,
	})
	if err != nil {
		return rpc.FromPeer(d.Peer, err)
	}
	resp, err := stream.Recv()
	if err != nil {
		return rpc.FromPeer(d.Peer, err)
	}
	if !hmac.Equal(resp.GetProof(), want) {
		return errWrongProof
	}
	timeout.Stop()
	if join {
		t, err := tokens.Parse(resp.GetToken())
		if err != nil || (party{t.Cluster, t.Authority}) != server {
			return fmt.Errorf("cluster %s sent an invalid token", d.Peer)
		}
		// The address that has just worked comes first, unless the token has none.
		if t.Hub != "" {
			return use(server.authority, resp)
		} else if slices.Contains(d.TransitAddresses(), l.Endpoint) {
			t.SetEndpoints(t.Endpoints, nil, hostport.Merged([]string{l.Endpoint}, t.Transit))
		} else {
			t.SetEndpoints(hostport.Merged([]string{l.TLS.RemoteAddr().String()}, t.Endpoints), nil,
				hostport.Merged(d.TransitAddresses(), t.Transit))
		}
		resp.Token = t.String()
	}
	return use(server.authority, resp)
}
