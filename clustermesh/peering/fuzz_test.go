package peering

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"math"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/cakey"
	"causeway/clustermesh/peering/internal/mergeplan"
	"causeway/clustermesh/peering/internal/peeringtest"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/internal/scope"
	"causeway/kvstore"
	"causeway/kvstore/fake"
)

// handlers feeds encoded requests to the API. Its dialer is disabled.
type handlers struct {
	*cluster
	server *server
	secret []byte       // of the valid token tokenID
	peer   records.Peer // connected
}

const tokenID = "aaaaaaaaaaaaa"

func newHandlers(f *testing.F) *handlers {
	c := bareCluster(f, "west", 2)
	c.authority = mustGet[*pki.Authority](f)(pki.NewAuthority("west", time.Now()))
	store := fake.NewMemory()
	f.Cleanup(func() { store.Close() })
	c.Store = store
	c.endpoint = "192.0.2.1:7958"
	c.StoreEndpoints = []string{"https://192.0.2.1:2379"}
	c.Log = slog.New(slog.DiscardHandler)
	c.Administer = func(context.Context, *pki.Authority) (peerstore.Administrator, error) { return (*memoryAccess)(c), nil }
	c.AnswerPolicy = func(_ context.Context, _ string, question []byte) ([]byte, error) { return question, nil }
	c.network.Dial = func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.New("there is no network")
	}
	c.role.(*keyedAgent).Source = cakey.New(&c.Env, c.authority)
	must(f, castore.Put(f.Context(), store, c.authority))
	h := &handlers{cluster: c, server: c.api, secret: make([]byte, tokens.SecretSize)}
	h.peer = samplePeer(f)
	h.peer.Cluster = peeringtest.Cluster("north", 3)
	h.peer.User = "peer-north-aaaaaaaa"
	return h
}

// reset restores the store to its initial state.
func (h *handlers) reset() {
	ctx := context.Background()
	for _, prefix := range []string{tokens.KeyPrefix, records.PeersPrefix} {
		entries, err := h.Store.List(ctx, prefix)
		must(h.t, err)
		for _, e := range entries {
			must(h.t, h.Store.Delete(ctx, e.Key))
		}
	}
	sum := sha256.Sum256(h.secret)
	record := tokens.Record{ID: tokenID, Expires: time.Now().Add(time.Hour), Secret: sum[:]}
	must(h.t, h.Store.Put(ctx, tokens.Key(tokenID), tokens.EncodeRecord(record)))
	must(h.t, h.Store.Put(ctx, records.PeerKey("north"), records.EncodePeer(h.peer)))
	h.users = map[string]string{h.peer.User: kvstore.Prefix}
	*h.tokens = tokens.Store{Env: &h.Env} // This forgets the rejected tokens.
}

// contents lists the entries and users of the store, to detect writes.
func (h *handlers) contents() (all []string) {
	entries, err := h.Store.List(context.Background(), "")
	must(h.t, err)
	for _, e := range entries {
		all = append(all, e.Key+" "+string(e.Value))
	}
	return append(all, strings.Join(h.readers(), ","))
}

// as returns the context of a request with a certificate for user, or without one
// if user is empty.
func (h *handlers) as(user string) context.Context {
	info := credentials.TLSInfo{}
	if user != "" {
		cert := &x509.Certificate{}
		cert.Subject.CommonName = user
		info.State = tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{cert}}}
	}
	return peer.NewContext(context.Background(), &peer.Peer{
		Addr: &net.TCPAddr{IP: net.IPv4(192, 0, 2, 9), Port: 1}, AuthInfo: info,
	})
}

// call decodes a request and passes it to a method.
func (h *handlers) call(ctx context.Context, method int, request []byte) error {
	decode := func(m any) error {
		if err := proto.Unmarshal(request, m.(proto.Message)); err != nil {
			return status.Error(codes.Internal, "it cannot be read") // as gRPC does
		}
		return nil
	}
	methods := rpc.Peering_ServiceDesc.Methods
	if method < len(methods) {
		_, err := methods[method].Handler(h.server, ctx, decode, nil)
		return err
	}
	return rpc.Peering_ServiceDesc.Streams[0].Handler(h.server, &fakeStream{ctx: ctx, request: decode})
}

type fakeStream struct {
	grpc.ServerStream
	ctx     context.Context
	request func(any) error
}

func (s *fakeStream) Context() context.Context { return s.ctx }
func (s *fakeStream) SendMsg(any) error        { return nil }
func (s *fakeStream) RecvMsg(m any) error {
	if s.request == nil {
		return io.EOF
	}
	defer func() { s.request = nil }()
	return s.request(m)
}

// FuzzRequests feeds bytes to every method, from an unauthenticated client, a peer
// and a former peer. No handler may panic, return an error without a gRPC code, or
// write for an unauthorized client.
func FuzzRequests(f *testing.F) {
	h := newHandlers(f)
	methods := len(rpc.Peering_ServiceDesc.Methods) + len(rpc.Peering_ServiceDesc.Streams)
	joiner := sampleSide("east", 1)
	joiner.AuthorityPEM = mustGet[*pki.Authority](f)(pki.NewAuthority("east", time.Now())).CertPEM()
	joiner.Store = []string{"https://192.0.2.2:2379"}
	joiner.Endpoints = []string{"192.0.2.2:7958"}
	joiner.Peers = []preflight.KnownPeer{sampleKnown("south", 4, records.Left)}
	request, _, err := pki.NewRequest()
	must(f, err)
	for _, secret := range [][]byte{h.secret, make([]byte, 3)} {
		token := &rpc.Credential{Id: tokenID, Secret: secret}
		for i := range methods {
			for _, m := range []proto.Message{
				&rpc.LookRequest{Token: token, Joiner: joiner.Message(), Probe: true},
				&rpc.JoinRequest{
					Token: token, Joiner: joiner.Message(), Certificate: joiner.AuthorityPEM, Request: request,
				},
				&rpc.VerifyRequest{Wait: true, Timeout: 1},
				&rpc.RenewRequest{Request: request}, &rpc.LeaveRequest{Undo: true},
				&rpc.IntroduceRequest{To: "north"}, &rpc.InviteRequest{Cluster: "south"},
			} {
				f.Add(i, i%3, mustGet[[]byte](f)(proto.Marshal(m)))
			}
			f.Add(i, 1, []byte{}) // Only the connected peer gets past authentication.
		}
	}
	f.Fuzz(func(t *testing.T, method, from int, request []byte) {
		if method < 0 || method >= methods || from < 0 || from > 2 {
			return
		}
		h.t = t
		h.reset()
		before := h.contents()
		user := []string{"", h.peer.User, "peer-north-bbbbbbbb"}[from]
		err := h.call(h.as(user), method, request)
		if code := status.Code(err); err != nil && code == codes.Unknown {
			t.Errorf("the answer is of no kind: %v", err)
		}
		// Signing the pending CSR needs the joiner's CA, so even a valid token writes
		// nothing here.
		if after := h.contents(); user != h.peer.User && !slices.Equal(before, after) {
			t.Errorf("method %d as %q has changed\n%s\nto\n%s",
				method, user, strings.Join(before, "\n"), strings.Join(after, "\n"))
		}
	})
}

// FuzzAnswers feeds bytes to the joiner's parsers for responses of an untrusted
// issuer.
func FuzzAnswers(f *testing.F) {
	issuer := sampleSide("west", 2, sampleKnown("south", 4, records.Connected))
	issuer.AuthorityPEM = mustGet[*pki.Authority](f)(pki.NewAuthority("west", time.Now())).CertPEM()
	issuer.Store = []string{"192.0.2.2:2379"}
	issuer.Endpoints = []string{"192.0.2.2:7958"}
	f.Add(mustGet[[]byte](f)(proto.Marshal(&rpc.LookResponse{
		Issuer: issuer.Message(), Conflicts: []string{"x"},
		Probes: []*rpc.CheckResult{rpc.CheckMessage(peercheck.Check{Name: peercheck.CheckTCP, Outcome: peercheck.OK})},
	})))
	f.Add(mustGet[[]byte](f)(proto.Marshal(&rpc.JoinResponse{
		Certificate: issuer.AuthorityPEM, Keys: [][]byte{make([]byte, 32)},
	})))
	own := sampleSide("east", 1)
	east := bareCluster(f, "east", 1)
	local := mustGet[*localCluster](f)(east.role.describe(f.Context()))
	f.Fuzz(func(t *testing.T, resp []byte) {
		look := &rpc.LookResponse{}
		join := &rpc.JoinResponse{}
		c := east.connector.newConnect(local, tokens.Token{Cluster: "west"}, progress{report: func(Event) {}})
		c.own = own
		c.issuer = issuer
		if proto.Unmarshal(resp, look) == nil {
			if side, err := preflight.ParseSide(look.GetIssuer()); err == nil {
				preflight.Conflicts(own, side)
				preflight.Conflicts(side, own)
				c.token.Cluster = side.Info.Name
				c.token.Authority = side.Authority
				if _, err := c.readIssuer(look); err != nil && side.Protocol == preflight.Protocol {
					t.Errorf("a side that can be read is refused: %v", err)
				}
			}
			_ = (&trial{issuerConn: c.issuerConn, own: own}).reportProbes(look, peercheck.Discard)
		}
		if proto.Unmarshal(resp, join) == nil {
			if err := c.buildRecord(join, nil, "peer-west-aaaaaaaa"); err == nil {
				t.Error("a certificate without its key is accepted")
			}
		}
	})
}

func FuzzMember(f *testing.F) {
	s := sampleSide("west", 2, sampleKnown("south", 4, records.Connected))
	s.AuthorityPEM = mustGet[*pki.Authority](f)(pki.NewAuthority("west", time.Now())).CertPEM()
	s.Store = []string{"192.0.2.2:2379"}
	s.Endpoints = []string{"192.0.2.2:7958"}
	for _, side := range []*rpc.Side{s.Message(), nil} {
		f.Add(mustGet[[]byte](f)(proto.Marshal(&rpc.Member{
			Name: "west", Authority: s.Authority[:], Unreachable: "timeout", Conflicts: []string{"x"}, Side: side,
		})))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var sent rpc.Member
		if proto.Unmarshal(data, &sent) != nil {
			return
		}
		m, _ := mergeplan.ParseMember(&sent)
		if shown := m.Name + m.Unreachable + strings.Join(m.Conflicts, ""); strings.ContainsAny(shown, "\x00\x1b\r") {
			t.Errorf("%q would reach a terminal", shown)
		}
	})
}

// FuzzDeclaration covers the spec of a Peering.
func FuzzDeclaration(f *testing.F) {
	fuzzdoc.Run(f, []string{
		`{"Peer":"west","Endpoints":["192.0.2.1","2001:db8::1","west.test:7958"],"TransitEndpoints":["[2001:db8::2]"]}`,
		`{"Peer":"west","Via":"hub","Labels":{"area":"eu"},"Scope":{"export":["shop"],"import":{"except":["a"]}}}`,
	}, func(t *testing.T, spec []byte) {
		d := declaration.Declaration{Secret: bytes.Repeat([]byte("01234567"), declaration.MinSecretSize)}
		if json.Unmarshal(spec, &d) != nil || d.Check("east") != nil {
			return
		}
		for _, endpoint := range slices.Concat(d.APIAddresses(), d.TransitAddresses()) {
			if host, port, _ := net.SplitHostPort(endpoint); host == "" || port == "" {
				t.Errorf("accepted the endpoint %q", endpoint)
			}
		}
		var stored scope.Scope
		if err := json.Unmarshal(records.Encode(d.Scope), &stored); err != nil || stored != d.Scope {
			t.Errorf("the scope %s became %s, %v", d.Scope, stored, err)
		}
	})
}

func FuzzReport(f *testing.F) {
	for _, r := range []*rpc.ReportResponse{
		{Node: "n1", Mtu: 1400, Problems: []string{"x"}}, {At: 1 << 60}, {Loss: math.NaN()},
	} {
		f.Add(mustGet[[]byte](f)(proto.Marshal(r)))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var sent rpc.ReportResponse
		if proto.Unmarshal(data, &sent) != nil {
			return
		}
		if _, err := json.Marshal(parseReport("west", &sent)); err != nil {
			t.Errorf("status cannot show %v: %v", &sent, err)
		}
	})
}
